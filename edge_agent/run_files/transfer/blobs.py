"""Download and upload the region's blobs, with resumption, digest checks and retries.

Calls retry without limit while the region is unreachable or overloaded. Cancel a call to stop
waiting. All other errors are raised. Where possible, the bytes bypass the region's scheduler.
"""

import asyncio
import hashlib
import os
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, aclosing, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import grpc.aio

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.progress import report_blocked, report_fetching, report_received
from edge_agent.run_files.transfer.direct import DirectStore
from edge_agent.run_files.transfer.workers import MAX_TRANSFERS, ProjectWorkers, current_workers
from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.base.background import in_order
from intertie.base.backoff import Backoff
from intertie.base.logs import logger
from intertie.errors import InfrastructureError, IntertieError, Reason, error, invalid
from intertie.model.chunks import CHUNK_BYTES
from intertie.transport.rpc_errors import error_from_rpc, preserve_status
from intertie.tree.sources import Bytes
from serverlib.blobs.batches import RequestBatches
from serverlib.blobs.http_client import MAX_WRITE_BYTES, BlobRequestError
from serverlib.store.durable import write_all

MESSAGE_BYTES = 1 << 20
SMALL_BYTES = 64 << 10
"""Blobs up to this size may be uploaded without first checking whether the region has them."""
MAX_STATS = 100
"""Digests per call. With S3, each costs the region several requests."""
IDLE_TIMEOUT_S = 30.0
_TRANSIENT = frozenset({Reason.RATE_LIMITED, Reason.INTERNAL})


Call = Any
"""A grpc.aio.StreamUnaryCall. Its type stubs lack `write`."""

current_scope: ContextVar[pb.BlobScope | None] = ContextVar("intertie_blob_scope", default=None)
"""The run that the current task transfers for."""

_log = logger(__name__)


def enter_run(key: RunKey) -> None:
    """Make the transfers of the current context belong to a run."""
    current_scope.set(pb.BlobScope(task=key.task, run=key.token.epoch.n))


def fail_if_full(headroom_bytes: int = 0) -> AbstractContextManager[None]:
    """Make uploads raise QUOTA_EXCEEDED instead of waiting, or leaving less than the headroom."""
    return _extended_scope(pb.BlobScope(fail_if_full=True, headroom_bytes=headroom_bytes))


def replacing_snapshots() -> AbstractContextManager[None]:
    """Let the region drop the task's snapshots, if nothing else makes space for an upload."""
    return _extended_scope(pb.BlobScope(replaces_snapshots=True))


@contextmanager
def _extended_scope(scope: pb.BlobScope) -> Iterator[None]:
    scope.MergeFrom(current_scope.get() or pb.BlobScope())
    token = current_scope.set(scope)
    try:
        yield
    finally:
        current_scope.reset(token)


class UploadSource(Protocol):
    """Bytes to upload. `read` may block, and is called in a worker thread."""

    @property
    def sha256(self) -> str:
        """Hex digest of the content."""
        ...

    @property
    def size(self) -> int:
        """Length in bytes."""
        ...

    def read(self, offset: int, limit: int) -> bytes:
        """Return `limit` bytes from `offset`, or fewer at the end."""
        ...


SendChunk = Callable[[UploadSource], Awaitable[bool]]
"""Returns False if the region already had the chunk."""


