"""Keep the blobs of each task's latest snapshot on the node, so that a restore fetches only others.

A task has one resumable draft in the directory cache, with a file for each digest. Every read is
verified, and whatever is missing or damaged comes from the region. So it needs no pin or commit.
"""

import asyncio
import hashlib
import os
import shutil
from collections.abc import Container, Mapping, Sequence
from contextlib import aclosing, suppress
from itertools import starmap
from pathlib import Path

from edge_agent.run_files.blobs import RegionBlobs, UploadSource
from edge_agent.run_files.chunks import ReadChunk
from edge_agent.run_files.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.run_files.sources import Bytes
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.background import in_order
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.agent_session import StartRun
from intertie.tree.reader import RefusedError

_PREFETCH_WINDOW = 4
_MAX_PREFETCHED_BYTES = 64 << 20
"""Blobs pass through memory. The chunks and bundles that agents make are smaller."""

_log = logger(__name__)


class SnapshotCache:
    """The snapshots of checkpoints and homes on one node. `task` is a task's full name."""

    def __init__(self, directories: DirectoryCache, region: RegionBlobs) -> None:
        self._directories = directories
        self._region = region
        self._copying: dict[str, asyncio.Task[None]] = {}

    async def read_chunk(self, task: str, sha256: str, size: int) -> Sequence[bytes]:
        """Like `RegionBlobs.read_chunk`, but prefer the cache."""
        data = await self._read(task, sha256, size)
        return await self._region.read_chunk(sha256, size) if data is None else [data]

    async def download(self, task: str, sha256: str, size: int, path: Path) -> None:
        """Like `RegionBlobs.download`, but prefer the cache."""
        if not await self.copy(task, sha256, size, path):
            await self._region.download(sha256, size, path)

    async def copy(self, task: str, sha256: str, size: int, path: Path) -> bool:
        """Write a blob to `path`, or return False if it is not cached. Raises OSError."""
        data = await self._read(task, sha256, size)
        if data is not None:
            await asyncio.to_thread(path.write_bytes, data)
        return data is not None

    def _directory(self, task: str) -> tuple[Path | None, int]:
        return next(iter(self._directories.list_family(task, [task]).items()), (None, 0))

    async def _resize(self, command: StartRun, size: int) -> Path:
        task = command.task
        spec = DirectorySpec("checkpoint", [task], owner=task, is_private=True, is_resumable=True)
        async with self._directories.write(command, spec) as (directory, _):
            await self._directories.reserve(directory, size, 0)
        return directory

    async def _read(self, task: str, sha256: str, size: int) -> bytes | None:
        if copying := self._copying.get(task):
            await asyncio.wait([copying])
        directory, _ = self._directory(task)
        if directory is None:
            return None
        return await asyncio.to_thread(_read_verified, directory / sha256, size)

    async def add(self, command: StartRun, blobs: Sequence[UploadSource]) -> None:
        """Cache as many of these blobs as fit. A failure only makes a later restore slower."""
        directory, _ = self._directory(command.task)
        missing = await asyncio.to_thread(_missing, directory, blobs)
        if not missing:
            return
        _, size = self._directory(command.task)
        # Leave the run its disk, and half of the rest to other runs and other cache entries.
        free = shutil.disk_usage(self._directories.root).free - command.disk + size
        max_bytes = min(self._directories.max_bytes - self._directories.pinned_bytes(), free) // 2
        fitting = []
        for blob in missing:
            if size + blob.size + ENTRY_BYTES <= max_bytes:
                size += blob.size + ENTRY_BYTES
                fitting.append(blob)
        if not fitting:
            return
        try:
            directory = await self._resize(command, size)
            for blob in fitting:
                await asyncio.to_thread(_write, directory, blob)
        except (IntertieError, OSError) as exc:
            _log.info("snapshot not cached", task=command.task, why=str(exc))

    async def missing(self, task: str, sizes: Mapping[str, int]) -> dict[str, int]:
        """Return the part of `sizes`, which is by digest, that is not cached."""
        directory, _ = self._directory(task)
        cached = set(await asyncio.to_thread(os.listdir, directory)) if directory else set()
        return {sha256: size for sha256, size in sizes.items() if sha256 not in cached}

    async def prefetch(self, command: StartRun, sizes: Mapping[str, int], read: ReadChunk) -> None:
        """Cache blobs. Raises CACHE_FULL if one does not fit, or the error of `read`."""

        async def fetch(sha256: str, size: int) -> Bytes:
            if size > _MAX_PREFETCHED_BYTES:
                raise error(Reason.TOO_LARGE, "checkpoint: a blob is too large to prefetch.")
            pieces = await read(sha256, size)
            return await asyncio.to_thread(lambda: Bytes(b"".join(pieces), sha256))

        async with aclosing(in_order(starmap(fetch, sizes.items()), _PREFETCH_WINDOW)) as blobs:
            async for blob in blobs:
                await self.add(command, [blob])
                directory, _ = self._directory(command.task)
                if _missing(directory, [blob]):
                    raise error(Reason.CACHE_FULL, "checkpoint: the node's cache is full.")

    def replace(
        self, command: StartRun, digests: Container[str], blobs: Sequence[UploadSource]
    ) -> None:
        """Drop the task's blobs other than `digests`, and add `blobs`.

        This happens in the background, so that it delays neither a save nor a reclaim.
        """
        task = command.task
        if earlier := self._copying.get(task):
            earlier.cancel()

        def on_done(done: asyncio.Task[None]) -> None:
            if self._copying.get(task) is done:
                del self._copying[task]

        self._copying[task] = asyncio.create_task(self._replace(command, digests, blobs))
        self._copying[task].add_done_callback(on_done)

    async def _replace(
        self, command: StartRun, digests: Container[str], blobs: Sequence[UploadSource]
    ) -> None:
        directory, _ = self._directory(command.task)
        if directory is not None:
            try:
                size = await asyncio.to_thread(_prune, directory, digests)
                directory.stat()  # The entry of a task that was deleted must not come back.
                await self._resize(command, size)
            except (IntertieError, OSError) as exc:
                _log.info("snapshot not cached", task=command.task, why=str(exc))
                return
        await self.add(command, blobs)

    def copying(self, task: str) -> asyncio.Task[None] | None:
        """Return the work of `replace`, while it reads the files of the task's run."""
        return self._copying.get(task)

    def discard(self, tasks: Sequence[str]) -> None:
        """Stop copying for some tasks. The entry of a deleted one must not come back."""
        for task in tasks:
            if copying := self._copying.get(task):
                copying.cancel()

    def close(self) -> None:
        """Stop copying."""
        for copying in self._copying.values():
            copying.cancel()


def _read_verified(path: Path, size: int) -> bytes | None:
    with suppress(OSError):
        if path.stat().st_size == size:
            data = path.read_bytes()
            if hashlib.sha256(data).hexdigest() == path.name:
                return data
        path.unlink()
    return None


def _missing(directory: Path | None, blobs: Sequence[UploadSource]) -> list[UploadSource]:
    distinct = {blob.sha256: blob for blob in blobs}.values()
    return [blob for blob in distinct if not (directory and (directory / blob.sha256).exists())]


def _write(directory: Path, blob: UploadSource) -> None:
    try:
        data = blob.read(0, blob.size)
    except (RefusedError, OSError, ValueError):
        return  # The task has replaced the file, or the agent has closed its private copy.
    (directory / blob.sha256).write_bytes(data)


def _prune(directory: Path, digests: Container[str]) -> int:
    """Remove the other blobs, and return the bytes that remain."""
    size = 0
    for path in directory.iterdir():
        if path.name in digests:
            size += path.stat().st_size + ENTRY_BYTES
        else:
            path.unlink()
    return size
