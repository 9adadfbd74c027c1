"""Fetch blobs that a node requests and the region does not have.

A node asks only by digest, so the source follows from the runs that are being staged: the region
that stores a run's payload, or else the federation. The federation is not asked for
the blobs of a payload, because their digests are confidential.

Concurrent requests for one digest share one fetch.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from functools import partial

import grpc.aio

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.model.inputs import uploaded_digests
from intertie.model.states import RunState
from intertie.transport.client import clock_metadata
from intertie.transport.gateways import Metadata
from intertie.transport.rpc_errors import error_from_rpc
from regional.adapters.fetcher import RemoteBlob, fetch_blob
from regional.adapters.peers import Peers
from regional.domain.runs.run import RegionRun
from serverlib.blobs.progress import SharedProgress
from serverlib.blobs.store import BlobStore

IDLE_TIMEOUT_S = 60.0
"""A fetch that receives nothing for this long fails. The next request resumes it."""
MAX_SOURCES = 4
"""How many sources are tried. The members of an array all name the same ones."""

Stubs = Callable[[], Sequence[BlobServiceStub]]
"""Returns the BlobService stubs of the replicas, in the order to try them."""


class BlobSource:
    """Provides the fallback of the region's BlobService for missing blobs.

    Args:
        blobs: The region's own blob store.
        stubs: The federation's BlobService.
        clock: Times transfers, and is sent to the federation for the clock skew check.
        peers: Fetches from other regions.
        runs: Returns the region's open runs.
        is_payload: Returns whether a blob belongs to a payload.
        on_transfer: Receives the bytes and nanoseconds of each transfer from the federation.
    """

    def __init__(
        self,
        blobs: BlobStore,
        stubs: Stubs,
        clock: Clock,
        peers: Peers,
        runs: Callable[[], Iterable[object]],
        is_payload: Callable[[str], bool],
        on_transfer: Callable[[int, int], None] | None = None,
    ) -> None:
        self._blobs = blobs
        self._stubs = stubs
        self._clock = clock
        self._peers = peers
        self._on_transfer = on_transfer
        self._runs = runs
        self._is_payload = is_payload
        self._needs: dict[str, set[str]] = {}
        """The digests of the uploaded files of each staging run."""
        self._fetching: dict[str, asyncio.Task[None]] = {}
        self._progress = SharedProgress()

    async def fetch(self, sha256: str, on_offset: Callable[[int], None]) -> None:
        """Copy a blob into the region's store, and report each new offset.

        Raises:
            IntertieError: NOT_FOUND, UNREACHABLE, or the error that the federation returned.
        """
        task = self._fetching.get(sha256)
        if task is None:
            task = asyncio.create_task(self._fetch(sha256), name=f"fetch {sha256[:12]}")
            self._fetching[sha256] = task
            task.add_done_callback(lambda _: self._fetching.pop(sha256, None))
        # Cancelling one waiter must not cancel the fetch for the others.
        async with self._progress.watching(sha256, on_offset):
            await asyncio.shield(task)

    async def close(self) -> None:
        """Cancel all fetches. They resume when the blobs are requested again."""
        await cancel_and_wait(*self._fetching.values())

    async def _fetch(self, sha256: str) -> None:
        errors = []
        for copy in await self._sources(sha256):
            try:
                return await copy()
            except grpc.aio.AioRpcError as failure:
                errors.append(error_from_rpc(failure))
            except IntertieError as exc:
                errors.append(exc)
        # The node retries while any source is only unavailable.
        errors.sort(key=lambda exc: exc.entry.code != "UNAVAILABLE")
        raise errors[0] if errors else _missing(sha256)

    async def _sources(self, sha256: str) -> list[Callable[[], Awaitable[None]]]:
        runs = [r for r in self._runs() if isinstance(r, RegionRun) and r.state is RunState.STAGING]
        sources: list[Callable[[], Awaitable[None]]] = []
        old = self._needs
        needs = dict[str, set[str]]()
        is_public = False
        for run in runs:
            ref = run.spec.payload
            needs[run.task] = old.get(run.task) or uploaded_digests(run.spec)
            if sha256 in needs[run.task]:
                is_public |= ref is None
                regions = ref.regions if ref is not None else ()
                sources += [partial(self._copy_payload_file, r, run, sha256) for r in regions]
        self._needs = needs
        if is_public or not (sources or self._is_payload(sha256)):
            return [partial(self._copy_from_federation, s, sha256) for s in self._stubs()] + sources
        return sources[:MAX_SOURCES]

    async def _copy_payload_file(self, region: str, run: RegionRun, sha256: str) -> None:
        stub, metadata = await self._peers.payload_files(region, run.task)
        await self._copy(stub, metadata, sha256)

    async def _copy_from_federation(self, stub: BlobServiceStub, sha256: str) -> None:
        await self._copy(stub, clock_metadata(self._clock), sha256, self._on_transfer)

    async def _copy(
        self,
        stub: BlobServiceStub,
        metadata: Metadata,
        sha256: str,
        on_transfer: Callable[[int, int], None] | None = None,
    ) -> None:
        stats = await stub.StatBlobs(pb.StatBlobsRequest(sha256=[sha256]), metadata=metadata)
        stat = next(iter(stats.blobs), None)
        if stat is None or not stat.exists:
            raise _missing(sha256)
        source = RemoteBlob(partial(_read, stub, metadata, sha256), owner="federation")
        on_offset = partial(self._progress.report, sha256)
        start_ns = self._clock.now().boot_ns
        received = await fetch_blob(self._blobs, source, sha256, stat.size_bytes, on_offset)
        if received and on_transfer is not None:
            on_transfer(received, self._clock.now().boot_ns - start_ns)


async def _read(
    stub: BlobServiceStub, metadata: Metadata, sha256: str, offset: int
) -> AsyncGenerator[pb.ReadBlobResponse, None]:
    call = stub.ReadBlob(pb.ReadBlobRequest(sha256=sha256, offset=offset), metadata=metadata)
    responses = aiter(call)
    try:
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                response = await anext(responses, None)
            if response is None:
                return
            yield response
    except TimeoutError:
        message = f"The source of the blob {sha256} has stopped sending."
        raise error(Reason.UNREACHABLE, message) from None
    finally:
        call.cancel()


def _missing(sha256: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"The region does not have the blob {sha256} and cannot fetch it.",
        remedy="Upload it again.",
        metadata={"sha256": sha256},
    )
