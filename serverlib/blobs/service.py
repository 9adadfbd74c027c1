"""The gRPC BlobService, served by the federation and by each region.

Each identity has its own unfinished uploads, which count against its project. A blob that the
caller may not access is reported as missing. Access to the methods themselves is defined in
`serverlib.rpc.methods`.
"""

import errno
import hashlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Sequence
from contextlib import aclosing
from functools import partial
from typing import Protocol

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1 import blob_service_pb2_grpc as pb_grpc
from intertie.base.background import in_order
from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.base.logs import logger
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from serverlib.blobs.direct import MAX_UPLOAD_BYTES, DirectTransfers
from serverlib.blobs.progress import progress_of
from serverlib.blobs.root import blob_not_found
from serverlib.blobs.store import MAX_LOOKUPS, BlobStore, Upload, check_digests
from serverlib.blobs.uploads import offset_mismatch
from serverlib.rpc.call import Context, caller

MAX_STATS = 1_000
SETTLE_MS = 600_000
"""How long a blob that was used may wait for a run to reference it."""
MAX_SETTLE_MS = 7_200_000
"""How long uses are remembered. The upload of a large snapshot can take this long."""
MAX_RECENT_USES = 150_000
"""More than the chunks of 1 TiB."""
TOUCH_AFTER_MS = 3_600_000
"""A request resets a blob's age only if the blob is older than this."""

FetchMissing = Callable[[str, Callable[[int], None]], Awaitable[None]]
"""Fetches a missing blob into the store, or raises an error. It calls back with each new offset."""

_log = logger(__name__)


class BlobAccess(Protocol):
    """Access control for individual blobs."""

    async def visible(self, identity: Identity, digests: Sequence[str]) -> Container[str]:
        """Return the digests that the caller may access, and extend their retention."""
        ...

    async def record_upload(self, identity: Identity, sha256: str, size: int) -> None:
        """Durably record that the caller uploaded the blob's full content."""
        ...


class SharedBlobs:
    """Gives all callers access to all blobs. Used in a region, whose nodes have one owner.

    A request resets the blob's age, because the caller may now depend on it.
    """

    def __init__(self, store: BlobStore, clock: Clock) -> None:
        self.store = store
        self._clock = clock
        self._used_ms: OrderedDict[str, int] = OrderedDict()

    async def visible(self, identity: Identity, digests: Sequence[str]) -> Container[str]:
        """Return all digests, and reset the age of their blobs."""
        del identity
        before_ms = self._clock.now().utc_ms - TOUCH_AFTER_MS
        for sha256 in digests:
            self._record_use(sha256)
        touches = (self.store.touch(sha256, before_ms) for sha256 in digests)
        async with aclosing(in_order(touches, MAX_LOOKUPS)) as results:
            async for _ in results:
                pass
        return digests

    async def record_upload(self, identity: Identity, sha256: str, size: int) -> None:
        """Note the use. Access does not depend on uploads."""
        self._record_use(sha256)

    async def delete_unless_used(
        self, sha256: str, since_ms: int, settle_ms: int = SETTLE_MS
    ) -> bool:
        """Delete an unreferenced blob and return True, unless a caller has just used it.

        A run that is uploading the same content references it only when the upload is complete.
        Uses before `since_ms` (UTC), or more than `settle_ms` ago, are ignored.
        """
        async with self.store.lock(sha256):
            used_ms = self._used_ms.get(sha256, 0)
            if used_ms > max(since_ms, self._clock.now().utc_ms - settle_ms):
                return False
            await self.store.delete(sha256)
        return True

    def _record_use(self, sha256: str) -> None:
        uses = self._used_ms
        now_ms = uses[sha256] = self._clock.now().utc_ms
        uses.move_to_end(sha256)
        while len(uses) > MAX_RECENT_USES or next(iter(uses.values())) < now_ms - MAX_SETTLE_MS:
            uses.popitem(last=False)


