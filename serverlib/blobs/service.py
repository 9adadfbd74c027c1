"""The gRPC BlobService, served by the federation and by each region.

Each identity has its own unfinished uploads, which count against its project. A blob that the
caller may not access is reported as missing. Access to the methods themselves is defined in
`serverlib.rpc.methods`.
"""

import errno
import hashlib
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Mapping,
    Sequence,
)
from contextlib import aclosing

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1 import blob_service_pb2_grpc as pb_grpc
from intertie.base.background import wait_all
from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import Reason, error, invalid
from intertie.model.spec import Residency, RunSpec, TaskSpec
from intertie.model.validate import validate
from intertie.wire.secrets import RESIDENCY
from serverlib.blobs.batches import MAX_BATCH_CHUNKS, MAX_SMALL_TREE_BLOBS, MAX_SMALL_TREE_BYTES
from serverlib.blobs.direct import DirectTransfers, is_direct_size
from serverlib.blobs.root import blob_not_found
from serverlib.blobs.store import BlobStore, Upload, check_digests
from serverlib.blobs.uploads import offset_mismatch
from serverlib.rpc.call import Context, caller

MAX_STATS = 1_000


class BlobCaller:
    """What one call may do with the blobs of one project. Subclasses restrict it.

    Attributes:
        store: The project's blobs.
        owner: Calls with the same owner resume each other's uploads.
        direct: Lets the caller bypass this service for the bytes of a blob.
        remaining_bytes: What the caller has yet to send for its tree, or 0 if it did not say.
    """

    def __init__(self, store: BlobStore, direct: DirectTransfers | None = None) -> None:
        self.store = store
        self.owner = str(caller())
        self.direct = direct
        self.remaining_bytes = 0

    async def visible(self, digests: Sequence[str]) -> Container[str]:
        """Return the digests that the caller may read, and need not upload if they exist."""
        return digests

    async def retain(self, digests: Sequence[str]) -> Container[str]:
        """Like `visible`, for a caller that will depend on those of the blobs that exist."""
        return await self.visible(digests)

    async def reserve(self, size: int, *, replace: bool) -> None:
        """Reserve space for a tree, or raise an error."""

    async def admit(self, sha256: str, size: int, offset: int) -> None:
        """Raise an error unless the rest of a blob may be written."""

    async def record(self, sha256: str, size: int) -> None:
        """Give a reference to a blob whose content the caller has sent."""

    async def store_small_trees(
        self, _contents: Mapping[str, bytes], _result_manifests: Sequence[str], /
    ) -> bool:
        """Store blobs, given by digest, in one commit. Return False if they need a reservation."""
        return False

    async def has_just_arrived(self, _sha256: str, /) -> bool:
        """Wait until the import of the caller's snapshot has a blob. False if none is running."""
        return False

    async def check_restore(self, manifest: str) -> None:
        """Raise an error unless the caller may restore a snapshot."""

    def fetch(self, sha256: str) -> AsyncGenerator[int]:
        """Try to fetch a missing blob from elsewhere, and yield the bytes received so far."""
        raise blob_not_found(sha256)


