"""No referenced blob is ever deleted, all others go, and space is reserved for whole trees."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Sequence
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.arrays import array_id_of, member_id
from regional.storage.pull import Puller, PullSource
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.blobs.references import (
    MIN_BLOB_BYTES,
    UNKNOWN_MS,
    Reference,
    References,
    StorageClass,
)
from serverlib.blobs.space import IDLE_MS, StoreSpace
from serverlib.blobs.store import BlobStore
from serverlib.blobs.usage import storage_report
from serverlib.model.store import ShardCommit, Store
from serverlib.store.memory import MemoryStore
from tests.support.blob_table import digest, manifest_of, open_table, stored_digests
from tests.support.clock import FakeClock
from tests.support.faulty_store import Fault, FaultyStore

MIB, YEAR_MS = 1 << 20, 365 * 86_400_000
PROJECTS = ("ada", "bob")
PLACES = st.tuples(st.sampled_from(PROJECTS), st.sampled_from("abc"))
CLASSES = st.sampled_from([StorageClass.SNAPSHOT, StorageClass.RESULT, StorageClass.CACHE])
CRASHES = st.none() | st.tuples(
    st.integers(0, 9), st.sampled_from([Fault.FAIL_BEFORE, Fault.FAIL_AFTER])
)
Crash = tuple[int, Fault] | None


async def renew_nothing(_: Sequence[Reference]) -> None:
    pass


async def pull(table: References, reference: Reference, *files: bytes) -> None:
    served = {digest(data): data for data in (*files, manifest_of(*files))}

    async def read(sha256: str, offset: int) -> AsyncGenerator[bytes, None]:
        yield served[sha256][offset:]

    reference = changed(reference, trees=((digest(manifest_of(*files)),),))
    await Puller(StoreSpace(table)).pull(reference, PullSource(read=read, tasks=[reference.owner]))


class Server(RuleBasedStateMachine):
    """Each step runs beside the collector, and may crash before or after any of its commits."""

    def __init__(self) -> None:
        super().__init__()
        self.stack = ExitStack()
        self.stack.enter_context(patch("serverlib.blobs.references.BATCH", 2))
        self.stack.enter_context(patch("os.fsync"))
        self.root = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        self.runner = self.stack.enter_context(asyncio.Runner())
        self.clock = FakeClock()
        self.store = FaultyStore(MemoryStore())
        self.table = self.runner.run(open_table(self.root, self.clock, self.store))
        self.allowed: dict[tuple[str, str], list[tuple[bytes, ...] | None]] = {}
        """What each reference may have. After a crash, that is the old tree or the new one."""

    def reference(
        self, place: tuple[str, str], kind: StorageClass = StorageClass.RESULT
    ) -> Reference:
        return self.table.new(place[0], "task", place[1], kind, YEAR_MS)

    def step(self, work: Awaitable[object], crash: Crash) -> bool:
        async def run() -> bool:
            if crash is not None:
                self.store.inject(*[Fault.NONE] * crash[0], crash[1], *[Fault.FAIL_BEFORE] * 99)
            results = await asyncio.gather(work, self.table.collect(), return_exceptions=True)
            while others := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(others)
            for result in results:
                assert not isinstance(result, Exception) or isinstance(
                    result, StoreUnavailableError
                )
            if crash is not None:
                self.store = FaultyStore(self.store.inner)
                self.table = await open_table(self.root, self.clock, self.store)
            return not isinstance(results[0], Exception)

        return self.runner.run(run())

    def expect(
        self, place: tuple[str, str], files: tuple[bytes, ...] | None, is_done: bool
    ) -> None:
        self.allowed[place] = [files] if is_done else [*self.allowed.get(place, [None]), files]

    @rule(place=PLACES, kind=CLASSES, numbers=st.sets(st.integers(0, 5)), crash=CRASHES)
    def save(
        self, place: tuple[str, str], kind: StorageClass, numbers: set[int], crash: Crash
    ) -> None:
        files = tuple(b"%d" % number for number in numbers)
        self.expect(
            place, files, self.step(pull(self.table, self.reference(place, kind), *files), crash)
        )

    @rule(place=PLACES, crash=CRASHES)
    def drop(self, place: tuple[str, str], crash: Crash) -> None:
        self.expect(place, None, self.step(self.table.drop(self.reference(place)), crash))

    @rule(place=PLACES, kind=CLASSES, crash=CRASHES)
    def reclassify(self, place: tuple[str, str], kind: StorageClass, crash: Crash) -> None:
        self.step(self.table.update(self.reference(place), storage_class=kind), crash)

    @rule(crash=CRASHES)
    def leases_expire(self, crash: Crash) -> None:
        self.clock.advance(7_200)
        self.step(self.table.expire(renew_nothing), crash)

    @invariant()
    def every_reference_is_complete(self) -> None:
        for (project, name), allowed in self.allowed.items():
            stored = self.runner.run(self.table.get(project, f"task/{name}"))
            if stored is None or not stored.trees:
                assert None in allowed
                continue
            by_tree = {digest(manifest_of(*files)): files for files in allowed if files is not None}
            on_disk = {path.name for path in self.root.glob(f"projects/{project}/??/*")}
            assert on_disk >= {stored.trees[0][0], *map(digest, by_tree[stored.trees[0][0]])}

    def teardown(self) -> None:
        with self.stack:
            self.clock.advance(2 * YEAR_MS / 1000)
            self.runner.run(self.table.expire(renew_nothing))
            self.runner.run(self.table.collect())
            assert not stored_digests(self.root)
            assert not any(self.table.usage.values())


TestServer = Server.TestCase
TestServer.settings = settings(max_examples=15, stateful_step_count=15, deadline=None)


async def test_a_blob_counts_once_and_goes_with_its_last_reference(
    store: Store, tmp_path: Path
) -> None:
    table = await open_table(tmp_path, store=store)
    first, second = (table.new("ada", "task", name, StorageClass.RESULT) for name in "ab")
    await pull(table, first, b"shared", b"one")
    await pull(table, second, b"shared", b"two")
    assert table.usage["ada"] == {StorageClass.RESULT: 5 * MIN_BLOB_BYTES}
    assert [each.name for each in await table.below("ada", "task/")] == ["a", "b"]
    await table.drop(first)
    assert await table.collect() == 2
    assert stored_digests(tmp_path) == set(
        map(digest, (b"shared", b"two", manifest_of(b"shared", b"two")))
    )


async def test_blobs_that_a_restored_table_does_not_know_stay_for_14_days(tmp_path: Path) -> None:
    clock = FakeClock()
    lost = await open_table(tmp_path, clock)
    await pull(lost, lost.new("ada", "task", "a"), b"newer than the backup")
    table = await open_table(tmp_path, clock)
    await table.sweep_root()
    for seconds, left in ((UNKNOWN_MS / 1000 - 1, 2), (2, 0)):
        clock.advance(seconds)
        await table.expire(renew_nothing)
        await table.collect()
        assert len(stored_digests(tmp_path)) == left


async def test_an_unmounted_root_is_not_taken_for_a_new_one(tmp_path: Path) -> None:
    root = tmp_path / "disk"
    await BlobStore(str(root)).claim("region", tmp_path)
    shutil.rmtree(root)
    with pytest.raises(IntertieError, match="no longer has the data"):
        await BlobStore(str(root)).claim("region", tmp_path)
    await BlobStore(str(tmp_path / "other")).claim("region", tmp_path)


async def test_pressure_drops_caches_then_spare_data_then_redundant_copies_then_disks(
    tmp_path: Path,
) -> None:
    async def redundant(copies: Sequence[Reference]) -> list[Reference]:
        return [copy for copy in copies if copy.name != "last"]

    table = await open_table(tmp_path)
    space, lease = StoreSpace(table, 100 * MIB, None, redundant), table.new("bob", "task", "lease")
    names = ["cache", "spare", "copy", "last_disk", "last"]
    for name in names:
        reference = table.new("ada", "task", name, StorageClass("copy" if name == "last" else name))
        await table.put(reference, {digest(name.encode()): 18 * MIB})
    for mib, dropped, fits in (
        (8, 0, True),
        (81, 0, False),
        (9, 1, True),
        (27, 2, True),
        (62, 3, True),
        (63, 4, True),
    ):
        is_reserved = False
        with suppress(IntertieError):
            await space.reserve(lease, mib * MIB)
            is_reserved = True
        left = {each.name for each in await table.below("ada", "task/")}
        assert (left, is_reserved) == (set(names[dropped:]), fits)


@pytest.mark.parametrize(
    "obstacle", ["sole copy", "needed disk", "shared", "no event", "copy limit"]
)
async def test_nothing_is_dropped_for_a_write_that_is_refused(
    tmp_path: Path, obstacle: str
) -> None:
    async def droppable(references: Sequence[Reference]) -> list[Reference]:
        return [each for each in references if each.name not in ("sole copy", "needed disk")]

    async def announce(_: Sequence[Reference]) -> bool:
        return obstacle != "no event"

    table = await open_table(tmp_path)
    large = StorageClass.COPY if obstacle == "sole copy" else StorageClass.LAST_DISK
    stored = [("results", StorageClass.RESULT, 750), (obstacle, large, 170)]
    stored += [("disk", StorageClass.LAST_DISK, 20), ("spare", StorageClass.SPARE, 10)]
    if obstacle == "shared":
        stored.append(("needed disk", large, 170))
    for name, storage_class, mib in stored:
        await table.put(table.new("ada", "t", name, storage_class), {digest(bytes(mib)): mib * MIB})
    space = StoreSpace(table, 1000 * MIB, 110 * MIB, droppable, announce)
    with pytest.raises(IntertieError, match="are free"):
        await space.reserve(table.new("bob", "t", "x"), 105 * MIB, is_copy=obstacle == "copy limit")
    assert len(await table.below("ada", "t/")) == len(stored)


async def test_a_reservation_excludes_others_until_it_is_idle(tmp_path: Path) -> None:
    clock = FakeClock()
    table = await open_table(tmp_path, clock)
    space = StoreSpace(table, 100 * MIB)
    ada, bob = (table.new(project, "task", "lease") for project in PROJECTS)
    await space.reserve(ada, 60 * MIB)
    for ask in (partial(space.reserve, bob, 60 * MIB), partial(space.admit, bob, 39 * MIB)):
        with pytest.raises(IntertieError, match="The store is full"):
            await ask()
    clock.advance(IDLE_MS / 1000 + 1)
    await space.reserve(bob, 60 * MIB)


@pytest.mark.parametrize(("limit", "fits"), [(None, True), (70 * MIB, True), (69 * MIB, False)])
async def test_copies_use_idle_space_unless_the_operator_limits_them(
    tmp_path: Path, limit: int | None, fits: bool
) -> None:
    table = await open_table(tmp_path)
    reserve = StoreSpace(table, 100 * MIB, limit).reserve(
        table.new("ada", "t", "x"), 70 * MIB, is_copy=True
    )
    with nullcontext() if fits else pytest.raises(IntertieError, match="max_copy_bytes"):
        await reserve


async def test_a_source_must_send_what_only_another_task_has(tmp_path: Path) -> None:
    table = await open_table(tmp_path)
    await pull(table, table.new("ada", "home", "a"), b"private")
    manifest = manifest_of(b"private")

    async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
        yield manifest if sha256 == digest(manifest) else b"guessed"

    stolen = changed(table.new("ada", "thief", "a"), trees=((digest(manifest),),))
    with pytest.raises(IntertieError) as refused:
        await Puller(StoreSpace(table)).pull(stolen, PullSource(read=read, tasks=["thief"]))
    assert refused.value.reason is Reason.DIGEST_MISMATCH
    assert not await table.referenced_by(await table.below("ada", "thief/"), [digest(b"private")])


async def test_ranks_that_reserve_at_once_stay_within_the_projects_share(tmp_path: Path) -> None:
    clock = FakeClock()
    table = await open_table(tmp_path, clock)
    space = StoreSpace(table, 100 * MIB)
    asks = (space.reserve(table.new("ada", "task", rank), 30 * MIB) for rank in "012")
    assert (await asyncio.gather(*asks, return_exceptions=True)).count(None) == 2
    assert await space.problem()
    clock.advance(IDLE_MS / 1000 + 1)
    assert not await space.problem()


async def test_a_writer_learns_that_its_reserved_space_is_gone(tmp_path: Path) -> None:
    table = await open_table(tmp_path)
    space, lease = StoreSpace(table), table.new("ada", "task", "lease")
    await space.reserve(lease, 8 * MIB)
    with patch.object(table.blobs, "disk_space", return_value=(100 * MIB, 2 * MIB)):
        await space.admit(lease, 2 * MIB)
        with pytest.raises(IntertieError, match="The store is full"):
            await space.admit(lease, 2 * MIB + 1)


async def test_a_report_counts_each_chunk_once(tmp_path: Path) -> None:
    table = await open_table(tmp_path, FakeClock())
    array = array_id_of("0" * 32)
    first, second = member_id(array, 0), member_id(array, 1)
    for project, task, storage_class, chunks in (
        ("ada", first, StorageClass.RESULT, "cd"),
        ("ada", first, StorageClass.SNAPSHOT, "ab"),
        ("ada", first, StorageClass.SNAPSHOT, "bc"),
        ("ada", second, StorageClass.RESULT, "de"),
        ("bob", first, StorageClass.CACHE, "a"),
    ):
        reference = table.new(project, task, chunks, storage_class)
        await table.add(reference, dict.fromkeys(chunks, MIB))
    report = await storage_report(table, "projects/ada")
    assert [(i.owner, i.storage_class, i.size_bytes, i.expires_ms) for i in report.items] == [
        (first, "snapshot", 3 * MIB, 0),
        (first, "result", MIB, reference.expires_ms),
        (second, "result", 2 * MIB, reference.expires_ms),
    ]
    assert [total.size_bytes for total in report.totals] == [3 * MIB, 2 * MIB]
    assert (await storage_report(table, f"projects/ada/tasks/{array}")).items == report.items
    assert (await storage_report(table, f"projects/ada/tasks/{second}")).items == report.items[2:]
    with patch("serverlib.blobs.usage.MAX_OWNERS", 2):
        assert not (await storage_report(table, "projects/ada")).is_truncated
        everything = await storage_report(table, "")
    assert (everything.items, everything.is_truncated) == (report.items, True)


async def test_a_deletion_includes_what_an_interrupted_pull_has_left(tmp_path: Path) -> None:
    table = await open_table(tmp_path, FakeClock())
    uploads = ClientUploads(StoreSpace(table), lambda *_: None)
    tree = digest(manifest_of(b"code"))
    with (
        patch.object(table, "put", side_effect=[None, asyncio.CancelledError]),
        pytest.raises(asyncio.CancelledError),
    ):
        await pull(table, uploads.reference("ada", tree), b"code")
    await table.collect()
    assert digest(b"code") in stored_digests(tmp_path)
    await uploads.release("ada", [tree])
    assert not stored_digests(tmp_path)


async def test_additions_that_wait_share_a_commit(tmp_path: Path) -> None:
    store = MemoryStore()
    table = await open_table(tmp_path, store=store)
    shared = digest(b"shared")
    sizes = [{shared: 10, digest(bytes([n])): 1} for n in range(20)]
    references = [table.new("ada", f"task{n}", "result", StorageClass.RESULT) for n in range(20)]
    with patch.object(store, "commit", wraps=store.commit) as commit:
        await asyncio.gather(*map(table.add, references, sizes))
    assert commit.call_count == 1
    assert table.usage["ada"] == {StorageClass.RESULT: 21 * MIN_BLOB_BYTES}
    assert (await table.counted_blobs("ada", [shared]))[shared].counts == {StorageClass.RESULT: 20}
    assert [each.size for each in await table.below("ada", "")] == [11] * 20


async def test_a_failed_commit_fails_only_the_addition_that_made_it(tmp_path: Path) -> None:
    store = MemoryStore()
    table = await open_table(tmp_path, store=store)
    references = [table.new("ada", f"task{n}", "lease") for n in range(3)]
    failures, commit = [StoreUnavailableError("the disk is full")], store.commit

    async def fail_once(commits: Sequence[ShardCommit]) -> None:
        if failures:
            raise failures.pop()
        await commit(commits)

    with patch.object(store, "commit", fail_once):
        adds = (table.add(each, {digest(b"x"): 1}) for each in references)
        first, *others = await asyncio.gather(*adds, return_exceptions=True)
    assert isinstance(first, StoreUnavailableError)
    assert others == [None, None]
    assert [each.owner for each in await table.below("ada", "")] == ["task1", "task2"]
