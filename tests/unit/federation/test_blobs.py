"""Who uploaded what, and which blobs live tasks need, where."""

from typing import Any

from federation.domain.events import AdoptBlobs, ForgetBlob, KeepBlob
from federation.domain.tasks.blobs import ADOPTED, BLOB, BlobOwner, blob_key
from intertie.model.spec import FileRef, RunSpec
from intertie.model.states import Outcome
from intertie.runtime.effects import Erase, Reply, Reserve, Write
from tests.support.federation import Room, make_spec, one, reply, some

A, B = "a" * 64, "b" * 64


def spec_with(*digests: str) -> Any:
    files = tuple(FileRef(path=f"f{i}", sha256=d, size=5) for i, d in enumerate(digests))
    return make_spec(run=RunSpec(command=("true",), files=files))


def keep(project: str = "demo", sha256: str = A) -> KeepBlob:
    return KeepBlob(correlation_id=1, project=project, sha256=sha256, size=5)


def test_an_upload_is_a_row_of_its_digest_and_project(room: Room) -> None:
    effects = room.give(keep())
    written = one(effects, Write)
    assert (written.kind, written.key) == (BLOB, blob_key(A, "demo"))
    assert (written.scope, written.ord) == (A, "demo")
    owner = reply(effects, BlobOwner)
    assert written.value == owner
    assert owner.used_ms == room.clock.now().utc_ms


def test_rows_of_a_blob_that_no_task_needs_are_erased(room: Room) -> None:
    room.give(keep("demo"))
    room.give(keep("other"))
    effects = room.give(ForgetBlob(correlation_id=2, sha256=A, projects=("demo",)))
    assert one(effects, Reply).value is True
    assert one(effects, Erase).key == blob_key(A, "demo")
    assert (BLOB, blob_key(A, "other")) in room.rows


def test_rows_of_a_blob_that_a_live_task_needs_stay(room: Room) -> None:
    room.give(keep())
    task = room.submit(spec_with(A))
    forget = ForgetBlob(correlation_id=2, sha256=A, projects=("demo",))
    assert one(room.give(forget), Reply).value is False
    assert (BLOB, blob_key(A, "demo")) in room.rows
    room.cancel(task)
    assert one(room.give(forget), Reply).value is True


def test_a_region_needs_a_blob_while_a_live_task_is_at_it(room: Room) -> None:
    room.attach()
    first = room.submit(spec_with(A, A, B))
    needs = room.core.blobs.needs
    assert A in needs
    assert not needs.at("eu", A)
    room.place()
    assert needs.at("eu", A)
    assert needs.at("eu", B)
    assert not needs.at("us", A)
    second = room.running(spec_with(A))
    room.end(first)
    assert needs.at("eu", A)
    assert not needs.at("eu", B)
    room.end(second, Outcome.EVICTED)
    assert not needs.at("eu", A)
    assert A in needs
    room.cancel(second)
    assert A not in needs


def test_what_tasks_need_is_known_after_a_restart(room: Room) -> None:
    room.running(spec_with(A))
    room.submit(spec_with(B).__class__(run=spec_with(B).run, array=3))
    room.restart()
    assert room.core.blobs.needs.at("eu", A)
    assert B in room.core.blobs.needs


def test_all_tasks_of_an_array_must_end_before_its_blobs_may_go(room: Room) -> None:
    one = spec_with(A)
    first = room.submit(one.__class__(run=one.run, array=2))
    room.cancel(first)
    assert A in room.core.blobs.needs
    (second,) = room.core.tasks.values()
    room.cancel(second)
    assert A not in room.core.blobs.needs


def test_an_older_store_gets_the_rows_of_its_live_tasks(room: Room) -> None:
    room.submit(spec_with(A, B))
    room.submit(spec_with(A), project="other")
    effects = room.give(AdoptBlobs(correlation_id=9))
    owners = {w.key: w.value for w in some(effects, Write)}
    assert owners.keys() == {blob_key(A, "demo"), blob_key(B, "demo"), blob_key(A, "other")}
    assert all(isinstance(owner, BlobOwner) and owner.size == 5 for owner in owners.values())
    once = one(effects, Reserve)
    assert (once.space, once.name, once.digest) == ADOPTED
