"""Let a region's nodes exchange blobs directly with its S3 store, through presigned URLs.

A URL is valid for one object and a few minutes. A node never gets a URL that writes a blob: it
writes a scratch object, which the region copies into place within the store if the blob is missing.

Not every store can verify a SHA-256 digest, so such a blob may have any content. A node can write
only for the projects that it runs, and every reader verifies what it gets.
"""

import asyncio
import hashlib
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from intertie.base.logs import logger
from serverlib.blobs.store import BlobStore, Record, in_thread
from serverlib.blobs.uploads import offset_mismatch

if TYPE_CHECKING:
    from serverlib.blobs.bucket import BucketRoot

URL_LIFETIME = timedelta(minutes=5)
MIN_BYTES = 64 << 10
"""Smaller blobs go through the region, which takes fewer round trips."""
MAX_UPLOAD_BYTES = 256 << 20
"""Larger blobs go through the region, because a direct upload cannot resume."""
PROBE_EVERY_S = 300.0
"""The store may be repaired or upgraded while the region runs."""

_log = logger(__name__)


class DirectTransfers:
    """Issues URLs and commits direct uploads. Methods raise StoreUnavailableError."""

    def __init__(self, bucket: "BucketRoot") -> None:
        self._bucket = bucket
        self._probing = asyncio.Lock()
        self._next_probe_s = 0.0
        self._sign: Callable[[str, timedelta], str] | None = None

    async def read_url(self, store: BlobStore, sha256: str, size: int) -> str:
        """Return a URL that reads an existing blob, or "" if the blob is too small for that."""
        if size < MIN_BYTES:
            return ""
        return await in_thread(_bucket_of(store).sign_read, sha256, URL_LIFETIME)

    async def upload_url(self, store: BlobStore, owner: str, sha256: str, size: int) -> str:
        """Return a URL to upload a blob to, or "" if the caller must send it through the region."""
        if not MIN_BYTES <= size <= MAX_UPLOAD_BYTES:
            return ""
        if await in_thread(_bucket_of(store).size, sha256) is not None:
            return ""
        async with self._probing:
            if (now_s := asyncio.get_running_loop().time()) >= self._next_probe_s:
                self._sign = None
                self._next_probe_s = now_s + PROBE_EVERY_S
                await asyncio.to_thread(self._probe)
        if self._sign is None:
            return ""
        return await in_thread(self._sign, _scratch(owner, sha256), URL_LIFETIME)

    def _probe(self) -> None:
        """Choose a kind of upload URL that cannot read other objects from this store. Blocks."""
        why = "it has no upload URLs that refuse to copy other objects"
        try:
            for forbids_copy in (False, True):
                if self._bucket.has_safe_urls(forbids_copy=forbids_copy):
                    self._sign = partial(self._bucket.sign_scratch, forbids_copy=forbids_copy)
                    return
        except OSError as exc:
            why = str(exc)
        _log.warning("nodes cannot upload to the S3 store; uploads go through the region", why=why)

    async def commit(
        self, store: BlobStore, owner: str, sha256: str, size: int, record: Record
    ) -> None:
        """Make a blob of what the caller has written to its `upload_url`. Idempotent.

        Raises:
            IntertieError: OFFSET_MISMATCH if the caller must send the blob through the region.
        """
        bucket, name = _bucket_of(store), _scratch(owner, sha256)

        async def adopt() -> int | None:
            found = await in_thread(bucket.size, sha256) or await in_thread(
                bucket.scratch_size, name
            )
            if found == size:
                await record(sha256, size)
                await in_thread(bucket.adopt_scratch, name, sha256, size)
            await in_thread(bucket.delete_scratch, name)
            return await in_thread(bucket.size, sha256)

        if await store.while_locked(sha256, adopt) != size:
            raise offset_mismatch(size, 0, "Send the blob through the region.")


def _bucket_of(store: BlobStore) -> "BucketRoot":
    assert store.bucket is not None, "the store is in S3"
    return store.bucket


def _scratch(owner: str, sha256: str) -> str:
    return f"{sha256}.{hashlib.sha256(owner.encode()).hexdigest()[:16]}"
