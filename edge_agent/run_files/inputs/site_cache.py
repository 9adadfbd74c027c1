"""Read remote inputs from the region's site cache, and add those that this node has fetched.

The cache only saves time. After any error, the node fetches the rest from the origin.
"""

import asyncio
import hashlib
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from itertools import islice
from typing import NamedTuple

import grpc.aio
import msgspec

from edge_agent.node_disk.progress import ProgressSink, TransferMeter, current_watch
from edge_agent.run_files.inputs.input_parts import InputPart, part_key, split_input
from edge_agent.run_files.inputs.input_tree import InputTree
from edge_agent.run_files.transfer.blobs import RegionBlobs, current_scope
from edge_agent.run_files.transfer.jobs import SourceVersion
from edge_agent.run_files.transfer.listing import LISTING, ListedFile, read_listing, write_listing
from intertie.api.agent.v1 import site_cache_service_pb2 as pb
from intertie.api.agent.v1.site_cache_service_pb2_grpc import SiteCacheServiceStub
from intertie.api.federation.v1.blob_service_pb2 import BlobScope
from intertie.base.background import in_order, wait_first
from intertie.base.logs import logger
from intertie.errors import CallerError, IntertieError
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.tree.sources import Bytes
from serverlib.blobs.input_index import (
    MAX_INDEX_BYTES,
    InputIndex,
    StoredPart,
    decode_input_index,
    encode_input_index,
)

CALL_TIMEOUT_S = 10.0
PART_TIMEOUT_S = 60.0
RELEASE_TIMEOUT_S = 5.0
"""Time limit for releasing the claim of an unfinished upload. A stopping agent waits for it."""
MAX_LAG_S = 90.0
MIN_BYTES_PER_S = 1 << 20
"""A node stops waiting for another that falls `MAX_LAG_S` behind this rate."""
POLL_S = 0.5
RENEW_S = 2.0
_DOWNLOADS = 4
MAX_UPLOADS = 2
"""For the whole node. Fewer than a project's transfer slots, so checkpoints never wait."""
_BATCH_PARTS = 64

_Description = tuple[SourceVersion, list[ListedFile]]

_log = logger(__name__)


class SiteInputName(NamedTuple):
    """The fields of `ClaimInputRequest` that are the same in all calls for one input."""

    task: str
    run: int
    source: str
    credentials: str
    cache_key: str


