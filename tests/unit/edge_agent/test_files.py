"""The pool of run directories and the blob cache."""

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.run_files.cache import BlobCache
from edge_agent.run_files.directories import TASK_DIRECTORIES, Directories
from edge_agent.run_files.trees import RunTrees, remove_tree
from intertie.errors import IntertieError
from intertie.model.token import Epoch, Token
from tests.support.waiting import eventually_sync

TASK = "projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c3"


def key(sub: int = 1) -> RunKey:
    return RunKey(TASK, Token(Epoch(1, 2), sub))


@pytest.fixture
def trees(tmp_path: Path) -> Iterator[RunTrees]:
    directories = Directories(tmp_path, None)
    directories.prepare()
    trees = RunTrees(directories)
    trees.start()
    yield trees
    trees.stop()


def test_run_directories_are_named_by_task_and_token(trees: RunTrees, tmp_path: Path) -> None:
    directories = trees.create(key(), 0)
    root = tmp_path / "runs" / "07-01a22e89-65ab-704c-b12f-be4a9bae32c3-1-2.1"
    assert Path(directories.root) == root
    assert root.stat().st_mode & 0o777 == 0o750
    for name in (*TASK_DIRECTORIES, "logs"):
        assert (root / name).stat().st_mode & 0o777 == 0o700


def test_invalid_task_name_creates_no_directory(trees: RunTrees, tmp_path: Path) -> None:
    with pytest.raises(IntertieError):
        trees.create(RunKey("projects/p/tasks/../../etc", key().token), 0)
    assert not list((tmp_path / "runs").iterdir())


def test_discarded_tree_is_removed(trees: RunTrees, tmp_path: Path) -> None:
    Path(trees.create(key(), 0).scratch, "x").write_text("secret")
    trees.discard(key())
    eventually_sync(lambda: not list((tmp_path / "runs").iterdir()), what="the tree is gone")


def test_trees_of_unknown_runs_are_removed(trees: RunTrees, tmp_path: Path) -> None:
    trees.create(key(1), 0)
    stored = trees.create(key(2), 1)
    trees.discard_unknown([key(2)])
    eventually_sync(lambda: len(list((tmp_path / "runs").iterdir())) == 1)
    assert Path(stored.root).exists()


def test_tree_deeper_than_recursion_limit_is_removed(tmp_path: Path) -> None:
    root = tmp_path / "deep"
    root.mkdir()
    here = os.open(root, os.O_RDONLY)
    for _ in range(3_000):
        os.mkdir("d", dir_fd=here)
        below = os.open("d", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)
    remove_tree(str(root))
    assert not root.exists()


# --- the cache ---------------------------------------------------------------------------------


@pytest.fixture
def cache(tmp_path: Path) -> BlobCache:
    cache = BlobCache(tmp_path / "cache", 100)
    (tmp_path / "cache").mkdir()
    cache.load()
    return cache


async def put(cache: BlobCache, name: str, size: int) -> Path:
    async def fetch(part: Path) -> None:
        part.write_bytes(b"x" * size)

    with cache.pin([name]):
        return await cache.get(name, size, fetch)


async def test_cache_evicts_least_recently_used_blob(cache: BlobCache) -> None:
    first, second = await put(cache, "aa1", 40), await put(cache, "bb2", 40)
    await put(cache, "aa1", 40)
    third = await put(cache, "cc3", 40)
    assert (first.exists(), second.exists(), third.exists()) == (True, False, True)
    assert cache.bytes == 80


async def test_pinned_blob_is_not_evicted(cache: BlobCache) -> None:
    with cache.pin(["aa1"]):
        held = await put(cache, "aa1", 90)
        await put(cache, "bb2", 90)
        assert held.exists()
    assert cache.bytes <= 100


async def test_abandoned_downloads_are_evicted_before_blobs(cache: BlobCache) -> None:
    async def broken(part: Path) -> None:
        part.write_bytes(bytes(40))
        raise OSError("cut")

    for name in ("aa1", "bb2", "cc3", "dd4"):
        with cache.pin([name]), pytest.raises(OSError, match="cut"):
            await cache.get(name, 50, broken)
    assert sum(map(cache.partial_size, ("aa1", "bb2", "cc3", "dd4"))) == 80
    blob = await put(cache, "ee5", 90)
    assert blob.exists()
    assert sum(map(cache.partial_size, ("aa1", "bb2", "cc3", "dd4"))) == 0


