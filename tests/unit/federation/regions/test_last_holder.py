"""A region does not leave while it is the last holder of anything."""

from typing import Any

import pytest

from federation.domain.deletions import SECRET
from federation.domain.events import ChangeSecrets, DataLost, DeleteTasks
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.run_update import RunUpdate
from intertie.model.secrets import Secret, StoredSecret
from intertie.model.snapshot_choice import with_selected
from intertie.model.spec import CheckpointSpec, PayloadRef, Placement, Residency
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.stored_items import ItemKind
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from serverlib.model.federation_session import DeleteData
from serverlib.runtime.effects import Fail
from tests.support.federation import make_spec, messages, one, present
from tests.unit.federation.regions.test_copies import OUTPUT, Scene

BOUNDS: dict[str, Any] = {
    "residency": Residency(within=("DE",)),
    "placement": Placement(never=("barred",)),
}
KINDS = ["live task", "ended task", "live array", "ended array", "secret"]


class Stored(Scene):
    """Regions store one payload or secret, and nothing else."""

    def __init__(self, kind: str, *regions: str) -> None:
        super().__init__()
        self.harness.end(self.task)
        self.harness.handle(DeleteTasks(tasks=(self.current,)))
        self.key = ""
        if kind == "secret":
            secret = Secret(name="TOKEN", regions=regions)
            put = StoredSecret(
                project="demo", scope="", secret=secret, sealed=b"", version="1", **BOUNDS
            )
            self.key = put.key
            self.harness.handle(ChangeSecrets(correlation_id=1, put=put))
        else:
            payload = PayloadRef(sha256="b" * 64, regions=regions)
            size = 3 if "array" in kind else 0
            self.task = self.harness.submit(make_spec(payload=payload, array=size, **BOUNDS))
        if "ended" in kind:
            self.harness.cancel(self.task)
        self.harness.restart()
        self.harness.connect("eu")

    @property
    def secret(self) -> StoredSecret:
        stored = self.harness.rows[SECRET, self.key]
        assert isinstance(stored, StoredSecret)
        return stored

    @property
    def regions(self) -> tuple[str, ...]:
        return self.secret.secret.regions if self.key else present(self.shown.payload).regions

    def delete(self) -> set[str]:
        """Return the regions that are asked to delete it."""
        if self.key:
            effects = self.harness.handle(ChangeSecrets(correlation_id=1, remove=(self.secret,)))
        else:
            self.harness.cancel(self.task)
            effects = self.harness.handle(DeleteTasks(tasks=(self.current,)))
        return set(dict(messages(effects, DeleteData)))


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_permitted_region_takes_over_and_hands_over_again(kind: str) -> None:
    scene = Stored(kind, "eu")
    harness = scene.harness
    harness.connect("abroad", jurisdiction="US/US-VA/a")
    harness.connect("barred")
    harness.serves = False
    harness.connect("no-gateway")
    harness.serves = True
    scene.leave()
    assert scene.requests() == []
    assert not scene.has_left()
    assert "no other region" in harness.core.copies.departures.progress("eu").problem

    harness.connect("second")
    scene.hand_over()
    assert scene.has_left()
    harness.connect("third")
    scene.leave(region="second")
    scene.hand_over()
    assert scene.has_left("second")
    assert scene.regions == ("third",)
    assert scene.delete() == {"eu", "second", "third"}


@pytest.mark.parametrize("kind", ["ended task", "secret"])
@pytest.mark.parametrize("lie", [{"proof": "guessed"}, {"error": "NOT_FOUND"}, None])
def test_second_holder_must_prove_its_copy(kind: str, lie: dict[str, str] | None) -> None:
    scene = Stored(kind, "eu", "second")
    scene.harness.connect("third")
    scene.harness.copy_bytes = 0
    scene.harness.connect("second")
    scene.leave()
    if lie is None:
        assert list(dict(scene.requests())) == ["second"]
        scene.harness.advance(301)
    else:
        assert scene.answer(**lie).proof_for == "second"
        scene.answer(proof="right")
    assert not scene.has_left()
    scene.hand_over()
    assert scene.has_left()
    assert scene.regions == ("third", "second")


@pytest.mark.parametrize("kind", ["ended task", "secret"])
@pytest.mark.parametrize("fate", ["deleted", "expired"])
def test_what_no_longer_exists_does_not_hold_up_the_drain(kind: str, fate: str) -> None:
    scene = Stored(kind, "eu")
    scene.harness.connect("second")
    scene.leave()
    scene.answer(error="NOT_FOUND")
    if fate == "deleted":
        assert scene.delete() == {"eu", "second"}
    scene.answer(error="NOT_FOUND")
    assert scene.has_left()


