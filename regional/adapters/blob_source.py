"""Fetch blobs that a node requests and the region does not have.

The sources are, in order: the federation's blob store, the blob roots of peer regions (read-only),
and checkpoints relayed by the federation. Concurrent requests for one digest share one fetch. An
interrupted fetch resumes, and a blob is verified against its digest before it can be read.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence

import grpc.aio

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.task_service_pb2 import ReadTaskCheckpointRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.blobs.root import BlobFile, BlobRoot
from intertie.blobs.store import BlobStore, Upload
from intertie.errors import IntertieError, Reason, error
from intertie.model.states import RunState
from intertie.ports import Clock, StoreUnavailableError
from intertie.runtime.background import cancel_and_wait
from intertie.telemetry.logs import logger
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import error_from_rpc
from regional.domain.runs.run import RegionRun

FETCH_TIMEOUT_S = 3_600.0
"""Timeout for fetching one blob."""
PEER_CHUNK = 256 << 10
_UNOBTAINABLE = {Reason.NOT_FOUND, Reason.REGION_UNREACHABLE, Reason.RESIDENCY_VIOLATION}

_log = logger(__name__)

Stubs = Callable[[], Sequence[BlobServiceStub]]
"""Returns the BlobService stubs of the replicas, in the order to try them."""


class CheckpointRelay:
    """Fetches checkpoint blobs from other regions through the federation.

    Args:
        blobs: the region's own blob root.
        stub: the federation's TaskService.
        runs: the region's live runs. A node asks only by digest, so each resuming task is tried.
    """

    def __init__(
        self,
        blobs: BlobStore,
        stub: Callable[[], TaskServiceStub],
        runs: Callable[[], Iterable[object]],
    ) -> None:
        self._blobs = blobs
        self._stub = stub
        self._runs = runs

    async def fetch(self, sha256: str) -> bool:
        """Return whether the blob was fetched. Raises IntertieError if a retry may help."""
        runs = [run for run in self._runs() if isinstance(run, RegionRun) and not run.native]
        for task in {r.task for r in runs if r.state is RunState.STAGING and r.checkpoint}:
            try:
                await self._copy(task, sha256)
            except grpc.aio.AioRpcError as failure:
                last_error = error_from_rpc(failure)
                if last_error.reason not in _UNOBTAINABLE:
                    raise last_error from None
                _log.info("checkpoint blob not relayed", task=task, error=last_error.message)
            else:
                return True
        return False

    async def _copy(self, task: str, sha256: str) -> None:
        read = self._stub().ReadTaskCheckpoint
        # The position of the last byte gives the size.
        request, size = ReadTaskCheckpointRequest(name=task, sha256=sha256, offset=-1), 0
        async for chunk in read(request, timeout=FETCH_TIMEOUT_S):
            size = chunk.offset + len(chunk.data)
        upload = await self._blobs.begin(sha256, size, owner="relay")
        request.offset = upload.offset
        async for chunk in read(request, timeout=FETCH_TIMEOUT_S):
            await upload.append(chunk.offset, chunk.data)
        await upload.finish()


class BlobSource:
    """Provides the fallback of the region's BlobService for missing blobs.

    Args:
        blobs: The region's own blob store.
        stubs: The federation's BlobService.
        clock: Times transfers, and is sent to the federation for the clock skew check.
        peers: URLs of readable blob roots, by region.
        on_transfer: Receives the bytes and nanoseconds of each transfer from the federation.
        relay: The last resort, for checkpoints in regions that are not peers.
    """

    def __init__(
        self,
        blobs: BlobStore,
        stubs: Stubs,
        clock: Clock,
        peers: Mapping[str, str] | None = None,
        on_transfer: Callable[[int, int], None] | None = None,
        relay: CheckpointRelay | None = None,
    ) -> None:
        self._blobs = blobs
        self._stubs = stubs
        self._clock = clock
        self._peers = dict(peers or {})
        self._on_transfer = on_transfer
        self._relay = relay
        self._fetching: dict[str, asyncio.Task[None]] = {}

    async def fetch(self, sha256: str) -> None:
        """Copy a blob into the region's store.

        Raises:
            IntertieError: NOT_FOUND, UNREACHABLE, or the error that the federation returned.
        """
        task = self._fetching.get(sha256)
        if task is None:
            task = asyncio.create_task(self._fetch(sha256), name=f"fetch {sha256[:12]}")
            self._fetching[sha256] = task
            task.add_done_callback(lambda _: self._fetching.pop(sha256, None))
        # Cancelling one waiter must not cancel the fetch for the others.
        await asyncio.shield(task)

    async def close(self) -> None:
        """Cancel all fetches. They resume when the blobs are requested again."""
        await cancel_and_wait(*self._fetching.values())

    async def _fetch(self, sha256: str) -> None:
        last_error = error(
            Reason.NOT_FOUND,
            f"The region has no blob {sha256} and is not part of a federation.",
            remedy="Upload it first.",
            metadata={"sha256": sha256},
        )
        for stub in self._stubs():
            try:
                await self._copy(stub, sha256)
            except grpc.aio.AioRpcError as failure:
                last_error = error_from_rpc(failure)
            except IntertieError as exc:
                last_error = exc
            else:
                return
        for peer, url in self._peers.items():
            if await self._copy_from_peer(peer, url, sha256):
                return
        if self._relay is None or not await self._relay.fetch(sha256):
            raise last_error

    async def _copy(self, stub: BlobServiceStub, sha256: str) -> None:
        stats = await stub.StatBlobs(pb.StatBlobsRequest(sha256=[sha256]))
        (stat,) = stats.blobs
        if not stat.exists:
            raise _missing(sha256)
        upload = await self._blobs.begin(sha256, stat.size_bytes, owner="federation")
        if upload.offset < upload.size:
            start_offset, start_ns = upload.offset, self._clock.now().boot_ns
            call = stub.ReadBlob(
                pb.ReadBlobRequest(sha256=sha256, offset=upload.offset),
                timeout=FETCH_TIMEOUT_S,
                metadata=clock_metadata(self._clock),
            )
            async for chunk in call:
                await upload.append(chunk.offset, chunk.data)
            if self._on_transfer is not None:
                self._on_transfer(
                    upload.offset - start_offset, self._clock.now().boot_ns - start_ns
                )
        await upload.finish()

    async def _copy_from_peer(self, peer: str, url: str, sha256: str) -> bool:
        """Copy a blob from a peer's blob root, and return whether it was there.

        Raises:
            StoreUnavailableError: The blob root cannot be read.
        """
        try:
            root = await asyncio.to_thread(BlobRoot, url, create=False)
            size = await asyncio.to_thread(root.size, sha256)
            if size is None:
                return False
            upload = await self._blobs.begin(sha256, size, owner=f"peer/{peer}")
            file = await asyncio.to_thread(root.open, sha256)
            try:
                await _append_all(upload, file)
            finally:
                await asyncio.to_thread(file.close)
        except OSError as exc:
            raise StoreUnavailableError(f"blob root of {peer}: {exc}") from exc
        await upload.finish()
        _log.info("copied blob from peer", peer=peer, sha256=sha256, size=size)
        return True


async def _append_all(upload: Upload, file: BlobFile) -> None:
    await asyncio.to_thread(file.seek, upload.offset)
    while upload.offset < upload.size:
        data = await asyncio.to_thread(file.read, PEER_CHUNK)
        if not data:
            raise OSError(f"blob {upload.sha256} ends at {upload.offset} of {upload.size}")
        await upload.append(upload.offset, data)


def _missing(sha256: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"Neither the region nor the federation has the blob {sha256}.",
        remedy="Upload it again.",
        metadata={"sha256": sha256},
    )
