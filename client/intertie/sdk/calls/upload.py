"""Upload blobs concurrently, skipping existing blobs and resuming partial uploads.

The server keeps the bytes of an interrupted upload, so a retry asks for the offset and sends the
rest. Files are streamed, never loaded into memory.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.base.backoff import Backoff
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import FileRef, Residency
from intertie.model.validate.limits import MAX_INLINE_BLOBS, MAX_INLINE_BYTES
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.connection import Connection, is_retryable
from intertie.tree.reader import RefusedError
from intertie.tree.sources import BlobContent, FetchedBlob
from intertie.wire.secrets import RESIDENCY

CHUNK = 1 << 20
MAX_CONCURRENT_UPLOADS = 4
MAX_STATS = 1_000
IDLE_TIMEOUT_S = 120.0
"""An attempt ends if it cannot send one message in this time."""
_MIN_PUBLISH_BYTES_PER_S = 1 << 20
"""After the last message, the server may have to copy the blob to S3. It reports no progress."""


@dataclass(frozen=True, slots=True)
class Progress:
    """Progress of an upload or download, in bytes."""

    done: int
    total: int


Source = Path | BlobContent | FetchedBlob | bytes
"""The content of a blob, or where to read it."""
OnProgress = Callable[[Progress], None]
_ANYWHERE = Residency()


class Uploader:
    """Uploads files to the server's blob store. A server that `residency` excludes refuses them."""

    def __init__(
        self,
        connection: Connection,
        on_progress: OnProgress | None = None,
        residency: Residency | None = _ANYWHERE,
    ) -> None:
        """`residency` is None for an operator's upload to its own region."""
        self._residency = None if residency is None else RESIDENCY.to_pb(residency)
        self._connection = connection
        self._on_progress = on_progress
        self._done = 0
        self._total = 0

    async def upload(self, blobs: Mapping[FileRef, Source]) -> int:
        """Upload the blobs that the server lacks and return their total size in bytes."""
        files = {ref.sha256: (ref, path) for ref, path in blobs.items()}
        stats = await self._stats(list(files))
        missing = [files[digest] for digest, stat in stats.items() if not stat.exists]
        self._total = sum(ref.size for ref, _ in missing)
        self._report_progress(0)
        semaphore = asyncio.Semaphore(MAX_CONCURRENT_UPLOADS)
        await run_concurrently(
            self._upload_with_limit(semaphore, ref, path, stats[ref.sha256])
            for ref, path in missing
        )
        return self._total

    async def _upload_with_limit(
        self, semaphore: asyncio.Semaphore, ref: FileRef, path: Source, stat: pb.BlobStat
    ) -> None:
        async with semaphore:
            source = await path.fetch() if isinstance(path, FetchedBlob) else path
            await self._upload_file(ref, source, stat)

    async def _stats(self, digests: list[str]) -> dict[str, pb.BlobStat]:
        stats_by_digest: dict[str, pb.BlobStat] = {}
        for index in range(0, len(digests), MAX_STATS):
            request = pb.StatBlobsRequest(sha256=digests[index : index + MAX_STATS])
            response = await self._connection.unary(BlobServiceStub, "StatBlobs", request)
            stats_by_digest |= {stat.sha256: stat for stat in response.blobs}
        return stats_by_digest

    async def _upload_file(self, ref: FileRef, path: Source, known: pb.BlobStat | None) -> None:
        """Upload one file. After UNAVAILABLE or OFFSET_MISMATCH, resume at the server's offset."""
        sent = 0

        async def attempt() -> None:
            nonlocal sent, known
            stat = known or (await self._stats([ref.sha256]))[ref.sha256]
            known = None
            if stat.exists:
                self._report_progress(ref.size - sent)
                return
            self._report_progress(stat.size_bytes - sent)
            sent = stat.size_bytes

            def count(n_bytes: int) -> None:
                nonlocal sent
                sent += n_bytes
                self._report_progress(n_bytes)

            first = pb.UploadBlobRequest(
                sha256=ref.sha256,
                size_bytes=ref.size,
                offset=stat.size_bytes,
                scope=pb.BlobScope(remaining_bytes=self._total - self._done),
                residency=self._residency,
            )
            await self._send(ref, _chunks(ref, path, first, count))

        backoff = Backoff(0.1, 2.0)
        while True:
            try:
                return await attempt()
            except IntertieError as exc:
                if exc.reason is Reason.DIGEST_MISMATCH and not isinstance(path, bytes):
                    raise _file_changed_error(ref) from exc
                is_resumable = exc.reason is Reason.OFFSET_MISMATCH or is_retryable(exc)
                stalled_s = backoff.stalled_s(self._connection.clock, sent)
                if not is_resumable or stalled_s >= self._connection.timeouts.stream_s:
                    raise
            await backoff.wait()

    async def _send(self, ref: FileRef, requests: AsyncIterator[pb.UploadBlobRequest]) -> None:
        """Make one call, which times out only if it makes no progress."""
        loop, timeout = asyncio.get_running_loop(), asyncio.timeout(IDLE_TIMEOUT_S)

        def allow(seconds: float) -> None:
            with suppress(RuntimeError):  # The call has just ended.
                timeout.reschedule(loop.time() + seconds)

        async def watched() -> AsyncIterator[pb.UploadBlobRequest]:
            async for request in requests:
                allow(IDLE_TIMEOUT_S)
                yield request
            allow(IDLE_TIMEOUT_S + ref.size / _MIN_PUBLISH_BYTES_PER_S)

        try:
            async with timeout:
                await self._connection.send(BlobServiceStub, "UploadBlob", watched(), None)
        except TimeoutError:
            raise error(Reason.UNREACHABLE, f"The upload of {ref.path} has stalled.") from None

    def _report_progress(self, n_bytes: int) -> None:
        self._done += n_bytes
        if self._on_progress is not None:
            self._on_progress(Progress(self._done, self._total))


