"""Pack the files of a snapshot, and upload what its store does not have."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Container
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

import msgspec

from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.node_disk.progress import TransferMeter, report_uploading
from edge_agent.run_files.checkpoints.bucket import prune_job, snapshot_location, upload_snapshot
from edge_agent.run_files.checkpoints.disk_scan import DiskScan
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from edge_agent.run_files.transfer.blobs import RegionBlobs, SendChunk
from edge_agent.run_files.transfer.reservations import reserve_tree
from edge_agent.run_files.transfer.small_trees import SmallTrees, is_small
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.run_files.transfer.workers import MAX_TRANSFERS
from intertie.base.background import cancel_and_wait, in_order
from intertie.errors import IntertieError
from intertie.model.checkpoint_rates import measured_rate
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import MAX_BYTES
from intertie.model.task import KeepSnapshots
from intertie.tree.packer import PackedTree, Packer, PackMemo, TreePlan, plan_tree
from intertie.tree.reader import RefusedError
from intertie.tree.sources import BlobContent, Bytes
from serverlib.model.agent_session import StartRun

_ATTEMPTS_PER_LEASE = 3
_MIN_ANNOUNCED_BYTES = 64 << 20
"""Less than this is usually uploaded before a destination could prepare."""

Announce = Callable[[PackedTree], Awaitable[None]]


@dataclass(slots=True)
class _UploadCount:
    """`new_bytes` leaves out skipped blobs and small files, which say little about the link."""

    total_bytes: int
    meter: TransferMeter
    done_bytes: int = 0
    new_bytes: int = 0

    def add(self, size: int, *, is_new: bool) -> None:
        self.done_bytes += size
        if is_new and size == CHUNK_BYTES:
            self.new_bytes += size
        if self.total_bytes > CHUNK_BYTES:
            report_uploading(self.meter(self.done_bytes, self.total_bytes))


class _EarlySends:
    """Sends a blob during hashing only if the transfer window allows it, so hashing never waits."""

    def __init__(self, send: Callable[[Bytes], Awaitable[None]], limit: Callable[[], int]) -> None:
        self._send = send
        self._limit = limit
        self._sending: list[asyncio.Task[None]] = []
        self.skipped: dict[str, int] = {}
        """The sizes of the other blobs, by digest."""

    async def offer(self, blob: Bytes) -> None:
        for task in [task for task in self._sending if task.done()]:
            self._sending.remove(task)
            task.result()
        if len(self._sending) <= self._limit():
            self._sending.append(asyncio.ensure_future(self._send(blob)))
        else:
            self.skipped[blob.sha256] = blob.size

    async def finish(self, tree: PackedTree) -> None:
        """Send the rest in the order in which a destination asks for it."""
        sources = {blob.sha256: blob for blob in await asyncio.to_thread(tree.sources)}
        sends = (self._send_again(sources[each]) for each in tree.blobs if each in self.skipped)
        async with aclosing(in_order(sends, MAX_TRANSFERS)) as results:
            async for _ in results:
                pass
        await asyncio.gather(*self._sending)

    async def _send_again(self, source: BlobContent) -> None:
        """No process is left to change the file, and the region verifies the digest."""
        await self._send(Bytes(await asyncio.to_thread(source.read, 0, source.size), source.sha256))

    async def aclose(self) -> None:
        await cancel_and_wait(*self._sending)


class SnapshotUploader:
    """Uploads the snapshots of one run. The methods raise RefusedError, IntertieError or OSError.

    Attributes:
        cpu_s: The CPU time that hashing has taken.
        bytes_per_s: The `measured_rate` of the last upload.
        waits_for_cache: Whether to wait for a slow disk, so that a restart downloads nothing.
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
        self.waits_for_cache = True
        self.cpu_s = 0.0
        self.bytes_per_s = 0

    def begin(self) -> bool:
        """Count a periodic attempt. Return whether to release what earlier ones sent."""
        starts_over = self._attempts % _ATTEMPTS_PER_LEASE == 0
        self._attempts += 1
        if starts_over:
            self.memo = self._stored_memo
        return starts_over

    async def upload(
        self,
        scan: DiskScan,
        files: SnapshotReader,
        *,
        replace: bool = False,
        announce: Announce | None = None,
    ) -> PackedTree:
        """Read the files that have changed, and meanwhile send their blobs.

        It is an error if a file differs from the scan. For `replace`, see `RegionBlobs.reserve`.
        `announce` is for a run without processes. It gets the tree if much is then left to send.
        """
        plan = await asyncio.to_thread(plan_tree, scan.listing(), self.memo)
        self.memo = plan.memo
        plan.disk = scan.notes
        plan.new_bytes += len(msgspec.json.encode(scan.notes))
        in_s3 = bool(self._command.checkpoint_uri)
        size = min(plan.new_bytes, scan.disk_bytes + MAX_BYTES)  # The plan counts holes.
        count = _UploadCount(size, TransferMeter(""))
        count.add(0, is_new=False)
        is_first = not (plan.memo or self._stored_memo or replace)
        if is_first and not in_s3 and (small := await self._upload_small(plan, files, count)):
            return small
        send = None if in_s3 else await self._reserve(plan, files, size, replace=replace)
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        send_blob = partial(self._send, send, count)
        if announce is None or size < _MIN_ANNOUNCED_BYTES:
            tree = await self._pack(Packer(files, send_blob), plan)
        elif in_s3:
            tree = await self._pack(Packer(files, send_blob), plan)
            await announce(tree)
        else:
            tree = await self._pack_ahead(plan, files, send_blob, announce)
        try:
            if in_s3:
                await upload_snapshot(self._transfers, self._command, tree)
            else:  # Blobs are read again only if the region has lost them.
                await self._blobs.upload(await asyncio.to_thread(tree.sources))
        except RefusedError, IntertieError, OSError:
            self.memo = self._stored_memo = {}  # The next attempt must pin those files too.
            raise
        self._stored_memo = self.memo
        self._attempts = 0
        self.bytes_per_s = measured_rate(count.new_bytes, plan.new_bytes, now_s() - started_s)
        return tree

    async def _upload_small(
        self, plan: TreePlan, files: SnapshotReader, count: _UploadCount
    ) -> PackedTree | None:
        """Upload a tree in one call. Return None if it is too large for that, or is refused."""
        if not is_small([plan]):
            return None
        small, trial = SmallTrees(), dataclasses.replace(plan, memo={})
        tree = await self._pack(Packer(files, small.add), trial)
        contents = list(small.blobs.values())
        await small.add(tree.manifest)
        if not await small.upload(self._blobs):
            return None
        for blob in contents:
            await self._send(None, count, blob)
        self.memo = self._stored_memo = trial.memo
        self._attempts = 0
        self.bytes_per_s = 0
        return tree

    async def _pack(self, packer: Packer, plan: TreePlan) -> PackedTree:
        location = snapshot_location(self._command) if self._command.checkpoint_uri else ""
        try:
            return await packer.pack(plan, location)
        finally:
            self.cpu_s += packer.cpu_s

    async def _pack_ahead(
        self,
        plan: TreePlan,
        files: SnapshotReader,
        send: Callable[[Bytes], Awaitable[None]],
        announce: Announce,
    ) -> PackedTree:
        async with aclosing(_EarlySends(send, lambda: self._blobs.upload_window)) as sends:
            tree = await self._pack(Packer(files, sends.offer), plan)
            # This also gives the lease the unchanged blobs, so that a destination can read them.
            missing = await self._blobs.missing(list(tree.blobs))
            if sum(tree.blobs[sha256] for sha256 in missing) >= _MIN_ANNOUNCED_BYTES:
                await self._blobs.send_chunk(tree.manifest)
                await announce(tree)
            await sends.finish(tree)
        return tree

    async def _reserve(
        self, plan: TreePlan, files: SnapshotReader, size: int, *, replace: bool
    ) -> SendChunk:
        """After a resume or a restart, all files count as new, but the region may have them."""
        if self._stored_memo:
            return await self._blobs.reserve(size, replace=replace)
        trial = dataclasses.replace(plan, memo=dict(plan.memo))
        hash_tree = partial(self._pack, Packer(files), trial)
        return await reserve_tree(self._blobs, size, hash_tree, replace=replace)

    async def _send(self, send: SendChunk | None, count: _UploadCount, blob: Bytes) -> None:
        is_new = not self._cache.has(self._owner, blob.sha256)
        if self.fills_cache:
            if is_new and self.waits_for_cache:
                await self._cache.wait_for_disk()
            self._cache.put(self._owner, blob.sha256, blob.data)
        if send is not None:
            count.add(blob.size, is_new=await send(blob))

    async def delete_superseded(self, kept: KeepSnapshots) -> None:
        """Delete the task's other snapshots below `checkpoint.uri`."""
        await self._transfers.run(self._command, "checkpoint.uri", prune_job(self._command, kept))

    def keep_cached(self, digests: Container[str]) -> None:
        """Keep only these blobs on the node, for the task's next run."""
        self._cache.discard({self._owner}, keep=digests)
