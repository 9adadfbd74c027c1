"""Pack the files of a snapshot, and upload what its store does not have."""

import asyncio
from collections.abc import Container

import msgspec

from edge_agent.data.checkpoints import prune_job, snapshot_location, upload_snapshot
from edge_agent.data.transfers import Transfers
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.run_files.disk_scan import DiskScan
from edge_agent.run_files.snapshot_tree import SnapshotReader
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.manifest import MAX_BYTES
from intertie.model.task import KeepSnapshots
from intertie.tree.packer import PackedTree, Packer, PackMemo, plan_tree
from intertie.tree.reader import RefusedError
from intertie.tree.sources import Bytes

_ATTEMPTS_PER_LEASE = 3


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
        self.memo: PackMemo = {}
        self._stored_memo: PackMemo = {}
        self._attempts = 0
        self.fills_cache = True
        self.cpu_s = 0.0

    def begin(self) -> bool:
        """Count a periodic attempt. Return whether to release what earlier ones sent."""
        starts_over = self._attempts % _ATTEMPTS_PER_LEASE == 0
        self._attempts += 1
        if starts_over:
            self.memo = self._stored_memo
        return starts_over

    async def upload(
        self, scan: DiskScan, files: SnapshotReader, *, replace: bool = False
    ) -> PackedTree:
        """Read the files that have changed, and meanwhile send their blobs.

        It is an error if a file differs from the scan. For `replace`, see `RegionBlobs.reserve`.
        """
        plan = await asyncio.to_thread(plan_tree, scan.listing(), self.memo)
        self.memo = plan.memo
        plan.disk = scan.notes
        plan.new_bytes += len(msgspec.json.encode(scan.notes))
        in_s3 = bool(self._command.checkpoint_uri)
        if not in_s3:  # The plan counts holes.
            await self._blobs.reserve(
                min(plan.new_bytes, scan.disk_bytes + MAX_BYTES), replace=replace
            )
        packer = Packer(files, self._send)
        try:
            tree = await packer.pack(plan, snapshot_location(self._command) if in_s3 else "")
        finally:
            self.cpu_s += packer.cpu_s
        try:
            if in_s3:
                await upload_snapshot(self._transfers, self._command, files, tree)
            else:  # Blobs are read again only if the region has lost them.
                await self._blobs.upload(await asyncio.to_thread(tree.sources))
        except (RefusedError, IntertieError, OSError):
            self.memo = self._stored_memo = {}  # The next attempt must pin those files too.
            raise
        self._stored_memo = self.memo
        self._attempts = 0
        self.keep_cached(tree.blobs)
        return tree

    async def _send(self, blob: Bytes) -> None:
        if self.fills_cache:
            self._cache.put(self._owner, blob.sha256, blob.data)
        if not self._command.checkpoint_uri:
            await self._blobs.send_chunk(blob)

    async def delete_superseded(self, kept: KeepSnapshots) -> None:
        """Delete the task's other snapshots below `checkpoint.uri`."""
        await self._transfers.run(self._command, "checkpoint.uri", prune_job(self._command, kept))

    def keep_cached(self, digests: Container[str]) -> None:
        """Keep only these blobs on the node, for the task's next run."""
        self._cache.discard({self._owner}, keep=digests)
