"""Download a tree whose files are stored as blobs or inside bundles."""

import asyncio
from collections import deque
from collections.abc import (
    AsyncGenerator,
    Callable,
    Collection,
    Container,
    Hashable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import aclosing
from itertools import islice
from pathlib import Path
from typing import Generic, TypeVar

from intertie.base.background import cancel_and_wait
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import tree_size
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.validate.requests import max_written_bytes
from intertie.sdk.calls.upload import OnProgress, Progress
from intertie.tree.contents import TreeContents
from intertie.tree.download import download_tree
from intertie.tree.paths import local_name

Blob = TypeVar("Blob", bound=Hashable)
Stream = AsyncGenerator[bytes, None]

PARALLEL_CHUNKS = 4


def max_run_bytes(task: Task) -> int:
    """Return the size limit of a run's outputs, or of a snapshot. Regions cannot change it."""
    assert task.spec is not None, "GetTask returns the spec"
    return max_written_bytes(task.spec)


async def download_entries(
    directory: Path,
    contents: TreeContents,
    entries: Sequence[FileRef],
    on_progress: OnProgress | None,
    *,
    force: bool,
    max_bytes: int,
    declared: Collection[str] = (),
) -> list[str]:
    """Write entries of stored trees below `directory` and return warnings; see `download_tree`."""
    done, total = 0, tree_size(entries)
    done_before: dict[str, int] = {}

    async def read(entry: FileRef, offset: int) -> Stream:
        nonlocal done
        done = done_before.setdefault(entry.path, done) + offset
        async with aclosing(contents.read(entry, offset)) as stream:
            async for chunk in stream:
                yield chunk
                done += len(chunk)
                if on_progress is not None:
                    on_progress(Progress(done, total))

    return await download_tree(
        directory,
        contents.in_stored_order(entries),
        read,
        force=force,
        declared=declared,
        max_bytes=max_bytes,
        chunked={entry.sha256 for entry in entries},
    )


async def download_files(
    directory: Path,
    files: Mapping[FileRef, tuple[Blob, int]],
    open_blob: Callable[[Blob, int], Stream],
    on_progress: OnProgress | None,
    *,
    force: bool,
    max_bytes: int,
    declared: Collection[str] = (),
    chunked: Container[str] = (),
) -> list[str]:
    """Write files below `directory` and return warnings; see `download_tree`.

    `files` gives the blob and offset of each entry. `open_blob` streams from there to the end.
    """
    done, total = 0, tree_size(files)
    locations = {entry.path: location for entry, location in files.items()}
    # The first path of each digest. Duplicates are copied from there, which avoids seeking backward
    # in a bundle.
    written: dict[str, str] = {}
    done_before: dict[str, int] = {}

    async def read(entry: FileRef, offset: int) -> Stream:
        nonlocal done
        done = done_before.setdefault(entry.path, done) + offset
        if (copy := written.setdefault(entry.sha256, entry.path)) != entry.path:
            stream = _read_file(directory / local_name(copy), offset)
        else:
            blob, start = locations[entry.path]
            stream = reader.read(blob, start + offset, entry.size - offset)
        async with aclosing(stream):
            async for chunk in stream:
                yield chunk
                done += len(chunk)
                if on_progress is not None:
                    on_progress(Progress(done, total))

    async with aclosing(_BlobReader(open_blob)) as reader:
        return await download_tree(
            directory,
            list(files),
            read,
            force=force,
            declared=declared,
            max_bytes=max_bytes,
            chunked=chunked,
        )


async def join_chunks(chunks: Iterable[Stream]) -> Stream:
    """Stream one chunk after another, while the next ones already arrive. The caller verifies."""

    async def receive(chunk: Stream, queue: asyncio.Queue[bytes]) -> None:
        left = CHUNK_BYTES
        try:
            async with aclosing(chunk):
                async for data in chunk:
                    if (left := left - len(data)) < 0:
                        break
                    if data:
                        queue.put_nowait(data)
        finally:
            queue.put_nowait(b"")

    pending = iter(chunks)
    started: deque[tuple[asyncio.Task[None], asyncio.Queue[bytes]]] = deque()
    try:
        while True:
            for chunk in islice(pending, PARALLEL_CHUNKS - len(started)):
                queue = asyncio.Queue[bytes]()
                started.append((asyncio.create_task(receive(chunk, queue)), queue))
            if not started:
                return
            while data := await started[0][1].get():
                yield data
            await started.popleft()[0]
    finally:
        await cancel_and_wait(*(task for task, _ in started))


async def _read_file(path: Path, offset: int) -> Stream:
    with path.open("rb") as file:
        file.seek(offset)
        while chunk := file.read(1 << 20):
            yield chunk


class _BlobReader(Generic[Blob]):
    """Reads ranges one after another. Neighbours in a bundle share one stream."""

    _MAX_SKIP_BYTES = 4 << 20

    def __init__(self, open_blob: Callable[[Blob, int], Stream]) -> None:
        self._open_blob = open_blob
        self._blob: Blob | None = None
        self._stream: Stream | None = None
        self._chunk, self._chunk_offset = b"", 0

    async def read(self, blob: Blob, offset: int, size: int) -> Stream:
        is_near = 0 <= offset - self._chunk_offset <= self._MAX_SKIP_BYTES
        if self._stream is None or blob != self._blob or not is_near:
            await self.aclose()
            self._blob, self._stream = blob, self._open_blob(blob, offset)
            self._chunk, self._chunk_offset = b"", offset
        end = offset + size
        while offset < end:
            if data := self._chunk[offset - self._chunk_offset : end - self._chunk_offset]:
                offset += len(data)
                yield data
                continue
            self._chunk_offset += len(self._chunk)
            self._chunk = await anext(self._stream, b"")
            if not self._chunk:
                return

    async def aclose(self) -> None:
        if self._stream is not None:
            await self._stream.aclose()