class BlobServicer(pb_grpc.BlobServiceServicer):
    """Implements BlobService.

    Args:
        authorize: Returns the caller of a request, or raises an error.
        check_residency: Raises an error unless this server may store an upload with a residency.
            Without it, an upload must not name one.
    """

    def __init__(
        self,
        authorize: Callable[[pb.BlobScope], Awaitable[BlobCaller]],
        check_residency: Callable[[Residency], Awaitable[None]] | None = None,
    ) -> None:
        self._authorize = authorize
        self._check_residency = check_residency

    async def ReserveSpace(
        self, request: pb.ReserveSpaceRequest, context: Context
    ) -> pb.ReserveSpaceResponse:
        """Reserve space for the next tree of a run."""
        if request.size_bytes < 0:
            raise invalid("size_bytes", "is negative")
        access = await self._authorize(request.scope)
        size = request.size_bytes + max(0, request.scope.headroom_bytes)
        await access.reserve(size, replace=request.replace)
        return pb.ReserveSpaceResponse()

    async def UploadSmallTrees(
        self, request: pb.UploadSmallTreesRequest, context: Context
    ) -> pb.UploadSmallTreesResponse:
        """Receive all blobs of a run's small trees."""
        blobs = list(request.blobs)
        if len(blobs) > MAX_SMALL_TREE_BLOBS or sum(map(len, blobs)) > MAX_SMALL_TREE_BYTES:
            limit = f"{MAX_SMALL_TREE_BLOBS} blobs or {MAX_SMALL_TREE_BYTES} bytes"
            raise invalid("blobs", f"has more than {limit}", remedy="Use UploadBlob.")
        access = await self._authorize(request.scope)
        contents = {hashlib.sha256(data).hexdigest(): data for data in blobs}
        is_stored = await access.store_small_trees(contents, request.result_manifests)
        return pb.UploadSmallTreesResponse(is_stored=is_stored)

    async def UploadBlob(
        self, request_iterator: AsyncIterator[pb.UploadBlobRequest], context: Context
    ) -> pb.UploadBlobResponse:
        """Receive one blob. If the stream breaks, the data is kept so the upload can resume."""
        try:
            return await self._receive(request_iterator)
        except StoreUnavailableError as exc:
            if getattr(exc.__cause__, "errno", None) not in (errno.ENOSPC, errno.EDQUOT):
                raise
            raise error(
                Reason.STORE_UNAVAILABLE,
                "The disk of the server's blob store is full.",
                remedy="Its operator must free space. The upload then resumes.",
            ) from exc

    async def _receive(
        self, requests: AsyncIterator[pb.UploadBlobRequest]
    ) -> pb.UploadBlobResponse:
        upload: Upload | None = None
        async for chunk in requests:
            if upload is None:
                access = await self._authorize(chunk.scope)
                await self._admit_residency(chunk)
                access.remaining_bytes = chunk.scope.remaining_bytes
                if chunk.HasField("direct"):
                    return await self._upload_directly(access, chunk)
                upload = await self._begin(access, chunk)
                if upload.offset == upload.size and chunk.offset < upload.size:
                    break  # all data is already stored
            elif chunk.HasField("residency"):
                await self._admit_residency(chunk)
            if data := chunk.data:  # Each access copies it.
                if chunk.offset:  # Other uploads grow meanwhile.
                    await access.admit(upload.sha256, upload.size, upload.offset)
                await upload.append(chunk.offset, data)
                access.remaining_bytes -= len(data)
        if upload is None:
            raise invalid("sha256", "the stream is empty; its first chunk must identify the blob")
        sha256, size = upload.sha256, upload.size
        await upload.finish(access.record)
        return pb.UploadBlobResponse(sha256=sha256, size_bytes=size)

    async def _admit_residency(self, chunk: pb.UploadBlobRequest) -> None:
        if self._check_residency is None:
            if chunk.HasField("residency"):
                remedy = "Upload to the federation, or to a region's gateway."
                raise invalid("residency", "is not checked on this port", remedy=remedy)
            return
        if not chunk.HasField("residency"):
            remedy = (
                "Set it to the result of CheckResidency. An empty one means anywhere. "
                "If you use the Python client, upgrade it."
            )
            raise invalid("residency", "is required in the first chunk", remedy=remedy)
        residency = RESIDENCY.from_pb(chunk.residency)
        validate(TaskSpec(run=RunSpec(command=("-",)), residency=residency))
        await self._check_residency(residency)

    async def store_small(self, contents: Sequence[bytes], context: Context) -> None:
        """Store the caller's blobs as UploadBlob would, unless it has uploaded them before."""
        by_digest = {hashlib.sha256(data).hexdigest(): data for data in contents}

        async def chunks(sha256: str) -> AsyncIterator[pb.UploadBlobRequest]:
            data = by_digest[sha256]
            request = pb.UploadBlobRequest(sha256=sha256, size_bytes=len(data), data=data)
            request.residency.SetInParent()  # The caller has checked that of their task.
            yield request

        for stat in (await self.StatBlobs(pb.StatBlobsRequest(sha256=by_digest), context)).blobs:
            if not stat.exists:
                await self.UploadBlob(chunks(stat.sha256), context)

    async def _upload_directly(
        self, access: BlobCaller, request: pb.UploadBlobRequest
    ) -> pb.UploadBlobResponse:
        sha256, size = request.sha256, request.size_bytes
        direct = access.direct
        digests = checked_batch(sha256, request.direct.batch)
        if request.direct.commit:
            return await _commit(access, digests, size)
        stat, *others = await access.store.stat(digests, owner=access.owner)
        if stat.exists:  # A caller that cannot see the blob must prove that it has the content.
            visible = await access.retain([sha256])
            (stat,) = await access.store.stat([sha256], owner=access.owner, visible=visible)
        response = pb.UploadBlobResponse(sha256=sha256, size_bytes=stat.size, exists=stat.exists)
        if not direct or stat.exists or stat.size or not is_direct_size(size):
            return response
        # A missing answer would show that a hidden blob exists.
        visible = await access.visible(digests[1:])
        new = [s.sha256 for s in others if not (s.sha256 in visible and (s.exists or s.size))]
        await access.admit(sha256, size * (1 + len(new)), 0)
        accepted = request.direct.accepted
        for each in (sha256, *new):
            url = await direct.upload_url(access.owner, str(caller()), each, size, accepted)
            if url is None:
                break
            if each == sha256:
                response.url.CopyFrom(url)
            else:
                response.batch.add(sha256=each, size_bytes=size, url=url)
        return response

    async def _begin(self, access: BlobCaller, first: pb.UploadBlobRequest) -> Upload:
        sha256 = first.sha256
        size = first.size_bytes
        store = access.store
        is_visible = await _is_visible(access, sha256)
        (stat,) = await store.stat([sha256], owner=access.owner, visible=None if is_visible else ())
        if not stat.exists and size <= store.limits.max_blob_bytes:
            await access.admit(sha256, size, min(stat.size, size))
        return await store.begin(sha256, size, owner=access.owner, prove=not is_visible)

    async def StatBlobs(
        self, request: pb.StatBlobsRequest, context: Context
    ) -> pb.StatBlobsResponse:
        """Report which blobs exist, and the progress of the caller's unfinished uploads."""
        if len(request.sha256) > MAX_STATS:
            raise error(
                Reason.TOO_LARGE,
                f"sha256: {len(request.sha256)} digests; the limit is {MAX_STATS}.",
                remedy="Request fewer digests per call.",
            )
        digests = list(request.sha256)
        check_digests(digests)
        access = await self._authorize(request.scope)
        visible = await access.retain(digests)
        stats = await access.store.stat(digests, owner=access.owner, visible=visible)
        return pb.StatBlobsResponse(
            blobs=[pb.BlobStat(sha256=s.sha256, exists=s.exists, size_bytes=s.size) for s in stats],
        )

    async def ReadBlob(
        self, request: pb.ReadBlobRequest, context: Context
    ) -> AsyncIterator[pb.ReadBlobResponse]:
        """Stream a blob, starting at an offset."""
        access, sha256 = await self._authorize(request.scope), request.sha256
        if not (request.may_be_arriving and await access.has_just_arrived(sha256)):
            if request.restoring_task:
                await access.check_restore(sha256)
            if not await _is_visible(access, sha256):
                raise blob_not_found(sha256)
        size = await _checked_size(access.store, sha256, verify=request.verify)
        if size is None:
            async with aclosing(access.fetch(sha256)) as counts:
                async for count in counts:
                    yield pb.ReadBlobResponse(offset=request.offset, fetched_bytes=count)
            size = await _checked_size(access.store, sha256, verify=False)
        if size is None:
            raise blob_not_found(sha256)
        if (direct := access.direct) is not None and request.offset < size:
            url = await direct.read_url(access.store, str(caller()), sha256, size, request.accepted)
            if url is not None:
                batch = await _sign_batch(access, direct, request) if request.batch else []
                yield pb.ReadBlobResponse(url=url, size_bytes=size, batch=batch)
                return
        offset = request.offset
        async for data in access.store.read(sha256, offset, request.limit):
            yield pb.ReadBlobResponse(data=data, offset=offset)
            offset += len(data)


