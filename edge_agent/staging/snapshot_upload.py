"""Pack the files of a snapshot, and upload what its store does not have."""

import asyncio
import os
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress

from edge_agent.data.checkpoints import prune_job, snapshot_location, upload_snapshot
from edge_agent.data.transfers import Transfers
from edge_agent.domain.file_history import ObservedFile
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.run_files.snapshot_tree import SnapshotReader
from edge_agent.staging.snapshot_cut import SnapshotCut
from intertie.base.interfaces import NS_PER_MS
from intertie.model.agent_session import StartRun
from intertie.model.manifest import MAX_SNAPSHOT_FILES, tree_size
from intertie.model.task import KeepSnapshots
from intertie.tree.packer import Listed, PackedTree, Packer, PackMemo, plan_tree
from intertie.tree.paths import ParentCache
from intertie.tree.reader import RefusedError
from intertie.tree.sources import Bytes


class SnapshotUploader:
    """Uploads the snapshots of one run. The methods raise RefusedError, IntertieError or OSError.

    `cpu_s` is the CPU time that hashing has taken.
    """

    def __init__(
        self, command: StartRun, blobs: RegionBlobs, transfers: Transfers, cache: ChunkCache
    ) -> None:
        self._cache = cache
        self._owner = ChunkOwner(command.task, is_snapshot=True)
        self._command = command
        self._blobs = blobs
        self._transfers = transfers
        self._memo: PackMemo = {}
        self.fills_cache = True
        self.is_final = False
        """Whether the run has ended. It may then report several trees at once."""
        self.cpu_s = 0.0

    async def pack(
        self, cut: SnapshotCut, files: Sequence[ObservedFile], may_change: Container[str]
    ) -> PackedTree:
        """Read the files that have changed, and meanwhile send their blobs to the region.

        It is an error if a file changes meanwhile, unless its path is in `may_change`.
        """
        plan = await asyncio.to_thread(plan_tree, self._listing(cut.tree, files), self._memo)
        self._memo = plan.memo
        if not self._command.checkpoint_uri:
            await self._blobs.reserve(plan.new_bytes, replace=not self.is_final)
        packer = Packer(cut.tree, self._send, may_change)
        location = snapshot_location(self._command) if self._command.checkpoint_uri else ""
        try:
            return await packer.pack(plan, cut.marks.live, location)
        finally:
            self.cpu_s += packer.cpu_s

    def _listing(self, tree: SnapshotReader, files: Sequence[ObservedFile]) -> Iterator[Listed]:
        if len(files) > MAX_SNAPSHOT_FILES:
            raise RefusedError(f"there are more than {MAX_SNAPSHOT_FILES} files")
        disk = self._command.disk
        if (size := tree_size(file.entry for file in files)) > disk:
            raise RefusedError(f"the files have {size} bytes; resources.disk allows {disk}")
        with ParentCache(tree.root) as parents:
            for file in files:
                ctime_ns = int(file.changed_ms * NS_PER_MS)
                if not ctime_ns:  # It was restored, in the order of the snapshot.
                    with suppress(OSError):
                        parent, name = parents.open(tree.on_disk(file.entry).path)
                        ctime_ns = os.lstat(name, dir_fd=parent).st_ctime_ns
                # Writes through a memory map need not change a time, so open files are read again.
                yield Listed(file.entry, "" if file.is_open else str(hash(file)), ctime_ns)

    async def _send(self, blob: Bytes) -> None:
        if self.fills_cache:
            self._cache.put(self._owner, blob.sha256, blob.data)
        if not self._command.checkpoint_uri:
            await self._blobs.send_chunk(blob)

    async def upload(self, tree: SnapshotReader, snapshot: PackedTree) -> None:
        """Complete a snapshot. Digests are verified, so a file that has changed fails the upload.

        The blobs that `pack` has sent are read again only if the region has lost them.
        """
        if self._command.checkpoint_uri:
            await upload_snapshot(self._transfers, self._command, tree, snapshot)
        else:
            await self._blobs.upload(await asyncio.to_thread(snapshot.sources))

    async def delete_superseded(self, kept: KeepSnapshots) -> None:
        """Delete the task's other snapshots below `checkpoint.uri`."""
        await self._transfers.run(self._command, "checkpoint.uri", prune_job(self._command, kept))

    def keep_cached(self, digests: Container[str]) -> None:
        """Keep only these blobs on the node, for the task's next run."""
        self._cache.discard({self._owner}, keep=digests)