class RegionBlobs:
    """Client of the region's blob service.

    Args:
        stub: Returns the service stub on the current channel.
        rng: Source of retry jitter.
        direct: Uses the URLs that the region answers with.
    """

    def __init__(
        self,
        stub: Callable[[], BlobServiceStub],
        rng: random.Random,
        direct: DirectStore,
    ) -> None:
        self._stub = stub
        self._rng = rng
        self._direct = direct
        self._shared_workers = ProjectWorkers()
        self._read_batches = RequestBatches[pb.ReadBlobResponse]()
        self._upload_batches = RequestBatches[pb.UploadBlobResponse]()

    @property
    def _workers(self) -> ProjectWorkers:
        return current_workers.get() or self._shared_workers

    @property
    def upload_window(self) -> int:
        """How many chunks the link to the region carries at once."""
        return self._workers.uploads.window.chunks

    def close(self) -> None:
        """Close the idle HTTP connections."""
        self._direct.close()

    async def download(self, sha256: str, size: int, path: Path) -> None:
        """Download a blob to `path`, resuming if the file already holds its beginning.

        Raises:
            IntertieError: NOT_FOUND; DIGEST_MISMATCH or, for a false size, INVALID_FIELD. These
                two remove the file.
            OSError: The file cannot be written.
        """
        if await self._retry(lambda: self._receive(sha256, size, path)):
            return
        # A crash may have corrupted the partial file, so try once more from the start.
        if not await self._retry(lambda: self._receive(sha256, size, path, verify=True)):
            raise error(
                Reason.DIGEST_MISMATCH,
                f"The region's copy of blob {sha256} does not match its digest.",
                remedy="Upload it again.",
            )

    async def _receive(self, sha256: str, size: int, path: Path, *, verify: bool = False) -> bool:
        """Append the rest of the blob. On a digest mismatch, remove the file and return False."""
        async with self._workers.downloads.slots, AsyncExitStack() as stack:
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            try:
                digest, offset = await asyncio.to_thread(_hash_partial, fd, size)
                stream = self._chunks(sha256, offset, verify=verify)
                async for data in await stack.enter_async_context(aclosing(stream)):
                    offset += len(data)
                    if offset > size:
                        break
                    digest.update(data)
                    await asyncio.to_thread(write_all, fd, data)
            finally:
                os.close(fd)
        if offset == size and digest.hexdigest() == sha256:
            return True
        path.unlink(missing_ok=True)
        if offset > size or digest.hexdigest() == sha256:
            raise invalid("files", f"blob {sha256} does not have the stated {size} bytes")
        return False

    async def read_unverified(
        self, sha256: str, size: int, *, of_snapshot: bool, verify: bool = False
    ) -> list[bytes]:
        """Return what the region sends for a chunk, in pieces. An interrupted read resumes.

        With `verify`, the region first checks its own copy. Raises NOT_FOUND or DIGEST_MISMATCH.
        """
        pieces: list[bytes] = []

        async def receive() -> None:
            offset = sum(map(len, pieces))
            in_batch = of_snapshot and size == CHUNK_BYTES and not verify
            stream = self._chunks(
                sha256, offset, verify=verify, of_snapshot=of_snapshot, in_batch=in_batch
            )
            async with self._workers.downloads.slots, aclosing(stream):
                async for data in stream:
                    pieces.append(data)
                    if (offset := offset + len(data)) > size:
                        return

        await self._retry(receive)
        return pieces

    async def read_chunk(self, sha256: str, size: int, *, of_snapshot: bool = False) -> bytes:
        """Return the verified content of a chunk.

        Raises:
            IntertieError: NOT_FOUND; DIGEST_MISMATCH or, for a false size, INVALID_FIELD.
        """
        # A damaged chunk must be quarantined, or else later snapshots would refer to it too.
        for verify in (False, True):
            pieces = await self.read_unverified(
                sha256, size, of_snapshot=of_snapshot, verify=verify
            )
            blob = await asyncio.to_thread(_joined, pieces)
            if (blob.sha256, blob.size) == (sha256, size):
                return blob.data
        if blob.size > size or blob.sha256 == sha256:
            raise invalid("files", f"blob {sha256} does not have the stated {size} bytes")
        raise error(Reason.DIGEST_MISMATCH, f"Chunk {sha256} does not match its size and digest.")

    async def send_chunk(self, chunk: UploadSource) -> bool:
        """Upload a chunk from memory, or return False if the region has it. Raises as `upload`."""
        offset: int | None = 0
        if chunk.size <= SMALL_BYTES:  # For a larger one, the request for a URL finds this out.
            offset = (await self._resume_offsets([chunk.sha256])).get(chunk.sha256, 0)
        return offset is not None and await self._upload(chunk, offset, in_memory=True)

    async def get(self, sha256: str, max_bytes: int, restoring_task: str = "") -> bytes:
        """Return the content of a small blob.

        For the manifest of a checkpoint, pass the task, and later call `confirm_restore`.

        Raises:
            IntertieError: NOT_FOUND, TOO_LARGE or DIGEST_MISMATCH.
        """

        async def read(verify: bool) -> bytes:
            data = bytearray()
            stream = self._chunks(sha256, 0, restoring_task, verify=verify)
            async with self._workers.downloads.slots, aclosing(stream):
                async for chunk in stream:
                    data += chunk
                    if len(data) > max_bytes:
                        raise error(Reason.TOO_LARGE, f"Blob {sha256} has over {max_bytes} bytes.")
            return bytes(data)

        for verify in (False, True):
            content = await self._retry(partial(read, verify))
            if hashlib.sha256(content).hexdigest() == sha256:
                return content
        raise error(Reason.DIGEST_MISMATCH, f"Blob {sha256} does not match its digest.")

    async def confirm_restore(self, manifest: str, task: str) -> None:
        """Wait until the region has verified that a snapshot is the task's. Raises NOT_FOUND."""
        request = pb.ReadBlobRequest(
            sha256=manifest, limit=1, restoring_task=task, scope=current_scope.get()
        )

        async def read() -> None:
            async for _ in self._responses(request):
                pass

        await self._retry(read)

    async def _chunks(
        self,
        sha256: str,
        offset: int,
        task: str = "",
        *,
        verify: bool = False,
        of_snapshot: bool = False,
        in_batch: bool = False,
    ) -> AsyncGenerator[bytes]:
        """Stream a blob from the region, or from the URL that it answers with."""
        request = pb.ReadBlobRequest(
            sha256=sha256,
            offset=offset,
            restoring_task=task,
            may_be_arriving=of_snapshot or bool(task),
            verify=verify,
            scope=current_scope.get(),
        )
        window = self._workers.downloads.window
        failures = 0
        has_slot = False
        async with AsyncExitStack() as stack:
            while True:
                request.accepted.CopyFrom(self._direct.accepted)
                redirect = None
                if in_batch and window.is_busy and not has_slot:
                    redirect = await self._read_batches.request(
                        window, _batch_kind("read"), sha256, self._read_urls
                    )
                if redirect is None:
                    with window.round_trip():
                        async with aclosing(self._responses(request)) as responses:
                            async for response in responses:
                                if response.HasField("url"):
                                    redirect = response
                                else:
                                    report_received()
                                    yield response.data
                if redirect is None:
                    return
                breaker = self._direct.breaker(redirect.url)
                if not has_slot:
                    has_slot = True
                    is_url_old = await stack.enter_async_context(window.slot(redirect.size_bytes))
                    if is_url_old or not breaker.is_usable:
                        continue
                stream = self._direct.get(redirect.url, request.offset, redirect.size_bytes)
                try:
                    async with aclosing(stream):
                        async for data in stream:
                            request.offset += len(data)
                            failures = 0
                            report_received()
                            yield data
                except BlobRequestError as failure:
                    failures += 1
                    breaker.on_failure(failure, failures)
                else:
                    breaker.on_success()
                    return

    async def _read_urls(self, digests: Sequence[str]) -> dict[str, pb.ReadBlobResponse]:
        """Return URLs for chunks of a snapshot, by digest."""
        request = pb.ReadBlobRequest(
            sha256=digests[0],
            batch=digests[1:],
            limit=1,  # A region that has no URL sends data.
            accepted=self._direct.accepted,
            may_be_arriving=True,
            scope=current_scope.get(),
        )
        answers = {}
        async with aclosing(self._responses(request)) as responses:
            async for response in responses:
                if response.HasField("url"):
                    answers[request.sha256] = response
                for blob in response.batch:
                    answer = pb.ReadBlobResponse(url=blob.url, size_bytes=blob.size_bytes)
                    answers[blob.sha256] = answer
        return answers

    async def _responses(self, request: pb.ReadBlobRequest) -> AsyncGenerator[pb.ReadBlobResponse]:
        call = self._stub().ReadBlob(request)
        responses = aiter(call)
        try:
            while True:
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    response = await anext(responses, None)
                if response is None:
                    return
                if response.fetched_bytes:
                    report_fetching(response.fetched_bytes)
                yield response
        finally:
            call.cancel()

    async def reserve(self, size: int, *, replace: bool = False) -> SendChunk:
        """Wait until the region has reserved `size` bytes for the run's next tree.

        With `replace`, it first releases what the run has uploaded and has not reported.

        Returns:
            A `send_chunk` for that tree. It restores a reservation that an outage has ended.

        Raises:
            IntertieError: TOO_LARGE; QUOTA_EXCEEDED if the region is full and the run is cancelled.
        """
        request = pb.ReserveSpaceRequest(
            scope=current_scope.get(), size_bytes=size, replace=replace
        )
        await self._retry(lambda: self._stub().ReserveSpace(request))
        remaining = size

        async def send(chunk: UploadSource) -> bool:
            nonlocal remaining
            with _extended_scope(pb.BlobScope(remaining_bytes=max(remaining, 0))):
                is_sent = await self.send_chunk(chunk)
            remaining -= chunk.size
            return is_sent

        return send

    async def upload_small_trees(
        self, blobs: Sequence[Bytes], result_manifests: Sequence[str] = ()
    ) -> bool:
        """Store whole trees in one call. Return False if the region wants them blob by blob.

        `result_manifests` names the trees if they are the outputs of a successful run.
        """
        request = pb.UploadSmallTreesRequest(
            scope=current_scope.get(),
            blobs=[blob.data for blob in blobs],
            result_manifests=result_manifests,
        )
        try:
            response = await self._stub().UploadSmallTrees(request)
        except grpc.aio.AioRpcError:
            return False  # The upload of each blob retries, waits for space and names the cause.
        return bool(response.is_stored)

    async def missing(self, digests: Sequence[str]) -> set[str]:
        """Return the digests that the region lacks. Asking adds the others to the run's lease."""
        offsets = await self._resume_offsets(digests)
        return {digest for digest in digests if offsets.get(digest, 0) is not None}

    async def upload(self, sources: Sequence[UploadSource]) -> None:
        """Upload blobs, skipping those that the region already has.

        Raises:
            IntertieError: The region rejected a blob.
            OSError: A source cannot be read.
        """
        distinct = list({source.sha256: source for source in sources}.values())
        large = [source for source in distinct if source.size > SMALL_BYTES or len(distinct) > 2]
        offsets = await self._resume_offsets([source.sha256 for source in large])
        uploads = (
            self._upload(source, offset)
            for source in distinct
            if (offset := offsets.get(source.sha256, 0)) is not None
        )
        async with aclosing(in_order(uploads, MAX_TRANSFERS)) as results:
            async for _ in results:
                pass

    async def has_all(self, digests: Sequence[str]) -> bool:
        """Return whether the region has these blobs. Asking adds them to the run's lease."""
        return not await self.missing(digests)

    async def _resume_offsets(self, digests: Sequence[str]) -> dict[str, int | None]:
        """Return the offset at which to resume each upload, or None if the blob is complete."""
        offsets: dict[str, int | None] = {}
        for start in range(0, len(digests), MAX_STATS):
            request = pb.StatBlobsRequest(
                sha256=digests[start : start + MAX_STATS], scope=current_scope.get()
            )
            reply = await self._retry(partial(self._stat, request))
            offsets |= {b.sha256: None if b.exists else b.size_bytes for b in reply.blobs}
        return offsets

    async def _stat(self, request: pb.StatBlobsRequest) -> pb.StatBlobsResponse:
        reply: pb.StatBlobsResponse = await self._stub().StatBlobs(request)
        return reply

    async def _upload(self, source: UploadSource, offset: int, *, in_memory: bool = False) -> bool:
        """Upload one blob, with retries. Return False if the region already had it.

        The region keeps one unfinished upload per node and digest. Equal chunks of a file and equal
        files of two runs share it, so a call can be overtaken. It then waits for the other call.
        """
        attempt = partial(self._try_upload, source, offset, in_memory)
        return await self._retry(attempt, _TRANSIENT | {Reason.OFFSET_MISMATCH})

    async def _try_upload(self, source: UploadSource, offset: int, in_memory: bool) -> bool:
        try:
            if not offset and SMALL_BYTES < source.size <= MAX_WRITE_BYTES:
                answer = await self._send_directly(source, in_memory)
                if answer.exists or answer.HasField("url"):
                    return not answer.exists
                offset = answer.size_bytes
            await self._send(source, offset, in_memory)
        except grpc.aio.AioRpcError as failure:
            last_error = error_from_rpc(failure)
            expected = last_error.metadata.get("expected_offset", "")
            if last_error.reason is not Reason.OFFSET_MISMATCH or not expected.isdigit():
                raise
            await self._send(source, int(expected), in_memory)
        return True

    async def _send_directly(self, source: UploadSource, in_memory: bool) -> pb.UploadBlobResponse:
        """Upload a blob if the region answers with a URL, and return its last answer."""
        limits = self._workers.uploads
        attempts = 0
        while True:
            async with limits.slots:
                answer = await self._step(source, commit=False)
                if answer.HasField("url"):
                    try:
                        answer = await self._put(source, answer, in_memory)
                    except BlobRequestError as failure:
                        attempts += 1
                        self._direct.breaker(answer.url).on_failure(failure, attempts)
                        continue
            if not answer.HasField("url"):
                return answer
            self._direct.breaker(answer.url).on_success()
            await self._step(source, commit=True)
            return answer

    async def _step(
        self, source: UploadSource, *, commit: bool, may_wait: bool = True
    ) -> pb.UploadBlobResponse:
        """Request a URL, or commit what was written to it. `may_wait` allows a batch."""
        limits = self._workers.uploads

        async def call(digests: Sequence[str]) -> dict[str, pb.UploadBlobResponse]:
            step = pb.DirectUpload(commit=commit, accepted=self._direct.accepted, batch=digests[1:])
            with limits.window.round_trip():
                response = await self._call_upload(_direct_step(source, step))
            answers = {blob.sha256: pb.UploadBlobResponse(url=blob.url) for blob in response.batch}
            return answers | {source.sha256: response}

        if not may_wait or source.size != CHUNK_BYTES:
            return (await call([source.sha256]))[source.sha256]
        kind = _batch_kind("commit" if commit else "sign")
        answer = await self._upload_batches.request(limits.window, kind, source.sha256, call)
        assert answer is not None, "a call answers for its first blob"
        return answer

    async def _put(
        self, source: UploadSource, answer: pb.UploadBlobResponse, in_memory: bool
    ) -> pb.UploadBlobResponse:
        """Write a blob when it is its turn. Return the latest answer, which may have no URL."""
        async with self._workers.uploads.window.slot(source.size) as is_url_old:
            if is_url_old or not self._direct.breaker(answer.url).is_usable:
                answer = await self._step(source, commit=False, may_wait=False)
            if answer.HasField("url"):
                if in_memory:
                    content = source.read(0, source.size)
                else:
                    content = await asyncio.to_thread(_read_unchanged, source)
                await self._direct.put(answer.url, content)
        return answer

    async def _send(self, source: UploadSource, offset: int, in_memory: bool) -> None:
        try:
            async with self._workers.uploads.slots:
                await self._call_upload(_requests(source, offset, in_memory))
        except grpc.aio.AioRpcError as failure:
            if not offset or error_from_rpc(failure).reason is not Reason.DIGEST_MISMATCH:
                raise
            # The first bytes may be from another run, whose file changed. They are now discarded.
            await self._send(source, 0, in_memory)

    async def _call_upload(
        self, requests: AsyncIterator[pb.UploadBlobRequest]
    ) -> pb.UploadBlobResponse:
        """Write the messages explicitly, because gRPC hides the exceptions of an iterator."""
        call: Call = preserve_status(self._stub().UploadBlob())
        try:
            with suppress(asyncio.InvalidStateError):  # the server replied early
                async for request in requests:
                    async with asyncio.timeout(IDLE_TIMEOUT_S):
                        await call.write(request)
                await call.done_writing()
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                response: pb.UploadBlobResponse = await call
            return response
        finally:
            call.cancel()

    async def _retry[T](
        self, attempt: Callable[[], Awaitable[T]], transient: frozenset[Reason] = _TRANSIENT
    ) -> T:
        """Retry with backoff while the region is unreachable or overloaded."""
        backoff = Backoff(rng=self._rng)
        while True:
            try:
                return await attempt()
            except grpc.aio.AioRpcError as failure:
                last_error = error_from_rpc(failure)
            except TimeoutError:
                last_error = error(
                    Reason.DEADLINE_EXCEEDED, "The transfer from or to the region timed out."
                )
            if not (isinstance(last_error, InfrastructureError) or last_error.reason in transient):
                raise last_error
            if last_error.reason is Reason.STORE_UNAVAILABLE and backoff.retries:
                report_blocked(last_error.message)
            _log.info("blob service unavailable", error=last_error.message, retries=backoff.retries)
            await backoff.wait()


