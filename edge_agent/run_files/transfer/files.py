"""Write stored trees and plain files into directories, through the node's chunk cache."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from pathlib import Path

from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.node_disk.progress import TransferMeter
from edge_agent.node_disk.steps import StagingContext
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.errors import Reason, error
from intertie.model.chunks import Extent, chunk_ranges
from intertie.model.manifest import (
    MAX_BYTES,
    MAX_FILES,
    Manifest,
    count_directories,
    decode_manifest,
)
from intertie.model.spec import FileRef
from intertie.model.units import format_size
from intertie.tree.contents import TreeContents
from intertie.tree.writer import TreeWriter

MAX_DIRECTORIES = 2 * MAX_FILES
"""One path can imply 500 directories, so the number of files does not bound them."""


def space_needed(label: str, writer: TreeWriter, *, has_holes: bool = False) -> int:
    """Return the bytes that a tree will count against a disk limit, at least. Blocks.

    Raises:
        IntertieError: TOO_LARGE if it has too many directories. `label` starts the message.
    """
    directories = count_directories(writer.entries)
    if directories > MAX_DIRECTORIES:
        message = f"{label}: the paths have {directories} directories, over {MAX_DIRECTORIES}."
        raise error(Reason.TOO_LARGE, message, remedy="Pack the files into an archive.")
    count = directories + sum(not entry.directory for entry in writer.entries)
    return max(count * ENTRY_BYTES, 0 if has_holes else sum(ref.size for ref in writer.files))


class FileStager:
    """Stages the trees of one field of a run's spec.

        files = FileStager(cache, region, run, "run.files")
        await files.write(root, await files.open(digest), uid, max_bytes)

    The methods raise the errors of downloads, and INVALID_FIELD or TOO_LARGE for a bad tree.
    """

    def __init__(
        self,
        cache: ChunkCache,
        region: RegionBlobs,
        run: StagingContext,
        field: str,
        *,
        is_snapshot: bool = False,
    ) -> None:
        self._cache = cache
        self._region = region
        self._owner = ChunkOwner(run.command.task, is_snapshot)
        self._progress = run.progress
        self._field = field
        self._contents = TreeContents()
        self.written_bytes = 0
        self.fetched_bytes = 0
        """Counts only whole chunks, because small files say little about the link."""

    async def fetch(self, sha256: str, size: int) -> bytes:
        """Download and verify a blob. A subclass may have another source."""
        return await self._region.read_chunk(sha256, size, of_snapshot=self._owner.is_snapshot)

    def expect(self, blobs: Mapping[str, int]) -> None:
        """Receive the sizes of the blobs that will be read next, for a source that batches."""

    async def read(self, sha256: str, size: int) -> bytes:
        """Return a blob from the cache or from the source."""
        return await self._cache.get(self._owner, self.fetch, sha256, size)

    async def open(self, digest: str) -> list[FileRef]:
        """Return the entries of the tree with this digest."""
        data = await self._cache.get(self._owner, self._region.get, digest, MAX_BYTES)
        return await self.add(await asyncio.to_thread(decode_manifest, data))

    async def add(self, manifest: Manifest, max_entries: int = MAX_FILES) -> list[FileRef]:
        """Return the entries of a tree."""
        self.expect({bundle.index: bundle.index_size for bundle in manifest.bundles})
        return await self._contents.add(manifest, self.read, max_entries)

    def add_located(self, entries: Sequence[FileRef], extents: Sequence[Extent]) -> None:
        """Add files, given the extents of each distinct content in their order. Blocks."""
        rest = iter(extents)
        for entry in {(entry.sha256, entry.size): entry for entry in entries}.values():
            own = list(islice(rest, len(chunk_ranges(entry.size))))
            self._contents.add_extents(entry, own, self.read)

    async def write(
        self, root: Path, entries: Sequence[FileRef], uid: int | None, max_bytes: int
    ) -> None:
        """Write entries of the trees below `root`, owned by `uid`. Also raises OSError."""
        writer = await asyncio.to_thread(TreeWriter, root, entries, uid)
        writer.bytes_left = max_bytes
        has_holes = self._owner.is_snapshot
        size = await asyncio.to_thread(space_needed, self._field, writer, has_holes=has_holes)
        if size > max_bytes:
            raise error(
                Reason.TOO_LARGE,
                f"{self._field}: the files need {format_size(size)}, which is more than the "
                f"limit of {format_size(max_bytes)}.",
                remedy="Raise resources.disk.",
            )
        self.expect(await asyncio.to_thread(self._contents.blobs, writer.files))
        total = sum(ref.size for ref in writer.files)
        await self._contents.unpack(writer, self.meter(total))
        self.written_bytes += max(size, total)
        await asyncio.to_thread(writer.finish)

    def meter(self, total: int) -> Callable[[int], None]:
        """Report that a transfer starts, and return a function that adds bytes to its progress."""
        meter = TransferMeter(self._field)
        done = 0

        def on_written(size: int) -> None:
            nonlocal done
            done = min(done + size, total)
            self._progress(meter(done, total))

        on_written(0)
        return on_written
