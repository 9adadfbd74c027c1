"""An LRU cache of the region's blobs on the node's disk, keyed by digest.

Pinned blobs are not evicted, even if the cache exceeds its size limit. A blob is synced to disk
before it gets its final name. Blobs that were found at startup or modified since are verified
before use. A corrupt one (after a crash, or changed by a task of the same user) is fetched again.
Abandoned downloads can be resumed while they fit into the size limit. They are evicted first.
"""

import asyncio
import hashlib
import os
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import chain
from pathlib import Path

from edge_agent.run_files.preparation import PREPARED_SHARE

CACHED_MODE = 0o444

Fetch = Callable[[Path], Awaitable[None]]
"""Downloads and verifies a blob. The file may already hold its beginning."""


class BlobCache:
    """The cache in one directory. Call `load` before use. Not thread-safe."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._directory = directory
        self._max_bytes = max_bytes
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._pins: Counter[str] = Counter()
        self._verified: dict[str, tuple[int, int]] = {}
        """Size and modification time of each blob when its digest was last verified."""
        self._locks: dict[str, asyncio.Lock] = {}
        self._tags: dict[str, str] = {}
        self._prepared: dict[str, int] = {}
        """The sizes of the blobs that only preparations have used, oldest first."""
        self.bytes = 0

    def load(self) -> None:
        """Index the blobs on disk. Blocks."""
        (self._directory / "parts").mkdir(mode=0o700, parents=True, exist_ok=True)
        entries = []
        for directory in self._directory.iterdir():
            if len(directory.name) == 2:
                for path in directory.iterdir():
                    status = path.stat()
                    entries.append((status.st_atime_ns, path.name, status.st_size))
        for _, sha256, size in sorted(entries):
            self._sizes[sha256] = size
            self.bytes += size
        self._trim()

    def path(self, sha256: str) -> Path:
        """Return the path of a cached blob."""
        return self._directory / sha256[:2] / sha256

    def tag(self, sha256: str, key: str) -> None:
        """Include a cached blob in `summary`, until the agent restarts."""
        if key and sha256 in self._sizes:
            self._tags[sha256] = key

    def summary(self) -> dict[str, int]:
        """Return the cached bytes by cache key (`intertie.rules.residency.cache_keys`)."""
        return {key: self._sizes[sha256] for sha256, key in self._tags.items()}

    def partial_path(self, sha256: str) -> Path:
        """Return the path that a blob is downloaded to."""
        return self._directory / "parts" / sha256

    def partial_size(self, sha256: str) -> int:
        """Return the bytes that an unfinished download has received."""
        try:
            return self.partial_path(sha256).stat().st_size
        except FileNotFoundError:
            return 0

    @contextmanager
    def pin(self, digests: Iterable[str]) -> Iterator[None]:
        """Protect these blobs from eviction while the context is open."""
        pinned = list(digests)
        self._pins.update(pinned)
        try:
            yield
        finally:
            self._pins -= Counter(pinned)
            self._trim()

    async def get(self, sha256: str, size: int, fetch: Fetch, is_preparation: bool = False) -> Path:
        """Return the path of a pinned blob, fetching it if needed. Concurrent calls share one
        fetch.
        """
        assert self._pins[sha256] > 0, "pin a blob before requesting it"
        lock = self._locks.setdefault(sha256, asyncio.Lock())
        async with lock:
            if sha256 in self._sizes and not await asyncio.to_thread(self._is_intact, sha256):
                self._drop(sha256)
            if sha256 not in self._sizes:
                part = self.partial_path(sha256)
                await fetch(part)
                self._verified[sha256] = await asyncio.to_thread(self._commit, part, sha256)
                self._sizes[sha256] = size
                self.bytes += size
                if is_preparation:
                    self._prepared[sha256] = size
                self._trim()
            elif not is_preparation:
                self._prepared.pop(sha256, None)
            self._sizes.move_to_end(sha256)
        if self._locks.get(sha256) is lock and not lock.locked():
            del self._locks[sha256]
        return self.path(sha256)

    def discard(self, digests: Iterable[str]) -> None:
        """Remove blobs, except those that a run is staging."""
        for sha256 in digests:
            if sha256 in self._sizes and self._pins[sha256] <= 0:
                self._drop(sha256)
            if self._pins[sha256] <= 0:
                self.partial_path(sha256).unlink(missing_ok=True)

    def evictable_bytes(self) -> int:
        """Return the size of the blobs that no run is staging."""
        return self.bytes - sum(self._sizes.get(sha256, 0) for sha256 in self._pins)

    def evict_oldest(self) -> bool:
        """Remove an abandoned download or else the oldest blob. Return whether there was one."""
        parts = (part.name for part in (self._directory / "parts").glob("*"))
        for sha256 in chain(parts, self._sizes):
            if self._pins[sha256] <= 0:
                self.discard([sha256])
                return True
        return False

    def _is_intact(self, sha256: str) -> bool:
        """Return whether the cached file is intact. Hashes it if it may have changed. Blocks."""
        try:
            with self.path(sha256).open("rb") as file:
                status = os.fstat(file.fileno())
                if self._verified.get(sha256) == _state(status):
                    return True
                if hashlib.file_digest(file, "sha256").hexdigest() != sha256:
                    return False
        except OSError:
            return False
        self._verified[sha256] = _state(status)
        return True

    def _commit(self, part: Path, sha256: str) -> tuple[int, int]:
        path = self.path(sha256)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        part.chmod(CACHED_MODE)
        with part.open("rb") as file:
            os.fsync(file.fileno())
            status = os.fstat(file.fileno())
        part.replace(path)  # A crash may undo the rename. The blob is then missing, not corrupt.
        return _state(status)

    def _drop(self, sha256: str) -> None:
        self.bytes -= self._sizes.pop(sha256)
        self._verified.pop(sha256, None)
        self._tags.pop(sha256, None)
        self._prepared.pop(sha256, None)
        with suppress(FileNotFoundError):
            self.path(sha256).unlink()

    def _trim_abandoned(self) -> None:
        """Delete the partial files of downloads that no run waits for, unless they fit."""
        free = self._max_bytes - self.bytes
        for part in (self._directory / "parts").glob("*"):
            if self._pins[part.name] <= 0:
                if (size := self.partial_size(part.name)) <= free:
                    free -= size
                else:
                    part.unlink(missing_ok=True)

    def _trim(self) -> None:
        self._trim_abandoned()
        if self.bytes <= self._max_bytes:
            return
        # What preparations have beyond their share displaces no other blob.
        excess = sum(self._prepared.values()) - self._max_bytes * PREPARED_SHARE
        for sha256, size in list(self._prepared.items()):
            if excess > 0 and self.bytes > self._max_bytes and self._pins[sha256] <= 0:
                excess -= size
                self._drop(sha256)
        for sha256 in list(self._sizes):
            if self.bytes <= self._max_bytes + max(0, excess):
                return
            if self._pins[sha256] <= 0:
                self._drop(sha256)


def _state(status: os.stat_result) -> tuple[int, int]:
    return status.st_size, status.st_mtime_ns