def checked_batch(sha256: str, batch: Sequence[str]) -> list[str]:
    """Return the distinct digests of a request, `sha256` first. Raises INVALID_FIELD."""
    if len(batch) > MAX_BATCH_CHUNKS:
        raise invalid("batch", f"has {len(batch)} digests; send at most {MAX_BATCH_CHUNKS}")
    digests = list(dict.fromkeys([sha256, *batch]))
    check_digests(digests)
    return digests


async def _commit(access: BlobCaller, digests: Sequence[str], size: int) -> pb.UploadBlobResponse:
    committed = set[str]()

    async def commit(sha256: str) -> None:
        direct = access.direct
        if direct and await direct.commit(access.store, access.owner, sha256, size, access.record):
            committed.add(sha256)

    await wait_all(*map(commit, digests))
    first, *others = digests
    if first not in committed:
        raise offset_mismatch(size, 0, "Send the blob in a stream.")
    batch = [pb.BatchedBlob(sha256=each, size_bytes=size) for each in others if each in committed]
    return pb.UploadBlobResponse(sha256=first, size_bytes=size, batch=batch)


async def _sign_batch(
    access: BlobCaller, direct: DirectTransfers, request: pb.ReadBlobRequest
) -> list[pb.BatchedBlob]:
    _, *digests = checked_batch(request.sha256, request.batch)
    visible = await access.visible(digests)
    peer = str(caller())
    signed = []
    for stat in await access.store.stat([each for each in digests if each in visible]):
        if not stat.exists:
            continue
        url = await direct.read_url(access.store, peer, stat.sha256, stat.size, request.accepted)
        if url is not None:
            signed.append(pb.BatchedBlob(sha256=stat.sha256, size_bytes=stat.size, url=url))
    return signed


async def _is_visible(access: BlobCaller, sha256: str) -> bool:
    check_digests([sha256])
    return sha256 in await access.visible([sha256])


async def _checked_size(store: BlobStore, sha256: str, *, verify: bool) -> int | None:
    """Return the size of a blob, or None if it is missing."""
    (stat,) = await store.stat([sha256])
    if not stat.exists:
        return None
    if verify:
        await store.check_for_reader(stat)
    return stat.size
