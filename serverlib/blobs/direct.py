"""Let a region's nodes exchange blobs directly with its S3 store, through presigned URLs.

A URL is valid for one object and a few minutes. A node never gets a URL that writes a blob: it
writes a scratch object, which the region copies into place within the store if the blob is missing.

Not every store can verify a SHA-256 digest, so such a blob may have any content. It is therefore
marked with the project that it was written for. Only nodes that hold a run of that project can
write or read it, and only that project's uploads can skip it. For all others it is missing. They
upload it through the region, which verifies the content and replaces the marked blob.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from contextlib import aclosing
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from intertie.base.background import in_order
from intertie.base.logs import logger
from intertie.identity.identity import Identity
from serverlib.blobs.store import MAX_LOOKUPS, BlobStore, in_thread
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
    """Issues URLs and commits direct uploads. Methods raise StoreUnavailableError.

    Args:
        store: The region's blob store.
        bucket: Its root.
        runs_project: Returns whether a caller is a node that holds a run of a project.
    """

    def __init__(
        self, store: BlobStore, bucket: "BucketRoot", runs_project: Callable[[Identity, str], bool]
    ) -> None:
        self._store = store
        self._bucket = bucket
        self._runs_project = runs_project
        self._probing = asyncio.Lock()
        self._next_probe_s = 0.0
        self._sign: Callable[[str, timedelta], str] | None = None

    async def usable(self, caller: Identity, project: str, digests: Sequence[str]) -> set[str]:
        """Return the digests that are not marked, or are marked for the caller's project."""
        own = ("", project) if self._runs_project(caller, project) else ("",)
        lookups = (in_thread(self._bucket.written_for, sha256) for sha256 in digests)
        async with aclosing(in_order(lookups, MAX_LOOKUPS)) as results:
            marks = [mark async for mark in results]
        return {sha256 for sha256, mark in zip(digests, marks, strict=True) if mark in own}

    async def may_read(self, caller: Identity, sha256: str) -> bool:
        """Return whether a blob is not marked, or is marked for a project of the caller."""
        project = await in_thread(self._bucket.written_for, sha256)
        return not project or self._runs_project(caller, project)

    async def read_url(self, sha256: str, size: int) -> str:
        """Return a URL that reads an existing blob, or "" if the blob is too small for that."""
        if size < MIN_BYTES:
            return ""
        return await in_thread(self._bucket.sign_read, sha256, URL_LIFETIME)

    async def upload_url(self, caller: Identity, project: str, sha256: str, size: int) -> str:
        """Return a URL to upload a blob to, or "" if the caller must send it through the region."""
        if not self._may_write(caller, project, size):
            return ""
        if await in_thread(self._bucket.stat, sha256) is not None:
            return ""
        async with self._probing:
            if (now_s := asyncio.get_running_loop().time()) >= self._next_probe_s:
                self._sign = None
                self._next_probe_s = now_s + PROBE_EVERY_S
                await asyncio.to_thread(self._probe)
        if self._sign is None:
            return ""
        return await in_thread(self._sign, _scratch(caller, sha256), URL_LIFETIME)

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

    async def commit(self, caller: Identity, project: str, sha256: str, size: int) -> None:
        """Make a blob of what the caller has written to its `upload_url`. Idempotent.

        Raises:
            IntertieError: OFFSET_MISMATCH if the caller must send the blob through the region.
        """
        if self._may_write(caller, project, size):
            name = _scratch(caller, sha256)
            if await self._store.while_locked(
                sha256, lambda: self._bucket.adopt_scratch(name, sha256, size, project)
            ):
                return
        raise offset_mismatch(size, 0, "Send the blob through the region.")

    def _may_write(self, caller: Identity, project: str, size: int) -> bool:
        return MIN_BYTES <= size <= MAX_UPLOAD_BYTES and self._runs_project(caller, project)


def _scratch(caller: Identity, sha256: str) -> str:
    return f"{sha256}.{hashlib.sha256(str(caller).encode()).hexdigest()[:16]}"