async def test_failed_fetch_keeps_partial_file(cache: BlobCache) -> None:
    async def broken(part: Path) -> None:
        part.write_bytes(b"half")
        raise OSError("cut")

    observed: list[bytes] = []

    async def resumed(part: Path) -> None:
        observed.append(part.read_bytes())
        part.write_bytes(b"whole")

    with cache.pin(["aa1"]):
        with pytest.raises(OSError, match="cut"):
            await cache.get("aa1", 5, broken)
        path = await cache.get("aa1", 5, resumed)
    assert observed == [b"half"]
    assert path.read_bytes() == b"whole"


async def test_concurrent_requests_share_one_fetch(cache: BlobCache) -> None:
    fetches: list[Path] = []

    async def fetch(part: Path) -> None:
        fetches.append(part)
        await asyncio.sleep(0)
        part.write_bytes(b"x")

    async def ask() -> Path:
        with cache.pin(["aa1"]):
            return await cache.get("aa1", 1, fetch)

    await asyncio.gather(*(ask() for _ in range(5)))
    assert len(fetches) == 1


ReadBlob = Callable[[BlobCache], Awaitable[bytes]]
WHOLE = b"the whole blob"
DIGEST = hashlib.sha256(WHOLE).hexdigest()


@pytest.fixture
def fetches() -> list[Path]:
    return []


@pytest.fixture
def read_blob(fetches: list[Path]) -> ReadBlob:
    """A function that reads the blob through a cache and records each fetch."""

    async def fetch(part: Path) -> None:
        fetches.append(part)
        part.write_bytes(WHOLE)

    async def read_blob(cache: BlobCache) -> bytes:
        with cache.pin([DIGEST]):
            return (await cache.get(DIGEST, len(WHOLE), fetch)).read_bytes()

    return read_blob


def restarted(cache: BlobCache, tmp_path: Path) -> BlobCache:
    again = BlobCache(tmp_path / "cache", 100)
    again.load()
    assert again.bytes == cache.bytes
    return again


async def test_restarted_cache_keeps_its_blobs(
    cache: BlobCache, tmp_path: Path, read_blob: ReadBlob, fetches: list[Path]
) -> None:
    await read_blob(cache)
    again = restarted(cache, tmp_path)
    assert await read_blob(again) == await read_blob(again) == WHOLE
    assert len(fetches) == 1


@pytest.mark.parametrize("torn", [b"", WHOLE[:5], bytes(len(WHOLE)), WHOLE + b"x"])
@pytest.mark.parametrize("restart", [True, False])
async def test_corrupt_blob_is_fetched_again(
    cache: BlobCache,
    tmp_path: Path,
    read_blob: ReadBlob,
    fetches: list[Path],
    torn: bytes,
    restart: bool,
) -> None:
    await read_blob(cache)
    path = cache.path(DIGEST)
    os.utime(path, ns=(0, 0))  # independent of the timestamp resolution
    path.chmod(0o644)
    path.write_bytes(torn)
    again = BlobCache(tmp_path / "cache", 100) if restart else cache
    if restart:
        again.load()
    assert await read_blob(again) == WHOLE
    assert len(fetches) == 2
    assert again.bytes == len(WHOLE)
    assert path.stat().st_mode & 0o777 == 0o444


async def test_deleted_blob_is_fetched_again(
    cache: BlobCache, read_blob: ReadBlob, fetches: list[Path]
) -> None:
    await read_blob(cache)
    cache.path(DIGEST).unlink()
    assert await read_blob(cache) == WHOLE
    assert len(fetches) == 2


async def test_blob_is_synced_before_rename(
    cache: BlobCache, read_blob: ReadBlob, monkeypatch: pytest.MonkeyPatch
) -> None:
    named: list[bool] = []
    real = os.fsync

    def synced(fd: int) -> None:
        named.append(cache.path(DIGEST).exists())
        real(fd)

    monkeypatch.setattr("os.fsync", synced)
    await read_blob(cache)
    assert named == [False]
