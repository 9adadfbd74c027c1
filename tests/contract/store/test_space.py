"""Space is freed fairly, and only for a write that then fits."""

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.errors import IntertieError
from regional.storage.pull import Puller, PullSource
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.blobs.references import Reference, References, StorageClass
from serverlib.blobs.space import IDLE_MS, StoreSpace
from tests.support.blob_table import digest, manifest_of, open_table
from tests.support.clock import FakeClock
from tests.support.waiting import eventually

MIB = 1 << 20
_numbers = itertools.count()


async def all_of(references: Sequence[Reference]) -> list[Reference]:
    return list(references)


async def renew_nothing(_: Sequence[Reference]) -> None:
    pass


async def keep(table: References, project: str, kind: StorageClass, *mibs: int) -> None:
    """Add references that expire after all earlier ones."""
    for mib in mibs:
        age = next(_numbers)
        reference = table.new(project, "task", str(age), kind, age)
        await table.put(reference, {digest(b"%d" % age): mib * MIB})


def stored_mibs(table: References) -> Counter[str]:
    return +Counter({project: usage.total() // MIB for project, usage in table.usage.items()})


def tree_of(table: References, name: str, kind: StorageClass, *files: bytes) -> Reference:
    return changed(table.new("ada", "t", name, kind), trees=((digest(manifest_of(*files)),),))


@pytest.mark.parametrize("kind", ["cache", "spare", "copy", "last_disk"])
async def test_a_sweep_displaces_its_own_data(tmp_path: Path, kind: str) -> None:
    table = await open_table(tmp_path, FakeClock())
    space = StoreSpace(table, 1000 * MIB, None, all_of)
    await keep(table, "small", StorageClass(kind), 10)
    for _ in range(70):
        await space.reserve(table.new("sweep", "task", "lease"), 15 * MIB)
        await keep(table, "sweep", StorageClass(kind), 15)
    assert stored_mibs(table) == {"small": 10, "sweep": 960}


@pytest.mark.parametrize(
    ("mib", "left"),
    [
        (8, {"home": 50, "ada": 25, "bob": 15}),
        (18, {"home": 50, "ada": 15, "bob": 15}),
        (28, {"home": 50, "ada": 10, "bob": 10}),
        (58, {"home": 40}),
    ],
)
async def test_guests_give_first_and_then_whoever_has_most(
    tmp_path: Path, mib: int, left: dict[str, int]
) -> None:
    table = await open_table(tmp_path, FakeClock())
    for project, count in (("home", 10), ("bob", 3), ("ada", 5)):
        await keep(table, project, StorageClass.LAST_DISK, *[5] * count)
    await keep(table, "home", StorageClass.CACHE, 5)
    space = StoreSpace(table, 100 * MIB, None, all_of, is_home={"home", "native"}.__contains__)
    await space.reserve(table.new("native", "task", "lease"), mib * MIB)
    assert stored_mibs(table) == left


@pytest.mark.parametrize("kind", [each for each in StorageClass if each not in ("cache", "spare")])
@pytest.mark.parametrize("write", ["tree", "chunk", "upload"])
async def test_a_guest_displaces_only_the_caches_and_spare_data_of_a_home_project(
    tmp_path: Path, kind: StorageClass, write: str
) -> None:
    table = await open_table(tmp_path, FakeClock())
    await keep(table, "home", kind, *[17] * 4)
    await keep(table, "home", StorageClass.CACHE, 10)
    await keep(table, "home", StorageClass.SPARE, 10)
    await keep(table, "bob", StorageClass.LAST_DISK, 10)
    space = StoreSpace(table, 100 * MIB, None, all_of, is_home="home".__eq__)
    lease = table.new("eve", "task", "lease")
    writes: dict[str, Callable[[int], Awaitable[None]]] = {
        "tree": partial(space.reserve, lease),
        "chunk": partial(space.admit, lease, MIB + 1),
        "upload": partial(ClientUploads(space, lambda *_: None).admit, "eve"),
    }
    with pytest.raises(IntertieError, match="The store is full"):
        await writes[write](30 * MIB + 1)
    assert stored_mibs(table) == {"home": 88, "bob": 10}
    await writes[write](30 * MIB)
    assert stored_mibs(table) == {"home": 68}


async def test_a_chunk_drops_nothing_unless_the_rest_of_its_upload_fits(tmp_path: Path) -> None:
    table = await open_table(tmp_path, FakeClock())
    await keep(table, "bob", StorageClass.RESULT, 68)
    await keep(table, "bob", StorageClass.CACHE, 10, 10, 10)
    uploads = ClientUploads(StoreSpace(table, 100 * MIB), lambda *_: None)
    with pytest.raises(IntertieError, match="are free"):
        await uploads.admit("ada", 8 * MIB, remaining=31 * MIB)
    assert stored_mibs(table) == {"bob": 98}
    await uploads.admit("ada", 8 * MIB, remaining=30 * MIB)
    with pytest.raises(IntertieError, match="are free"):
        await uploads.admit("eve", 8 * MIB)


async def test_the_manifest_of_a_refused_pull_drops_nothing(tmp_path: Path) -> None:
    table = await open_table(tmp_path, FakeClock())
    await keep(table, "bob", StorageClass.RESULT, 9)
    await keep(table, "bob", StorageClass.CACHE, 1)
    puller = Puller(StoreSpace(table, 10 * MIB))

    async def pull(file: bytes) -> None:
        async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
            yield file if sha256 == digest(file) else manifest_of(file)

        await puller.pull(tree_of(table, "a", StorageClass.COPY, file), PullSource(read=read))

    with pytest.raises(IntertieError, match="are free"):
        await pull(bytes(2 * MIB))
    assert stored_mibs(table) == {"bob": 10}
    await pull(b"small")
    assert len(await table.blobs.of("ada").tree(digest(manifest_of(b"small")))) == 2


async def test_a_copy_that_has_stalled_takes_no_last_disk(tmp_path: Path) -> None:
    clock = FakeClock()
    table = await open_table(tmp_path, clock)
    space = StoreSpace(table, 10 * MIB, None, all_of)

    async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
        if sha256 == digest(b"late"):
            clock.advance(IDLE_MS / 1000 + 1)
            await space.measure()
            await keep(table, "bob", StorageClass.LAST_DISK, 10)
        yield b"late" if sha256 == digest(b"late") else manifest_of(b"late")

    copy = tree_of(table, "a", StorageClass.COPY, b"late")
    with pytest.raises(IntertieError, match="are free"):
        await Puller(space).pull(copy, PullSource(read=read))
    assert stored_mibs(table) == {"bob": 10}


@pytest.mark.parametrize("minutes_per_blob", [25, 90])
async def test_pulls_that_share_a_snapshot_may_take_hours(
    tmp_path: Path, minutes_per_blob: int
) -> None:
    clock = FakeClock()
    table = await open_table(tmp_path, clock)
    files = [b"%d" % number for number in range(8)]
    served = {digest(data): data for data in (*files, manifest_of(*files))}
    link = asyncio.Lock()

    async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
        async with link:
            if served[sha256] in files:
                clock.advance(60 * minutes_per_blob)
                await table.expire(renew_nothing)
                await table.collect()
        yield served[sha256]

    puller = Puller(StoreSpace(table))
    trees = [tree_of(table, name, StorageClass.SNAPSHOT, *files) for name in "ab"]
    with patch("regional.storage.pull.MAX_TRANSFERS", 1):
        await asyncio.gather(*(puller.pull(t, PullSource(read=read, tasks=["t"])) for t in trees))
    for tree in trees:
        assert set(await table.blobs_of(tree)) == set(served)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_pull_that_waits_for_another_makes_progress_with_it(
    tmp_path: Path, is_cancelled: bool
) -> None:
    table = await open_table(tmp_path, FakeClock())
    manifest = manifest_of(b"0123456789")
    gate = asyncio.Event()

    async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
        if sha256 == digest(manifest):
            yield manifest
            return
        yield b"0123"
        await gate.wait()
        yield b"456789"

    puller = Puller(StoreSpace(table))
    trees = [tree_of(table, name, StorageClass.SNAPSHOT, b"0123456789") for name in "ab"]
    progresses = [puller.progress(tree) for tree in trees]
    pulls = []
    for tree, progress in zip(trees, progresses, strict=True):
        pulls.append(asyncio.create_task(puller.pull(tree, PullSource(read=read, tasks=["t"]))))
        await eventually(lambda: progress.done_bytes == len(manifest) + 4)  # noqa: B023 - awaited
    if is_cancelled:
        await cancel_and_wait(pulls.pop(0))
    gate.set()
    await asyncio.gather(*pulls)
    assert progresses[1].done_bytes == progresses[1].total_bytes == len(manifest) + 10


@pytest.mark.parametrize(("other_mib", "guest_mib"), [(0, 200), (500, 100), (960, 10)])
async def test_a_guest_leaves_the_disk_of_the_federation_to_its_owner(
    tmp_path: Path, other_mib: int, guest_mib: int
) -> None:
    table = await open_table(tmp_path, FakeClock())
    space = StoreSpace(table)
    uploads = ClientUploads(space, lambda *_: None, home_projects=["home"])

    def disk_space() -> tuple[int, int]:
        return 1000 * MIB, (1000 - other_mib) * MIB - space.used()

    with patch.object(table.blobs, "disk_space", disk_space):
        for _ in range(guest_mib // 5):
            await uploads.admit("guest", 5 * MIB)
            await keep(table, "guest", StorageClass.UPLOAD, 5)
        with pytest.raises(IntertieError, match="is a guest"):
            await uploads.admit("guest", 1)
        await uploads.admit("home", (980 - other_mib - guest_mib) * MIB)


async def test_concurrent_pulls_measure_the_whole_link_and_a_cache_hit_nothing(
    tmp_path: Path,
) -> None:
    clock = FakeClock()
    table = await open_table(tmp_path, clock)
    files = {name: name.encode() * (32 * MIB) for name in "ab"}
    served = {digest(x): x for data in files.values() for x in (data, manifest_of(data))}
    waiting = asyncio.Barrier(len(files))

    async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
        if len(served[sha256]) > MIB:
            await waiting.wait()
            clock.advance(1)
        for offset in range(0, len(served[sha256]), MIB):
            yield served[sha256][offset : offset + MIB]

    rates: list[tuple[str, str, int]] = []
    puller = Puller(StoreSpace(table), on_rate=lambda *rate: rates.append(rate))
    source = PullSource(read=read, tasks=["t"], region="us")
    trees = [tree_of(table, name, StorageClass.SNAPSHOT, data) for name, data in files.items()]
    for _ in range(2):
        await asyncio.gather(*(puller.pull(tree, source) for tree in trees))
    assert len(rates) == 2
    assert rates[-1] == ("ada", "us", 32 * MIB)


@pytest.mark.parametrize(("other_mib", "east_mib", "west_mib"), [(0, 400, 100), (600, 160, 40)])
async def test_partners_leave_half_of_a_store_to_its_own_federation(
    tmp_path: Path, other_mib: int, east_mib: int, west_mib: int
) -> None:
    table = await open_table(tmp_path, FakeClock())
    space = StoreSpace(table, is_home="home".__eq__)

    def disk_space() -> tuple[int, int]:
        return 1000 * MIB, (1000 - other_mib) * MIB - space.used()

    async def fill(partner: str) -> int:
        """Store the results of ever new projects until one is refused. Return their MiB."""
        before = space.used()
        with suppress(IntertieError):
            for number in range(100):
                lease = table.new(f"p{number}.{partner}", "task", "lease")
                await space.reserve(lease, 20 * MIB)
                await keep(table, lease.project, StorageClass.RESULT, 20)
                space.release(lease)
        return (space.used() - before) // MIB

    with patch.object(table.blobs, "disk_space", disk_space):
        assert (await fill("east"), await fill("west")) == (east_mib, west_mib)
        await space.reserve(table.new("home", "task", "lease"), (east_mib + west_mib - 20) * MIB)


async def test_partners_that_reserve_at_once_do_not_exceed_their_half(tmp_path: Path) -> None:
    table = await open_table(tmp_path, FakeClock())
    space = StoreSpace(table)
    leases = [table.new(f"p.{partner}", "task", "lease") for partner in ("east", "west", "north")]
    with patch.object(table.blobs, "disk_space", lambda: (1000 * MIB, 1000 * MIB)):
        reservations = (space.reserve(lease, 300 * MIB) for lease in leases)
        results = await asyncio.gather(*reservations, return_exceptions=True)
    assert results.count(None) == 1
