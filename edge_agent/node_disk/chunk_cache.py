"""The node's cache of the blobs of trees, by project and digest.

Every read is verified, and whatever is missing or damaged is fetched again. So a blob needs no pin
and no fsync, and can go at any time: the least recently used one first, or with its owner.
"""

import asyncio
import hashlib
import shutil
from collections import OrderedDict
from collections.abc import Container
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote
from weakref import WeakValueDictionary

from edge_agent.node_disk.trees import remove_tree
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.model.names import project_of
from intertie.tree.contents import ReadBlob

_MAX_BLOBS = 500_000
"""Bounds the memory of the index. This many chunks have almost 4 TiB."""
_MAX_UNWRITTEN_BYTES = 128 << 20

_Key = tuple[str, str]


class ChunkOwner(NamedTuple):
    """The task, by its full name, that brought a blob to the node."""

    task: str
    is_snapshot: bool = False

    def key(self, sha256: str) -> _Key:
        """Return the key of a blob, which all tasks of the project share."""
        return project_of(self.task), sha256


class ChunkCache:
    """The cache in one directory. Call `load` before use. Not thread-safe.

    Attributes:
        max_bytes: The current limit. The disk monitor lowers it when runs need the space.
        used_bytes: The disk space of the blobs.
    """

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._directory = directory
        self.max_bytes = max_bytes
        self.used_bytes = 0
        self._index: OrderedDict[_Key, tuple[ChunkOwner, int]] = OrderedDict()
        self._locks: WeakValueDictionary[_Key, asyncio.Lock] = WeakValueDictionary()
        self._unwritten: dict[_Key, bytes] = {}
        # One thread writes and deletes in order, so a deleted blob cannot come back.
        self._writer = ThreadPoolExecutor(1, "chunk-cache")

    def load(self) -> None:
        """Index the blobs on disk. Blocks."""
        for path in sorted(self._directory.iterdir(), key=lambda path: path.lstat().st_atime_ns):
            match path.name.split("+"):
                case [task, kind, sha256]:
                    owner = ChunkOwner(unquote(task), kind == "snapshot")
                    self._drop(owner.key(sha256))
                    self._add(owner, sha256, path.lstat().st_size)
                case _:
                    remove_tree(str(path))

    def has(self, owner: ChunkOwner, sha256: str) -> bool:
        """Return whether `get` will probably not fetch a blob."""
        return owner.key(sha256) in self._index

    def lock(self, owner: ChunkOwner, sha256: str) -> asyncio.Lock:
        """Return the lock to hold while fetching a blob for the cache."""
        return self._locks.setdefault(owner.key(sha256), asyncio.Lock())

    async def read(self, owner: ChunkOwner, sha256: str) -> bytes | None:
        """Return a verified blob, or None if it is missing or damaged."""
        key = owner.key(sha256)
        if key not in self._index:
            return None
        source = self._unwritten.get(key, self._path(key))
        data = await asyncio.to_thread(_read_verified, source, sha256)
        if data is None:
            self._drop(key)
        return data

    async def get(self, owner: ChunkOwner, fetch: ReadBlob, sha256: str, size: int) -> bytes:
        """Return a blob, or else fetch and `put` it. Concurrent calls share one fetch."""
        async with self.lock(owner, sha256):
            data = await self.read(owner, sha256)
            if data is None:
                data = await fetch(sha256, size)
            self.put(owner, sha256, data)
            return data

    def put(self, owner: ChunkOwner, sha256: str, data: bytes) -> None:
        """Store a blob in the background, unless the disk cannot keep up."""
        key = owner.key(sha256)
        if key in self._index:
            self._index.move_to_end(key)
            return
        others_bytes = self.max_bytes - len(data) - ENTRY_BYTES
        if others_bytes < 0 or self._is_behind():
            return
        self._evict(others_bytes)
        self._add(owner, sha256, len(data))
        self._unwritten[key] = data
        written = asyncio.wrap_future(self._writer.submit(_write, self._path(key), data))
        written.add_done_callback(lambda _: self._unwritten.pop(key, None))

    async def wait_for_disk(self) -> None:
        """Wait until `put` will not skip a blob because of earlier writes."""
        while self._is_behind():
            await self.flush()

    async def flush(self) -> None:
        """Wait for all earlier writes and deletions."""
        await asyncio.wrap_future(self._writer.submit(lambda: None))

    def _is_behind(self) -> bool:
        return sum(map(len, self._unwritten.values())) >= _MAX_UNWRITTEN_BYTES

    async def trim(self, free_bytes: int = 0) -> None:
        """Evict until the limit holds and the disk has `free_bytes`. Wait for all writes."""
        missing = free_bytes - shutil.disk_usage(self._directory).free if free_bytes else 0
        self._evict(min(self.max_bytes, self.used_bytes - missing))
        await self.flush()

    def discard(self, owners: Container[ChunkOwner], keep: Container[str] = ()) -> None:
        """Remove the blobs of some owners, except the digests in `keep`."""
        owned = [key for key, (owner, _) in self._index.items() if owner in owners]
        for project, sha256 in owned:
            if sha256 not in keep:
                self._drop((project, sha256))

    def _evict(self, max_bytes: int) -> None:
        while self.used_bytes > max(max_bytes, 0) or len(self._index) > _MAX_BLOBS:
            self._drop(next(iter(self._index)))

    def _add(self, owner: ChunkOwner, sha256: str, size: int) -> None:
        self._index[owner.key(sha256)] = owner, size + ENTRY_BYTES
        self.used_bytes += size + ENTRY_BYTES

    def _drop(self, key: _Key) -> None:
        if key in self._index:
            self._writer.submit(self._path(key).unlink, missing_ok=True)
            _, size = self._index.pop(key)
            self.used_bytes -= size

    def _path(self, key: _Key) -> Path:
        owner, _ = self._index[key]
        _, sha256 = key
        kind = "snapshot" if owner.is_snapshot else "input"
        return self._directory / f"{quote(owner.task, safe='')}+{kind}+{sha256}"


def _read_verified(source: Path | bytes, sha256: str) -> bytes | None:
    with suppress(OSError):
        data = source if isinstance(source, bytes) else source.read_bytes()
        if hashlib.sha256(data).hexdigest() == sha256:
            return data
    return None


def _write(path: Path, data: bytes) -> None:
    with suppress(OSError):  # The next read finds it damaged.
        path.write_bytes(data)