class SiteInput:
    """One input of one run in the site cache. End with `publish`, also after a failure.

    Args:
        stub: Returns the service stub on the current channel.
        blobs: The region's blob service.
        uploads: The node's `MAX_UPLOADS` slots.
        name: Identifies the run and the source.
        tree: The node's copy.
    """

    def __init__(
        self,
        stub: Callable[[], SiteCacheServiceStub],
        blobs: RegionBlobs,
        uploads: asyncio.Semaphore,
        name: SiteInputName,
        tree: InputTree,
    ) -> None:
        self._stub = stub
        self._blobs = blobs
        self._uploads = uploads
        self._request = pb.ClaimInputRequest(claim=secrets.token_hex(32), **name._asdict())
        self._tree = tree
        self._stored: dict[str, StoredPart] = {}
        """The parts of the entry in the region, of the old version and the new one."""
        self._complete: InputIndex | None = None
        self._reply = pb.ClaimInputResponse()

    async def find_pinned(self) -> SourceVersion | None:
        """Write the listing of a pinned version, if the region has it for these credentials."""
        with self._optional("look up"):
            await self._claim()
            if description := (await self._index()).description:
                found: _Description = msgspec.msgpack.decode(description, type=_Description)
                version, files = found
                await asyncio.to_thread(write_listing, self._tree.root, files)
                return version
        return None

    async def restore(self, version: SourceVersion, field: str, progress: ProgressSink) -> None:
        """Add the parts that the region has. First wait for a node that is adding this version."""
        self._describe(version)
        clock = asyncio.get_running_loop().time
        started_s = clock()
        with self._optional("read"):
            while await self._claim() == pb.CLAIM_OUTCOME_WAIT:
                # The holder counts each byte twice: for its download and for its upload.
                done = min(self._reply.done_bytes // 2, version.size)
                progress(StagingProgress(ProgressStep.FETCHING, field, done, version.size))
                if clock() - started_s > MAX_LAG_S + 2 * done / MIN_BYTES_PER_S:
                    return
                await asyncio.sleep(POLL_S)
            meter = TransferMeter(field)
            await self.keep_claim(self._download(lambda done: progress(meter(done, version.size))))

    def report(self, done_bytes: int) -> None:
        """Note the progress of the download from the origin."""
        self._request.done_bytes = max(done_bytes, self._request.done_bytes)

    async def keep_claim(self, work: Awaitable[object]) -> None:
        """Await `work`. Meanwhile report its progress, so that other nodes go on waiting."""

        async def renew() -> None:
            while True:
                await asyncio.sleep(RENEW_S)
                if self._is_granted:
                    with self._optional("claim"):
                        await self._claim()

        await wait_first(work, renew())

    async def publish(self, version: SourceVersion | None, *, is_pinned: bool) -> None:
        """Upload what the region lacks, and end the claim. `version` is None after a failure."""
        current_watch.set(None)  # The run does not wait for this.
        try:
            with self._optional("add"):
                if version is not None:
                    self._describe(version)
                    if await self._claim() == pb.CLAIM_OUTCOME_GRANTED:
                        await self.keep_claim(self._upload(version, is_pinned=is_pinned))
        finally:
            if self._is_granted:
                timeout_s = PART_TIMEOUT_S if self._complete else RELEASE_TIMEOUT_S
                with self._optional("release"):
                    async with asyncio.timeout(timeout_s):
                        await self._release()

    async def _release(self) -> None:
        """Also store an incomplete index: its blobs count against the limit, and can be used."""
        request = pb.ReleaseInputRequest(
            claim=self._request.claim, is_complete=bool(self._complete)
        )
        if self._complete or self._stored:
            index = self._complete or InputIndex(parts=self._stored)
            blob = Bytes(encode_input_index(self._reply.entry_id, index))
            await self._blobs.send_chunk(blob)
            request.index = blob.sha256
        await self._stub().ReleaseInput(request)

    @property
    def _is_granted(self) -> bool:
        return self._reply.outcome == pb.CLAIM_OUTCOME_GRANTED

    def _describe(self, version: SourceVersion) -> None:
        self._request.version = hashlib.sha256(version.id.encode()).hexdigest()
        self._request.size_bytes = version.size

    async def _claim(self) -> int:
        self._reply = await self._stub().ClaimInput(self._request, timeout=CALL_TIMEOUT_S)
        return self._reply.outcome

    async def _index(self) -> InputIndex:
        digest, entry_id = self._reply.index, self._reply.entry_id
        if digest:
            blob = await self._read(digest, lambda: self._blobs.get(digest, MAX_INDEX_BYTES))
            if blob is not None:
                return await asyncio.to_thread(decode_input_index, entry_id, blob)
        return InputIndex()

    async def _read[T](self, sha256: str, read: Callable[[], Awaitable[T]]) -> T | None:
        """Read a blob. If it is missing or damaged, return None and have the entry replaced."""
        with suppress(CallerError):
            async with asyncio.timeout(PART_TIMEOUT_S):
                # The region would ask the federation for a missing blob.
                if await self._blobs.has_all([sha256]):
                    return await read()
        self._request.damaged_index = self._reply.index
        return None

    async def _download(self, on_done: Callable[[int], None]) -> None:
        header_bytes = len(self._reply.entry_id)
        index = await self._index()

        async def fetch(part: InputPart) -> tuple[InputPart, bytes]:
            stored = index.parts.get(part_key(part))
            if stored is None or not await asyncio.to_thread(self._tree.lacks, part):
                return part, b""
            size = header_bytes + sum(each.size for each in part)
            read = partial(self._blobs.read_chunk, stored.sha256, size)
            return part, await self._read(stored.sha256, read) or b""

        if not index.parts:
            return
        async with aclosing(self._each_part(fetch, _DOWNLOADS)) as results:
            async for part, blob in results:
                if blob:
                    await asyncio.to_thread(
                        self._tree.append, part, memoryview(blob)[header_bytes:]
                    )
                    self._request.done_bytes += len(blob) - header_bytes
                    on_done(self._request.done_bytes)

    async def _upload(self, version: SourceVersion, *, is_pinned: bool) -> None:
        entry_id = self._reply.entry_id
        self._stored = dict((await self._index()).parts)
        parts: dict[str, StoredPart] = {}

        def read(part: InputPart) -> Bytes:
            return Bytes(b"".join([entry_id.encode(), *self._tree.read(part)]))

        async def send(part: InputPart) -> None:
            key = part_key(part)
            stored = self._stored.get(key)
            async with self._uploads, asyncio.timeout(PART_TIMEOUT_S):
                if stored is None or not await self._blobs.has_all([stored.sha256]):
                    blob = await asyncio.to_thread(read, part)
                    await self._blobs.send_chunk(blob)
                    stored = StoredPart(blob.sha256, blob.size)
            parts[key] = self._stored[key] = stored
            self._request.done_bytes += stored.size

        async with aclosing(self._each_part(send, MAX_UPLOADS)) as results:
            async for _ in results:
                if not self._is_granted:
                    return
        description = await asyncio.to_thread(self._description, version) if is_pinned else b""
        self._complete = InputIndex(parts=parts, description=description)

    def _description(self, version: SourceVersion) -> bytes:
        root = self._tree.root
        if (root / LISTING).stat().st_size > MAX_INDEX_BYTES // 2:
            return b""
        return msgspec.msgpack.encode((version, list(read_listing(root))))

    async def _each_part[T](
        self, work: Callable[[InputPart], Awaitable[T]], window: int
    ) -> AsyncGenerator[T]:
        parts = split_input(read_listing(self._tree.root))
        while batch := await asyncio.to_thread(lambda: list(islice(parts, _BATCH_PARTS))):
            async with aclosing(in_order(map(work, batch), window)) as results:
                async for result in results:
                    yield result

    @contextmanager
    def _optional(self, action: str) -> Iterator[None]:
        request = self._request
        outer = current_scope.set(
            BlobScope(task=request.task, run=request.run, claim=request.claim)
        )
        try:
            yield
        except (grpc.aio.AioRpcError, IntertieError, OSError, ValueError) as exc:
            why = exc.details() if isinstance(exc, grpc.aio.AioRpcError) else type(exc).__name__
            _log.warning("site cache not used", action=action, task=request.task, why=why)
        finally:
            current_scope.reset(outer)
