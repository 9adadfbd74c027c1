"""Write lists of blobs and bundles into directories, through the node's blob cache.

The chunks of large files bypass the cache, so that they are written only once.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Self

from edge_agent.run_files.cache import BlobCache
from edge_agent.run_files.chunks import ReadChunk, write_chunked
from edge_agent.run_files.progress import ProgressSink, TransferMeter
from edge_agent.run_files.trees import remove_tree
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.chunks import CHUNK_BYTES, ChunkLists
from intertie.model.manifest import MAX_BYTES, MAX_FILES, count_directories
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import FileRef
from intertie.model.units import format_size
from intertie.tree.bundle import decode_header, is_bundle
from intertie.tree.paths import local_name
from intertie.tree.writer import TreeWriter

MAX_DIRECTORIES = 2 * MAX_FILES
"""One path can imply 500 directories, so the number of files does not bound them."""
_CONCURRENT_DOWNLOADS = 4
_PROGRESS_S = 0.5

Download = Callable[[str, int, Path], Awaitable[None]]
"""Takes a digest, a size and a file that may hold the beginning. Completes and verifies it."""


def space_needed(label: str, writer: TreeWriter) -> int:
    """Return the bytes that a tree will count against a disk limit, at least. Blocks.

    Raises:
        IntertieError: TOO_LARGE if it has too many directories. `label` starts the message.
    """
    directories = count_directories(writer.entries)
    if directories > MAX_DIRECTORIES:
        message = f"{label}: the paths have {directories} directories, over {MAX_DIRECTORIES}."
        raise error(Reason.TOO_LARGE, message, remedy="Pack the files into an archive.")
    count = directories + sum(not entry.directory for entry in writer.entries)
    return max(count * ENTRY_BYTES, sum(ref.size for ref in writer.files))


def _missing_paths(root: Path, files: Iterable[FileRef]) -> set[Path]:
    """Return the outermost paths that writing the files would create. Blocks."""
    missing = set()
    for file in files:
        path = root
        for name in local_name(file.path).split("/"):
            path /= name
            if path.is_symlink():
                break
            if not path.exists():
                missing.add(path)
                break
    return missing


class FileStager:
    """Stages trees. Blobs stay pinned in the cache until the context ends.

        with FileStager(cache, blobs.download, "run.files", run.progress) as files:
            await files.write(root, await files.expand(entries), uid, max_bytes)

    `label` is the field of the spec that its progress and errors name.
    """

    def __init__(
        self,
        cache: BlobCache,
        download: Download,
        label: str,
        progress: ProgressSink,
        is_preparation: bool = False,
    ) -> None:
        self._is_preparation = is_preparation
        self._cache = cache
        self._download = download
        self._label = label
        self._progress = progress
        self._pins = ExitStack()
        self._bundled: dict[str, tuple[str, int]] = {}
        """The bundle and offset of the content of each bundled file, by its digest."""
        self._chunks: dict[str, tuple[str, ...]] = {}
        self._read_chunk: ReadChunk | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._pins.close()

    def use_chunks(self, chunks: ChunkLists, read: ReadChunk) -> None:
        """Make `write` assemble these files from their chunks."""
        self._chunks.update(chunks)
        self._read_chunk = read

    async def expand(self, entries: Sequence[FileRef], max_files: int = MAX_FILES) -> list[FileRef]:
        """Download the bundles among the entries, and replace them with their own entries.

        Raises:
            IntertieError: An error of the download; INVALID_FIELD or TOO_LARGE for a bad bundle.
        """
        bundles = list(filter(is_bundle, entries))
        await self._fetch(bundles)
        expanded = [entry for entry in entries if not is_bundle(entry)]
        for bundle in bundles:
            expanded += await asyncio.to_thread(self._read_header, bundle.sha256)
            if len(expanded) > max_files:
                raise error(Reason.TOO_LARGE, f"{self._label}: over {max_files} files.")
        return expanded

    async def write(
        self,
        root: Path,
        entries: Sequence[FileRef],
        uid: int | None,
        max_bytes: int,
        *,
        read_only: bool = False,
    ) -> None:
        """Write expanded entries below `root`, owned by `uid`.

        A task with the agent's user could change the cache through a hard link. It therefore gets
        copies, unless `root` is mounted `read_only`.

        Raises:
            IntertieError: An error of the download; INVALID_FIELD; TOO_LARGE over `max_bytes`.
        """
        writer = await asyncio.to_thread(TreeWriter, root, entries, uid)
        if (size := await asyncio.to_thread(space_needed, self._label, writer)) > max_bytes:
            raise error(
                Reason.TOO_LARGE,
                f"{self._label}: the files need {format_size(size)}, which is more than the "
                f"limit of {format_size(max_bytes)}.",
                remedy="Raise resources.disk.",
            )
        whole = [ref for ref in writer.files if ref.sha256 not in self._chunks]
        await self._fetch(ref for ref in whole if ref.sha256 not in self._bundled)
        await self._write_chunked(root, writer)
        self._progress(StagingProgress(ProgressStep.WRITING, self._label))
        await asyncio.to_thread(self._write, writer, whole, link=read_only or uid is not None)

    async def _write_chunked(self, root: Path, writer: TreeWriter) -> None:
        files = [ref for ref in writer.files if ref.sha256 in self._chunks]
        if not files or self._read_chunk is None:
            return
        for ref in files:  # The size and the list may come from different manifests.
            if len(self._chunks[ref.sha256]) != -(-ref.size // CHUNK_BYTES):
                raise invalid("files", f"{ref.path[:120]!r} does not have {ref.size} bytes")
        done, total = 0, sum(ref.size for ref in files)
        meter = TransferMeter(self._label)

        def on_written(size: int) -> None:
            nonlocal done
            done += size
            self._progress(meter(done, total))

        created = await asyncio.to_thread(_missing_paths, root, files)
        try:
            await write_chunked(writer, files, self._chunks, self._read_chunk, on_written)
        except IntertieError:
            # The caller may try another snapshot, which must not be mixed with this one.
            for path in created:
                await asyncio.to_thread(remove_tree, str(path))
            raise

    def _read_header(self, sha256: str) -> Sequence[FileRef]:
        with self._cache.path(sha256).open("rb") as file:
            entries, offsets = decode_header(file.readline(MAX_BYTES).removesuffix(b"\n"))
        self._bundled |= {
            e.sha256: (sha256, offsets.get(e.sha256, 0)) for e in entries if e.is_file
        }
        return entries

    def _write(self, writer: TreeWriter, files: Sequence[FileRef], *, link: bool) -> None:
        sources = ((ref, *self._bundled.get(ref.sha256, ("", 0))) for ref in files)
        for bundle, group in groupby(sources, key=lambda source: source[1]):
            if bundle:
                writer.extract(self._cache.path(bundle), ((ref, at) for ref, _, at in group))
            else:
                for ref, _, _ in group:
                    writer.copy(ref, self._cache.path(ref.sha256), link=link)
        writer.finish()

    async def _fetch(self, refs: Iterable[FileRef]) -> None:
        sizes = {ref.sha256: ref.size for ref in refs}
        if not sizes:
            return
        self._pins.enter_context(self._cache.pin(sizes))
        pending = iter(sizes.items())
        active = set[str]()
        done = 0

        async def work() -> None:
            nonlocal done
            for sha256, size in pending:
                active.add(sha256)
                fetch = partial(self._download, sha256, size)
                await self._cache.get(sha256, size, fetch, self._is_preparation)
                active.remove(sha256)
                done += size

        meter = TransferMeter(self._label)
        reported = -1
        count = min(len(sizes), _CONCURRENT_DOWNLOADS)
        workers = {asyncio.create_task(work()) for _ in range(count)}
        try:
            while workers:
                ended, _ = await asyncio.wait(
                    workers, timeout=_PROGRESS_S, return_when=asyncio.FIRST_EXCEPTION
                )
                for worker in ended:
                    workers.remove(worker)
                    worker.result()
                received = done + sum(map(self._cache.partial_size, active))
                if received != reported:  # Otherwise the text may say what the transfer waits for.
                    reported = received
                    self._progress(meter(received, sum(sizes.values())))
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