class BlobServicer(pb_grpc.BlobServiceServicer):
    """Implements BlobService.

    Args:
        store: The blob store.
        access: Decides which blobs a caller may access.
        fetch_missing: Called when ReadBlob does not find a blob. A region uses it to fetch the blob
            from the federation.
        check_upload: Takes the caller, the size of a new blob, and the bytes of its project's other
            unfinished and failed uploads. It raises an error to refuse the blob.
        check_restore: Takes the caller's name, and the task and digest of a ReadBlob that restores
            a checkpoint. It raises an error to refuse the read.
        direct: Lets nodes bypass this service for the bytes of a blob.
    """

    def __init__(
        self,
        store: BlobStore,
        access: BlobAccess,
        fetch_missing: FetchMissing | None = None,
        check_upload: Callable[[Identity, int, int], None] | None = None,
        check_restore: Callable[[str, str, str], Awaitable[None]] | None = None,
        direct: DirectTransfers | None = None,
    ) -> None:
        self._direct = direct
        self._check_restore = check_restore
        self._store = store
        self._access = access
        self._fetch_missing = fetch_missing
        self._check_upload = check_upload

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
                if chunk.HasField("direct"):
                    return await self._upload_directly(chunk)
                upload = await self._begin(chunk)
                if upload.offset == upload.size and chunk.offset < upload.size:
                    break  # all data is already stored
            if data := chunk.data:  # Each access copies it.
                self._check_quota(upload.sha256, upload.size)  # Other uploads grow meanwhile.
                await upload.append(chunk.offset, data)
        if upload is None:
            raise invalid("sha256", "the stream is empty; its first chunk must identify the blob")
        sha256, size = upload.sha256, upload.size
        await upload.finish(lambda: self._access.record_upload(caller(), sha256, size))
        return pb.UploadBlobResponse(sha256=sha256, size_bytes=size)

    async def store_small(self, contents: Sequence[bytes], context: Context) -> None:
        """Store the caller's blobs as UploadBlob would, unless it has uploaded them before."""
        by_digest = {hashlib.sha256(data).hexdigest(): data for data in contents}

        async def chunks(sha256: str) -> AsyncIterator[pb.UploadBlobRequest]:
            data = by_digest[sha256]
            yield pb.UploadBlobRequest(sha256=sha256, size_bytes=len(data), data=data)

        for stat in (await self.StatBlobs(pb.StatBlobsRequest(sha256=by_digest), context)).blobs:
            if not stat.exists:
                await self.UploadBlob(chunks(stat.sha256), context)

    async def _upload_directly(self, request: pb.UploadBlobRequest) -> pb.UploadBlobResponse:
        sha256, size = request.sha256, request.size_bytes
        # A caller that cannot see the blob must prove that it has the content.
        direct = self._direct if await self._is_visible(sha256) else None
        upload = (caller(), request.direct.project, sha256, size)
        if not request.direct.commit:
            url = await direct.upload_url(*upload) if direct else ""
            return pb.UploadBlobResponse(sha256=sha256, url=url)
        if direct is None:
            raise offset_mismatch(size, 0, "Send the blob in a stream.")
        await direct.commit(*upload)
        return pb.UploadBlobResponse(sha256=sha256, size_bytes=size)

    async def _begin(self, first: pb.UploadBlobRequest) -> Upload:
        is_visible = await self._is_visible(first.sha256)
        if not is_visible:
            self._check_quota(first.sha256, first.size_bytes)
        return await self._store.begin(
            first.sha256,
            first.size_bytes,
            owner=str(caller()),
            project=caller().project or "",
            prove=not is_visible,
        )

    def _check_quota(self, sha256: str, size: int) -> None:
        identity = caller()
        if self._check_upload is not None and identity.project is not None:
            pending = self._store.pending_bytes(
                sha256, owner=str(identity), project=identity.project
            )
            self._check_upload(identity, size, pending)

    async def _is_visible(self, sha256: str) -> bool:
        check_digests([sha256])
        return sha256 in await self._access.visible(caller(), [sha256])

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
        digests, identity = list(request.sha256), caller()
        check_digests(digests)
        visible = await self._access.visible(identity, digests)
        if self._direct is not None:
            digests_seen = [sha256 for sha256 in digests if sha256 in visible]
            visible = await self._direct.usable(identity, request.project, digests_seen)
        stats = await self._store.stat(
            digests, owner=str(identity), project=identity.project or "", visible=visible
        )
        return pb.StatBlobsResponse(
            blobs=[pb.BlobStat(sha256=s.sha256, exists=s.exists, size_bytes=s.size) for s in stats],
            accepts_direct=self._direct is not None,
        )

    async def ReadBlob(
        self, request: pb.ReadBlobRequest, context: Context
    ) -> AsyncIterator[pb.ReadBlobResponse]:
        """Stream a blob, starting at an offset."""
        if not await self._is_visible(request.sha256):
            raise blob_not_found(request.sha256)
        if request.restoring_task and self._check_restore is not None:
            await self._check_restore(caller().name, request.restoring_task, request.sha256)
        size = await self._checked_size(request.sha256, verify=request.verify)
        if size is None and self._fetch_missing is not None:
            fetch = partial(self._fetch_missing, request.sha256)
            async with aclosing(progress_of(fetch)) as counts:
                async for count in counts:
                    yield pb.ReadBlobResponse(offset=request.offset, fetched_bytes=count)
            size = await self._readable_size(request.sha256)
        if size is None:
            raise blob_not_found(request.sha256)
        direct = self._direct if request.accepts_url else None
        if direct is not None and (url := await direct.read_url(request.sha256, size)):
            yield pb.ReadBlobResponse(url=url, size_bytes=size)
            return
        offset = request.offset
        chunks = self._store.read(request.sha256, offset, request.limit)
        async for data in chunks:
            yield pb.ReadBlobResponse(data=data, offset=offset)
            offset += len(data)

    async def _checked_size(self, sha256: str, *, verify: bool) -> int | None:
        """Return the size of a blob that the caller may read, or None if it is missing."""
        size = await self._readable_size(sha256)
        may_verify = verify and size is not None and size <= MAX_UPLOAD_BYTES
        if may_verify and await self._store.delete_if_damaged(sha256):
            _log.error("deleted a damaged blob", sha256=sha256, reported_by=str(caller()))
            raise error(Reason.DIGEST_MISMATCH, f"The stored copy of blob {sha256} was damaged.")
        return size

    async def _readable_size(self, sha256: str) -> int | None:
        (stat,) = await self._store.stat([sha256])
        if stat.exists and (self._direct is None or await self._direct.may_read(caller(), sha256)):
            return stat.size
        return None
