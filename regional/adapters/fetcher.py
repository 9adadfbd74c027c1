"""Fetch one blob from the federation or from another region into the region's store.

An interrupted fetch resumes, and a blob is verified against its digest before it can be read.
"""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from intertie.errors import Reason, error
from intertie.model.manifest import MAX_BYTES
from intertie.transport.gateways import Gateways, Read, Target
from serverlib.blobs.store import BlobStore


@dataclass(frozen=True, slots=True)
class RemoteBlob:
    """Where to read a blob.

    Attributes:
        read: Opens a stream at an offset. Its messages have an `offset` and `data`.
        owner: Fetches with the same owner resume each other.
        must_prove: The source must send the content even if the store has that digest.
        start: The offset of the blob in a stream that has several, as a log does.
    """

    read: Callable[[int], AsyncGenerator[Any, None]]
    owner: str
    must_prove: bool = False
    start: int | None = None


def peer_blob(
    gateways: Gateways,
    target: Target,
    request: Read,
    project: str,
    *,
    is_confidential: bool,
    start: int | None = None,
) -> RemoteBlob:
    """Return a blob that `project` reads from another region. See `Gateways.read`."""
    method = request.DESCRIPTOR.name.removesuffix("Request")

    def read(offset: int) -> AsyncGenerator[Any, None]:
        request.offset = offset
        return gateways.read(target, method, request, is_confidential=is_confidential)

    return RemoteBlob(read, f"region/{target.region}/{project}", must_prove=True, start=start)


async def fetch_blob(
    blobs: BlobStore,
    source: RemoteBlob,
    sha256: str,
    size: int | None,
    on_offset: Callable[[int], None],
) -> int:
    """Store a blob, report each new offset, and return the number of bytes received.

    `size` is None for a manifest, whose size only the source knows.

    Raises:
        IntertieError: DIGEST_MISMATCH, OFFSET_MISMATCH, TOO_LARGE, or the error of the source.
        StoreUnavailableError: The blob cannot be written.
    """
    if size is None:
        size = await _manifest_size(source)
    upload = await blobs.begin(sha256, size, owner=source.owner, prove=source.must_prove)
    missing_bytes = size - upload.offset
    start = source.start or 0
    if missing_bytes:
        async with aclosing(source.read(start + upload.offset)) as messages:
            async for message in messages:
                on_offset(await upload.append(message.offset - start, message.data))
                if source.start is not None and upload.offset == size:
                    break
    await upload.finish()
    return missing_bytes


async def _manifest_size(source: RemoteBlob) -> int:
    """The position of the last byte gives the size."""
    async with aclosing(source.read(-1)) as messages:
        last = await anext(messages, None)
    size = 0 if last is None else last.offset + len(last.data)
    if size > MAX_BYTES:
        raise error(Reason.TOO_LARGE, f"A manifest has {size} bytes.")
    return size
