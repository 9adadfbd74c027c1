"""Fetch the uploaded files of a run when its node asks for one that the region does not have.

The source is a region that stores the run's payload, or else the federation. The federation is not
asked for the blobs of a payload, because their digests are confidential.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    Callable,
    Sequence,
)
from contextlib import aclosing
from functools import partial

import grpc.aio

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.inputs import uploaded_digests, uploaded_trees
from intertie.model.partners import federation_of
from intertie.model.spec import TaskSpec
from intertie.transport.client import clock_metadata
from intertie.transport.gateways import Metadata
from intertie.transport.rpc_errors import error_from_rpc
from regional.domain.runs.run import RegionRank
from regional.storage.peers import PeersOf
from regional.storage.pull import Puller, PullSource
from serverlib.blobs.progress import progress_of
from serverlib.blobs.references import Reference, StorageClass

IDLE_TIMEOUT_S = 60.0
"""A fetch that receives nothing for this long fails. The next request resumes it."""
FETCHED = "fetched"
"""The owner of the references. Each has the digest of its file or tree as its name."""

Stubs = Callable[[str], Sequence[BlobServiceStub]]
"""Returns the BlobService stubs of a project's federation, in the order to try them."""


class BlobSource:
    """Pulls uploaded files and trees into the region.

    Args:
        puller: Writes to the region's store.
        stubs: The federation's BlobService.
        peers: Fetches from other regions.
        keep_ms: How long what was fetched stays, unless its space is needed.
        on_transfer: Receives the bytes and nanoseconds of each transfer from the own federation.
    """

    def __init__(
        self,
        puller: Puller,
        stubs: Stubs,
        peers: PeersOf,
        keep_ms: int,
        on_transfer: Callable[[int, int], None],
    ) -> None:
        self._puller = puller
        self._references = puller.references
        self._stubs = stubs
        self._peers = peers
        self._keep_ms = keep_ms
        self._on_transfer = on_transfer

    async def fetch(self, run: RegionRank, sha256: str) -> AsyncGenerator[int]:
        """Pull the upload of a run that has a blob, and yield the bytes received so far.

        Raises:
            IntertieError: NOT_FOUND, UNREACHABLE, STORE_UNAVAILABLE, or the error of the source.
        """
        blobs, trees = self._references.blobs.of(run.project), uploaded_trees(run.spec)
        for name in [sha256] if sha256 in uploaded_digests(run.spec) else sorted(trees):
            if name != sha256 and (listed := await blobs.tree(name)) and sha256 not in listed:
                continue
            reference = self._references.new(
                run.project, FETCHED, name, StorageClass.CACHE, self._keep_ms
            )
            progress = self._puller.progress(reference)
            done = partial(getattr, progress, "done_bytes")
            async with aclosing(progress_of(self._fetch(run, reference), done)) as counts:
                async for count in counts:
                    yield count

    async def _fetch(self, run: RegionRank, reference: Reference) -> None:
        if run.spec.payload is None:
            attempts = [partial(self._from_federation, stub) for stub in self._stubs(run.project)]
        else:
            regions = await self._peers(run.project).payload_regions(run.task)
            attempts = [partial(self._from_region, region) for region in regions]
        errors = []
        for attempt in attempts:
            try:
                return await attempt(run, reference)
            except IntertieError as exc:
                if exc.reason is Reason.QUOTA_EXCEEDED:  # The node waits, and says why.
                    raise error(Reason.STORE_UNAVAILABLE, exc.message) from None
                errors.append(exc)
        # The node retries while any source is only unavailable.
        errors.sort(key=lambda exc: exc.entry.code != "UNAVAILABLE")
        raise errors[0] if errors else _missing(reference.name)

    async def _from_region(self, region: str, run: RegionRank, reference: Reference) -> None:
        stub, metadata = await self._peers(run.project).payload_files(region, run.task)
        await self.pull(reference, run.task, run.spec, stub, metadata)

    async def _from_federation(
        self, stub: BlobServiceStub, run: RegionRank, reference: Reference
    ) -> None:
        clock, progress = self._references.clock, self._puller.progress(reference)
        start_ns = clock.now().boot_ns
        await self.pull(reference, run.task, run.spec, stub, clock_metadata(clock))
        received = progress.done_bytes - progress.skipped_bytes
        if received and not federation_of(run.project):
            self._on_transfer(received, clock.now().boot_ns - start_ns)

    async def pull(
        self,
        reference: Reference,
        task: str,
        spec: TaskSpec,
        stub: BlobServiceStub,
        metadata: Metadata,
    ) -> None:
        """Pull the file or tree of `spec` that `reference.name` names. Raises as `Puller.pull`."""
        name, scope = reference.name, pb.BlobScope(task=task)
        sizes = {}
        try:
            if name in uploaded_trees(spec):
                scope.tree = name
                reference = changed(reference, trees=((name,),))
            else:
                request = pb.StatBlobsRequest(sha256=[name], scope=scope)
                stats = (await stub.StatBlobs(request, metadata=metadata)).blobs
                if not (stats and stats[0].exists):
                    raise _missing(name)
                sizes[name] = stats[0].size_bytes
            read = partial(_read, stub, metadata, scope)
            source = PullSource(read=read, read_checked=partial(read, verify=True), blobs=sizes)
            await self._puller.pull(reference, source)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure


async def _read(
    stub: BlobServiceStub,
    metadata: Metadata,
    scope: pb.BlobScope,
    sha256: str,
    offset: int,
    verify: bool = False,
) -> AsyncGenerator[bytes]:
    call = stub.ReadBlob(
        pb.ReadBlobRequest(sha256=sha256, offset=offset, scope=scope, verify=verify),
        metadata=metadata,
    )
    responses = aiter(call)
    try:
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                response = await anext(responses, None)
            if response is None:
                return
            yield response.data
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
