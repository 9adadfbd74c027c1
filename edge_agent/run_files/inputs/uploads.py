"""Write `run.files` into the work directory.

A plain file is one blob of any size. One that is larger than a chunk does not pass through memory,
and stays in the directory cache.
"""

import asyncio
from collections.abc import Collection
from functools import partial
from pathlib import Path

from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import StagingContext
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.files import FileStager
from intertie.errors import IntertieError, Reason
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.inputs import READ_ONLY, digest_of, items_of
from intertie.model.manifest import Manifest, tree_size
from intertie.model.spec import FileRef, TaskSpec
from intertie.tree.writer import TreeWriter

_FIELD = "run.files"


async def write_uploads(
    chunks: ChunkCache,
    directories: DirectoryCache,
    region: RegionBlobs,
    run: StagingContext,
    root: Path | None = None,
    paths: Collection[str] | None = None,
) -> list[FileRef]:
    """Write the upload, and return its entries. Raises as `FileStager.write`.

    By default, `root` is the work directory, and `paths` are those of all entries.
    """
    refs = run.command.execution.files
    if not refs:
        return []
    work = root or Path(run.directories.work)
    files = FileStager(chunks, region, run, _FIELD)
    large = [ref for ref in refs if ref.is_file and ref.size > CHUNK_BYTES]
    small = tuple(ref for ref in refs if not ref.is_tree and ref.size <= CHUNK_BYTES)
    entries = await files.add(Manifest(files=small))
    for tree in (ref for ref in refs if ref.is_tree):
        entries += await files.open(tree.sha256)
    if paths is not None:
        entries = [ref for ref in entries if ref.path in paths]
        large = [ref for ref in large if ref.path in paths]
    await files.write(work, entries, run.uid, run.command.disk - tree_size(large))
    if large:
        writer = TreeWriter(work, large, run.uid)
        on_written = files.meter(tree_size(large))
        for ref in writer.files:
            await _write_large(directories, region, run, writer, ref, may_link=root is None)
            on_written(ref.size)
        await asyncio.to_thread(writer.finish)
    return [*entries, *large]


async def _write_large(
    cache: DirectoryCache,
    region: RegionBlobs,
    run: StagingContext,
    writer: TreeWriter,
    ref: FileRef,
    *,
    may_link: bool,
) -> None:
    async def download(directory: Path) -> None:
        await region.download(ref.sha256, ref.size, directory / ref.sha256)
        (directory / ref.sha256).chmod(READ_ONLY)

    async def build(draft: Path) -> None:
        await cache.reserve(draft, ref.size, ref.size)
        await download(draft)

    command = run.command
    items = items_of(
        TaskSpec(run=command.execution, data=command.data, model_weights=command.model_weights)
    )
    field = next((field for field, item in items if digest_of(item) == ref.sha256), _FIELD)
    # A task with the agent's user could change the cache through a hard link.
    copy = partial(
        writer.copy, ref, link=may_link and (run.uid is not None or command.is_preparation)
    )
    try:
        cached = await cache.get(run, DirectorySpec(field, [ref.sha256], owner=command.task), build)
    except IntertieError as exc:
        if exc.reason is not Reason.CACHE_FULL or command.is_preparation:
            raise
        # The run's own disk has space for it.
        private = Path(run.directories.restored).parent
        await download(private)
        await asyncio.to_thread(copy, private / ref.sha256)
        (private / ref.sha256).unlink()
    else:
        await asyncio.to_thread(copy, cached / ref.sha256)