def read_if_small(blobs: Mapping[FileRef, Source]) -> list[bytes] | None:
    """Return the contents of blobs if one submission can carry them all, and otherwise None."""
    files = {ref.sha256: ref for ref in blobs}.values()
    if len(files) > MAX_INLINE_BLOBS or sum(ref.size for ref in files) > MAX_INLINE_BYTES:
        return None
    contents = []
    for ref in files:
        data = b""
        while len(data) < ref.size:
            data += _read(ref, blobs[ref], len(data))
        if sha256(data).hexdigest() != ref.sha256:
            raise _file_changed_error(ref)
        contents.append(data)
    return contents


async def _chunks(
    ref: FileRef, path: Source, first: pb.UploadBlobRequest, count: Callable[[int], None]
) -> AsyncIterator[pb.UploadBlobRequest]:
    yield first
    offset = first.offset
    while offset < ref.size:
        data = await asyncio.to_thread(_read, ref, path, offset)
        yield pb.UploadBlobRequest(offset=offset, data=data)
        offset += len(data)
        count(len(data))


def _read(ref: FileRef, source: Source, offset: int) -> bytes:
    assert not isinstance(source, FetchedBlob), "the uploader fetches it first"
    size = min(CHUNK, ref.size - offset)
    if isinstance(source, bytes):
        return source[offset : offset + size]
    with suppress(OSError, RefusedError):
        if isinstance(source, Path):
            with source.open("rb") as file:
                data = os.pread(file.fileno(), size, offset)
        else:
            data = source.read(offset, size)
        if data:
            return data
    raise _file_changed_error(ref)


def _file_changed_error(ref: FileRef) -> IntertieError:
    return error(
        Reason.DIGEST_MISMATCH,
        f"{ref.path} changed while it was being uploaded.",
        remedy="Submit again, and do not modify the file until the upload ends.",
    )