def _batch_kind(step: str) -> tuple[str, str, int, str]:
    """Return the key that groups requests. It includes the scope, because a batch has only one."""
    scope = current_scope.get() or pb.BlobScope()
    return step, scope.task, scope.run, scope.claim


async def _requests(
    source: UploadSource, offset: int, in_memory: bool
) -> AsyncIterator[pb.UploadBlobRequest]:
    first = True
    while first or offset < source.size:
        read = partial(source.read, offset, MESSAGE_BYTES)
        data = read() if in_memory else await asyncio.to_thread(read)
        if offset < source.size and not data:  # A resumed upload may have nothing left to send.
            raise _shrunk_error(source)
        yield pb.UploadBlobRequest(
            sha256=source.sha256,
            size_bytes=source.size,
            offset=offset,
            data=data,
            scope=current_scope.get(),
        )
        offset += len(data)
        first = False


async def _direct_step(
    source: UploadSource, step: pb.DirectUpload
) -> AsyncIterator[pb.UploadBlobRequest]:
    yield pb.UploadBlobRequest(
        sha256=source.sha256, size_bytes=source.size, direct=step, scope=current_scope.get()
    )


def _read_unchanged(source: UploadSource) -> bytes:
    """A task that changes its file must not make the server seem broken for all. Blocks."""
    content = source.read(0, source.size)
    if Bytes(content).sha256 != source.sha256:
        raise error(
            Reason.DIGEST_MISMATCH, f"A file of {source.size} bytes changed while it was read."
        )
    return content


def _shrunk_error(source: UploadSource) -> IntertieError:
    return error(
        Reason.DIGEST_MISMATCH,
        f"A file of {source.size} bytes became shorter while it was read.",
        remedy="Write files elsewhere and rename them when they are complete.",
    )


def _joined(pieces: Sequence[bytes]) -> Bytes:
    return Bytes(b"".join(pieces))


class _Digest(Protocol):
    def update(self, data: bytes, /) -> None: ...

    def hexdigest(self) -> str: ...


def _hash_partial(fd: int, size: int) -> tuple[_Digest, int]:
    """Return the hash and length of a partial file. Truncate it first if it is too long."""
    if os.fstat(fd).st_size > size:
        os.ftruncate(fd, 0)
    digest = hashlib.sha256()
    while data := os.read(fd, MESSAGE_BYTES):
        digest.update(data)
    return digest, os.lseek(fd, 0, os.SEEK_CUR)
