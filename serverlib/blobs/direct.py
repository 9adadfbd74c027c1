"""Authorize and commit transfers whose bytes bypass the scheduler.

A signed URL of the data server or of the S3 store is valid for one blob and a short time. No URL
writes a blob: an upload becomes a scratch object, and only after the store or a worker has verified
it. The scheduler then gives it a reference, and moves it into place.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial

from intertie.api.federation.v1.blob_service_pb2 import AcceptedUrls, BlobUrl
from intertie.base.logs import logger
from serverlib.blobs.data_server.messages import BlobTicket, FetchJob
from serverlib.blobs.data_server.process import DataServer
from serverlib.blobs.http_client import MAX_WRITE_BYTES, BlobRequestError, BlobRoute
from serverlib.blobs.root import SCRATCH_SUFFIX
from serverlib.blobs.store import BlobStore, Record, in_thread
from serverlib.blobs.upload_urls import COPY_GUARDS

URL_LIFETIME = timedelta(minutes=5)
"""For the S3 store, whose clock may differ."""
MIN_BYTES = 64 << 10
"""Smaller blobs go through the scheduler, which takes fewer round trips."""
MAX_UNCOMMITTED = 32
"""Uploads of one lease. They count against no quota, so the oldest one is discarded."""
COMMIT_WITHIN_S = 600.0
PROBE_EVERY_S = 300.0
"""The store may be repaired or upgraded while the region runs."""

_log = logger(__name__)


def is_direct_size(size: int) -> bool:
    """Return whether a blob can be written directly."""
    return MIN_BYTES <= size <= MAX_WRITE_BYTES


class DirectTransfers:
    """Issues URLs and commits uploads. Methods raise StoreUnavailableError.

    `peer` is the SPIFFE ID of a caller, and `owner` the key of the lease that it writes for. If a
    method returns no URL, the blob must go through the scheduler.

    Args:
        blobs: The blobs of all projects.
        server: Their data server.
        on_bytes: Receives "in", "out" or "egress", and the size of a transfer.
    """

    def __init__(
        self, blobs: BlobStore, server: DataServer, on_bytes: Callable[[str, int], None]
    ) -> None:
        self._blobs = blobs
        self.server = server
        self._on_bytes = on_bytes
        self._probing = asyncio.Lock()
        self._next_probe_s = 0.0
        self._sign: Callable[[str, str, int, timedelta], tuple[str, dict[str, str]]] | None = None
        self._uncommitted: dict[str, dict[BlobTicket, asyncio.TimerHandle]] = {}

    async def read_url(
        self, store: BlobStore, peer: str, sha256: str, size: int, accepted: AcceptedUrls
    ) -> BlobUrl | None:
        """Return a URL at which a node reads an existing blob."""
        if size >= MIN_BYTES and accepted.store and store.bucket is not None:
            self._on_bytes("out", size)
            return BlobUrl(store_url=await in_thread(store.bucket.sign_read, sha256, URL_LIFETIME))
        if accepted.data_server:
            return await self.serve(store, peer, sha256, size, "out")
        return None

    async def serve(
        self, store: BlobStore, peer: str, sha256: str, size: int, direction: str = "egress"
    ) -> BlobUrl | None:
        """Return a URL at the data server that reads a blob. Other regions get only these."""
        if size < MIN_BYTES or not await self.server.is_ready():
            return None
        self._on_bytes(direction, size)
        ticket = BlobTicket(project=store.project, sha256=sha256, size=size)
        return BlobUrl(port=self.server.port, path=self.server.sign("GET", peer, ticket))

    async def upload_url(
        self, owner: str, peer: str, sha256: str, size: int, accepted: AcceptedUrls
    ) -> BlobUrl | None:
        """Return a URL that accepts only this content."""
        if accepted.store:
            async with self._probing:
                if (now_s := asyncio.get_running_loop().time()) >= self._next_probe_s:
                    self._sign = None
                    self._next_probe_s = now_s + PROBE_EVERY_S
                    await asyncio.to_thread(self._probe)
            if sign := self._sign:
                ticket = await self._begin(owner, sha256, size)
                url, headers = await in_thread(sign, ticket.scratch, sha256, size, URL_LIFETIME)
                return BlobUrl(store_url=url, headers=headers)
        if accepted.data_server and await self.server.is_ready():
            ticket = await self._begin(owner, sha256, size)
            return BlobUrl(port=self.server.port, path=self.server.sign("PUT", peer, ticket))
        return None

    def _probe(self) -> None:
        """Choose a kind of upload URL that is safe with this store. Blocks."""
        if (bucket := self._blobs.bucket) is None:
            return
        why = "it does not verify SHA-256, or its upload URLs can copy other objects"
        try:
            for guard in COPY_GUARDS:
                if bucket.has_safe_urls(guard):
                    self._sign = partial(bucket.sign_scratch, guard=guard)
                    return
        except OSError as exc:
            why = str(exc)
        _log.info("uploads to the S3 store go through the data server", why=why)

    async def fetch(
        self,
        owner: str,
        sha256: str,
        size: int,
        source: tuple[BlobRoute, str],
        on_received: Callable[[int], None],
    ) -> None:
        """Download a blob from a path at another region, for `commit`. Raises BlobRequestError."""
        if not await self.server.is_ready():
            raise BlobRequestError(f"this region's data server {self.server.problem}")
        ticket = await self._begin(owner, sha256, size)
        await self.server.fetch(FetchJob(ticket, *source), on_received)

    async def commit(
        self, store: BlobStore, owner: str, sha256: str, size: int, record: Record
    ) -> bool:
        """Make a blob of the owner's verified upload. Return False if there is none."""
        name = _scratch(owner, sha256)

        async def adopt() -> bool:
            if await in_thread(store.root.scratch_size, name) != size:
                return False
            await record(sha256, size)
            return await in_thread(store.root.adopt_scratch, name, sha256)

        if not await store.while_locked(sha256, adopt):
            return False
        self._on_bytes("in", size)
        for ticket in [each for each in self._uncommitted.get(owner, ()) if each.scratch == name]:
            self._discard(owner, ticket)
        return True

    def discard_uploads(self, owner: str) -> None:
        """Delete what an owner has not committed, in the background."""
        for ticket in list(self._uncommitted.get(owner, ())):
            self._discard(owner, ticket)

    async def _begin(self, owner: str, sha256: str, size: int) -> BlobTicket:
        slot = secrets.token_hex(16) + SCRATCH_SUFFIX
        ticket = BlobTicket(sha256=sha256, size=size, slot=slot, scratch=_scratch(owner, sha256))
        await in_thread((self._blobs.staging / slot).touch, 0o600)
        tickets = self._uncommitted.setdefault(owner, {})
        loop = asyncio.get_running_loop()
        tickets[ticket] = loop.call_later(COMMIT_WITHIN_S, self._discard, owner, ticket)
        if len(tickets) > MAX_UNCOMMITTED:
            self._discard(owner, next(iter(tickets)))
        return ticket

    def _discard(self, owner: str, ticket: BlobTicket) -> None:
        def delete() -> None:
            with suppress(OSError):  # The sweep of old uploads finds it.
                (self._blobs.staging / ticket.slot).unlink(missing_ok=True)
                self._blobs.root.delete_scratch(ticket.scratch)

        self._uncommitted[owner].pop(ticket).cancel()
        if not self._uncommitted[owner]:
            del self._uncommitted[owner]
        asyncio.get_running_loop().run_in_executor(None, delete)


def _scratch(owner: str, sha256: str) -> str:
    return f"{sha256}.{hashlib.sha256(owner.encode()).hexdigest()[:16]}{SCRATCH_SUFFIX}"
