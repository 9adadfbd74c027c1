"""The chunk cache never returns wrong bytes, and gives its space back."""

import asyncio
import hashlib
from pathlib import Path

from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from tests.support.edge_agent import TASK

OWNER = ChunkOwner(TASK)
COLLEAGUE = ChunkOwner(TASK[:-4] + "abcd")
STRANGER = ChunkOwner(TASK.replace("projects/", "projects/other"))
TWO_BLOBS = 2 * (4096 + 1)


async def fetches(cache: ChunkCache, letters: str, owner: ChunkOwner = OWNER) -> str:
    """Read one blob for each letter, and return those that were not cached."""
    fetched = []
    blobs = {hashlib.sha256(letter.encode()).hexdigest(): letter for letter in letters}

    async def fetch(sha256: str, _size: int) -> bytes:
        await asyncio.sleep(0)
        fetched.append(blobs[sha256])
        return blobs[sha256].encode()

    for sha256, letter in blobs.items():
        assert await cache.get(owner, fetch, sha256, 1) == letter.encode()
    await cache.trim()
    return "".join(fetched)


async def test_the_least_recently_used_blob_goes_first(tmp_path: Path) -> None:
    cache = ChunkCache(tmp_path, TWO_BLOBS)
    assert [await fetches(cache, each) for each in ("ab", "ac", "ab")] == ["ab", "c", "b"]
    cache.max_bytes -= 1
    await cache.trim()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["b"]
    await cache.trim(free_bytes=1 << 60)
    assert not list(tmp_path.iterdir())


async def test_only_a_project_shares_a_fetch(tmp_path: Path) -> None:
    cache = ChunkCache(tmp_path, TWO_BLOBS)
    reads = (fetches(cache, "a", owner) for owner in (OWNER, COLLEAGUE, STRANGER))
    assert await asyncio.gather(*reads) == ["a", "", "a"]


async def test_damaged_and_missing_blobs_are_fetched_again(tmp_path: Path) -> None:
    cache = ChunkCache(tmp_path, TWO_BLOBS)
    await fetches(cache, "ab")
    damaged, missing = tmp_path.iterdir()
    damaged.write_text("x")
    missing.unlink()
    assert [await fetches(cache, "ab") for _ in range(2)] == ["ab", ""]


async def test_a_deleted_task_loses_its_blobs_after_a_restart(tmp_path: Path) -> None:
    before = ChunkCache(tmp_path, TWO_BLOBS)
    await fetches(before, "a")
    await fetches(before, "b", COLLEAGUE)
    cache = ChunkCache(tmp_path, TWO_BLOBS)
    cache.load()
    cache.discard({OWNER})
    assert await fetches(cache, "b") == ""
    assert [path.read_text() for path in tmp_path.iterdir()] == ["b"]