def test_second_copies_are_handed_over_when_they_are_the_last() -> None:
    scene = Scene("second")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.hand_over()
    scene.remove("eu")
    scene.leave(region="second")
    assert not scene.has_left("second")
    scene.harness.connect("third")
    scene.hand_over()
    assert scene.has_left("second")
    assert (scene.shown.runs[0].stored_at, scene.held["third"]) == ("third", 1)


@pytest.mark.parametrize("is_removed", [False, True])
def test_results_of_a_cancelled_departure_are_copied_after_the_loss_of_their_receiver(
    is_removed: bool,
) -> None:
    scene = Scene()
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.hand_over_and_stay("second")
    if is_removed:
        scene.remove("second")
    else:
        scene.harness.disconnect("second")
        scene.harness.advance(86_400 + 120)
    assert scene.events("DATA_LEFT_BEHIND") == []
    scene.harness.connect("third")
    assert scene.answer().source.region == "eu"
    assert (scene.shown.runs[0].stored_at, scene.shown.runs[0].copied_to) == ("eu", ("third",))


def test_last_disk_is_not_reported_as_dropped_while_its_receiver_has_it() -> None:
    scene = Scene()
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.end(Outcome.SUCCEEDED, last_disk=disk)
    scene.hand_over_and_stay("second")
    scene.harness.handle(DataLost(task=scene.current, region="eu", kind=ItemKind.LAST_DISK, run=1))
    assert (len(scene.events("COPY_LOST")), scene.events("LAST_DISK_DROPPED")) == (1, [])


@pytest.mark.parametrize("uri", ["", "s3://bucket/run"])
def test_snapshot_that_another_task_resumes_from_is_handed_over(uri: str) -> None:
    scene = Scene("second")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    spec = make_spec(resume_from=scene.task.id, checkpoint=CheckpointSpec(uri=uri))
    scene.task = scene.harness.submit(spec, source=scene.current)
    scene.leave()
    scene.hand_over()
    assert scene.has_left()
    assert present(scene.current.checkpoint_origin).region == "second"


def test_report_of_a_run_that_never_started_is_handed_over() -> None:
    scene = Stored("live task", "eu")
    assert scene.harness.place_after_backoff("eu")
    scene.harness.end(scene.task, Outcome.FAILED, FailureClass.USER, is_redacted=True)
    assert not scene.current.runs[0].started_ms
    scene.harness.connect("second")
    scene.leave()
    scene.hand_over()
    assert scene.shown.runs[0].stored_at == "second"


def test_submission_is_refused_if_its_payload_has_left_since_the_upload() -> None:
    scene = Scene("second", "third")
    scene.leave(region="second")
    assert scene.has_left("second")
    lost = PayloadRef(sha256="b" * 64, regions=("second",))
    refusal = one(scene.harness.create(make_spec(payload=lost)), Fail).error
    assert "uploaded to second, which left" in refusal.message
    scene.harness.submit(make_spec(payload=changed(lost, regions=("second", "third"))))


@pytest.mark.parametrize("writer", ["leaves too", "is removed"])
def test_outdated_copy_does_not_block_a_departure(writer: str) -> None:
    scene = Scene("asia")
    scene.save(1)
    scene.answer()
    scene.harness.connect("us")
    scene.save(2)
    scene.answer(error="QUOTA_EXCEEDED")
    scene.end(Outcome.SUCCEEDED)
    scene.answer()
    assert scene.held == {"asia": 1, "us": 2}
    if writer == "leaves too":
        scene.leave()
    else:
        scene.remove("eu")
    scene.leave(region="asia")
    scene.hand_over()
    assert scene.has_left("asia")
    assert scene.has_left() == (writer == "leaves too")


def test_copy_that_ends_after_the_damage_of_its_source_repairs_it() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    scene.harness.handle(
        DataLost(task=scene.current, region="eu", kind=ItemKind.CHECKPOINT, run=1, is_damaged=True)
    )
    scene.answer()
    assert present(scene.shown.checkpoint_origin).region == "us"
    assert scene.answer().source.region == "us"
    assert set(scene.shown.items[0].intact_regions) == {"eu", "us"}


def cancel_while_cut_off(scene: Scene) -> None:
    scene.harness.disconnect("eu")
    scene.harness.cancel(scene.task)
    scene.harness.advance(30)
    assert scene.current.state is TaskState.CANCELLED
    scene.harness.connect("eu")


def report_late(scene: Scene, token: Token, **saves: Any) -> None:
    name = str(scene.task.name)
    update = RunUpdate(task=name, token=token, revision=99, state=RunState.RUNNING, **saves)
    scene.harness.receive(update, "eu")


@pytest.mark.parametrize("saves_before", [0, 1])
def test_cancelled_task_gets_what_its_lost_run_has_saved_since(saves_before: int) -> None:
    scene = Scene(on_disconnect=OnDisconnect.MOVE)
    if saves_before:
        scene.save(1)
    cancel_while_cut_off(scene)
    ended_ms = scene.current.ended_ms
    scene.save(2)
    scene.save(3)
    scene.harness.restart()
    task = scene.shown
    assert (task.state, task.ended_ms) == (TaskState.CANCELLED, ended_ms)
    assert present(task.checkpoint).step == 3
    assert present(with_selected(task, "1:previous").checkpoint).step == 2
    assert task.items[0].intact_regions == ("eu",)
    assert scene.events("COPY_LOST") == []

    scene.harness.connect("eu")
    scene.harness.connect("us")
    scene.hand_over()
    assert scene.held == {"us": 3}


def test_snapshot_that_a_lost_run_has_replaced_is_read_from_its_copy() -> None:
    scene = Scene("us", on_disconnect=OnDisconnect.MOVE)
    scene.save(1)
    scene.answer()
    first = present(scene.current.checkpoint)
    scene.harness.disconnect("eu")
    scene.harness.advance(30)
    assert scene.harness.place_after_backoff("us")
    scene.harness.end(scene.task, Outcome.FAILED, FailureClass.USER, region="us", placements=1)
    scene.harness.connect("eu")
    late = changed(first, step=3, manifest="c" * 64)
    report_late(scene, late.token, checkpoint=late)
    assert present(scene.shown.checkpoint).step == 1
    assert present(scene.shown.checkpoint_origin).region == "us"


@pytest.mark.parametrize("field", ["checkpoint", "last_disk"])
def test_cancelled_task_gets_the_save_that_has_replaced_its_last_disk(field: str) -> None:
    scene = Scene("us", on_disconnect=OnDisconnect.MOVE)
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.harness.update(scene.task, RunState.RUNNING, last_disk=disk)
    cancel_while_cut_off(scene)
    scene.harness.update(scene.task, RunState.RUNNING, last_disk=disk)
    assert with_selected(scene.shown, "1:last-disk").checkpoint == disk

    newer: dict[str, Any] = {field: changed(disk, step=2, manifest="c" * 64)}
    scene.harness.update(scene.task, RunState.RUNNING, **newer)
    scene.harness.update(scene.task, RunState.RUNNING, last_disk=disk)  # It was delayed.
    selector = "1" if field == "checkpoint" else "1:last-disk"
    assert with_selected(scene.shown, selector).checkpoint == newer[field]
    snapshots = [item for item in scene.shown.items if item.sha256]
    assert [(item.sha256, item.intact_regions) for item in snapshots] == [("c" * 64, ("eu",))]


def test_last_disk_that_a_superseded_run_has_replaced_no_longer_counts() -> None:
    scene = Scene("us", on_disconnect=OnDisconnect.MOVE)
    token = Token(scene.current.epoch, 1)
    disk = CheckpointRef(step=1, manifest="b" * 64, size=7, token=token, committed_ms=1)
    scene.harness.update(scene.task, RunState.RUNNING, last_disk=disk)
    scene.harness.disconnect("eu")
    scene.harness.advance(30)
    assert scene.harness.place_after_backoff("us")
    scene.harness.end(scene.task, region="us")
    scene.harness.connect("eu")
    late = changed(disk, step=2, manifest="c" * 64)
    report_late(scene, token, last_disk=late)
    assert len(scene.events("COPY_LOST")) == 1
    with pytest.raises(IntertieError, match="No region has the last disk of run 1"):
        with_selected(scene.shown, "1:last-disk")


@pytest.mark.parametrize(("between", "last", "is_kept"), [(0, 1, False), (1, 0, True)])
def test_only_the_run_that_saves_next_can_supersede_a_checkpoint(
    between: int, last: int, is_kept: bool
) -> None:
    """The parameters are the steps that the later runs have reported to resume from."""
    scene = Scene()

    def run_again() -> None:
        scene.harness.place_after_backoff("eu")
        scene.harness.accept(scene.task)

    scene.save(1)
    scene.end(Outcome.EVICTED)
    run_again()
    scene.end(Outcome.EVICTED, resumed_step=between)
    run_again()
    scene.save(2)
    scene.end(Outcome.SUCCEEDED, resumed_step=last)
    kinds = [item.kind for item in scene.shown.items]
    assert (ItemKind.EARLIER_CHECKPOINT in kinds) == is_kept
