"""Serve the region's cache of remote inputs. Nodes fill it; the region never contacts an origin."""

import asyncio
import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress

from intertie.api.agent.v1 import site_cache_service_pb2 as pb
from intertie.api.agent.v1.site_cache_service_pb2_grpc import SiteCacheServiceServicer
from intertie.base.background import cancel_and_wait
from intertie.base.codec import decoder, encode_body
from intertie.base.interfaces import Change, Clock, Delete, Put, ShardCommit
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.rules.residency.cache_keys import KEY_LENGTH
from regional.domain.events import SiteCacheChanged
from regional.domain.rows import CACHED_INPUT, SHARD
from regional.domain.site_cache import CachedInput, InputClaim, SiteCacheState
from regional.server.pilot_access import PilotBlobs
from regional.server.secrets import Ranks
from serverlib.blobs.input_index import MAX_INDEX_BYTES, decode_input_index
from serverlib.blobs.store import check_digests
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop

_decode = decoder(CachedInput)
_log = logger(__name__)


class SiteCacheServicer(SiteCacheServiceServicer):
    """Implements SiteCacheService. Call `load` first.

    Args:
        commit_loop: Provides the store, and receives the summary for routing.
        ranks: Finds the run that needs an input.
        access: The region's blobs, and which of them a pilot may see.
        clock: The time source.
        max_bytes: The size of the cache.
        free_bytes: Returns the free space of the blob store.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        ranks: Ranks,
        access: PilotBlobs,
        clock: Clock,
        max_bytes: int,
        free_bytes: Callable[[], int],
    ) -> None:
        self._commit_loop = commit_loop
        self._ranks = ranks
        self._access = access
        self._blobs = access.store
        self._clock = clock
        self._free_bytes = free_bytes
        self._state = SiteCacheState(max_bytes)
        self._lock = asyncio.Lock()
        self._deleting: dict[asyncio.Task[None], str] = {}

    async def load(self) -> None:
        """Read the stored entries."""
        async for row in self._commit_loop.store.scan(SHARD, CACHED_INPUT):
            self._state.entries[row.key] = _decode(row.body)
        self._commit_loop.post(SiteCacheChanged(self._state.summary()))

    async def stop(self) -> None:
        """Stop deleting blobs. The rest expire like any blob that no run needs."""
        await cancel_and_wait(*self._deleting)

    async def expire(self, retention_ms: int) -> int:
        """Evict the entries that were not used for this long, and return their number."""
        async with self._lock:
            before_ms = self._clock.now().utc_ms - retention_ms
            expired = [e for e in self._state.entries.values() if e.used_ms < before_ms]
            await self._evict(expired)
        return len(expired)

    async def ClaimInput(
        self, request: pb.ClaimInputRequest, context: Context
    ) -> pb.ClaimInputResponse:
        optional = filter(None, (request.version, request.credentials))
        check_digests([request.claim, request.source, *optional])
        if len(request.cache_key) not in (0, KEY_LENGTH):
            raise invalid("cache_key", f"must have {KEY_LENGTH} characters")
        if request.size_bytes < 0:
            raise invalid("size_bytes", "is negative")
        node = caller().name
        async with self._lock:
            self._state.expire_claims(self._clock.now().utc_ms)
            held = self._state.claims.get(request.claim)
            if held is not None and held.node == node:
                return await self._renew(held, request)
            response = await self._claim(node, request)
        if response.index and self._access.is_restricted(node):
            self._access.grant(node, await self._digests(response.entry_id, response.index))
        return response

    async def ReleaseInput(
        self, request: pb.ReleaseInputRequest, context: Context
    ) -> pb.ReleaseInputResponse:
        async with self._lock:
            claim = self._state.claims.get(request.claim)
            if claim is None or claim.node != caller().name:
                raise error(Reason.NOT_FOUND, "The claim has expired.")
            del self._state.claims[request.claim]
            if request.index:
                await self._replace(claim, request.index, is_complete=request.is_complete)
        return pb.ReleaseInputResponse()

    async def _claim(self, node: str, request: pb.ClaimInputRequest) -> pb.ClaimInputResponse:
        run = next((r for r in self._ranks(request.task, request.run) if r.node == node), None)
        if run is None:
            raise error(Reason.NOT_FOUND, f"Node {node} holds no such run.")
        wanted = CachedInput(
            id=_entry_id(run.project, request.source),
            project=run.project,
            version=request.version,
            size=request.size_bytes,
            cache_key=request.cache_key,
            used_ms=self._clock.now().utc_ms,
            readers=(request.credentials,) if request.credentials else (),
        )
        if self._access.is_restricted(node):
            # A task may have taken this pilot's identity. Its check of access then proves nothing,
            # and only the same user's other pilots may read its uploads.
            entry = self._state.entries.get(wanted.id)
            is_allowed = entry and entry.satisfies(wanted) and entry.knows_reader(wanted)
            if entry and is_allowed and entry.index != request.damaged_index:
                await self._put(changed(entry, used_ms=wanted.used_ms))
                return self._response(pb.CLAIM_OUTCOME_CACHED, wanted)
            wanted = changed(
                wanted, id=_entry_id(wanted.id, "without a sandbox", run.request.cache_owner)
            )
        if (entry := self._state.entries.get(wanted.id)) is not None:
            if entry.version and entry.index == request.damaged_index:
                await self._put(changed(entry, version=""))
            elif entry.satisfies(wanted):
                await self._put(entry.used_by(wanted))
                return self._response(pb.CLAIM_OUTCOME_CACHED, wanted)
        if not wanted.version:
            return pb.ClaimInputResponse(outcome=pb.CLAIM_OUTCOME_REFUSED)
        other = self._state.claim_on(wanted.id)
        if other is not None and other.wanted.version == wanted.version:
            return pb.ClaimInputResponse(outcome=pb.CLAIM_OUTCOME_WAIT, done_bytes=other.done_bytes)
        if other is not None or not await self._make_space(wanted):
            return self._response(pb.CLAIM_OUTCOME_REFUSED, wanted)
        if wanted.id in self._deleting.values():  # The new version may have the same blobs.
            return pb.ClaimInputResponse(outcome=pb.CLAIM_OUTCOME_WAIT)
        claim = InputClaim(node=node, wanted=wanted, progressed_ms=wanted.used_ms)
        self._state.claims[request.claim] = claim
        return self._response(pb.CLAIM_OUTCOME_GRANTED, wanted)

    async def _renew(
        self, claim: InputClaim, request: pb.ClaimInputRequest
    ) -> pb.ClaimInputResponse:
        if request.size_bytes > claim.wanted.size:  # The origin had not stated the size.
            claim = changed(claim, wanted=changed(claim.wanted, size=request.size_bytes))
            if not await self._make_space(claim.wanted):
                del self._state.claims[request.claim]
                return pb.ClaimInputResponse(outcome=pb.CLAIM_OUTCOME_REFUSED)
        if request.done_bytes > claim.done_bytes:
            now_ms = self._clock.now().utc_ms
            claim = changed(claim, done_bytes=request.done_bytes, progressed_ms=now_ms)
        self._state.claims[request.claim] = claim
        return self._response(pb.CLAIM_OUTCOME_GRANTED, claim.wanted)

    def _response(self, outcome: pb.ClaimOutcome, wanted: CachedInput) -> pb.ClaimInputResponse:
        index = self._state.entries.get(wanted.id, wanted).index
        return pb.ClaimInputResponse(outcome=outcome, entry_id=wanted.id, index=index)

    async def _make_space(self, wanted: CachedInput) -> bool:
        evicted = self._state.evictions_for(wanted, await asyncio.to_thread(self._free_bytes))
        if evicted is None:
            _log.info("no space in the site cache", project=wanted.project, bytes=wanted.size)
            return False
        await self._evict(evicted)
        return True

    async def _replace(self, claim: InputClaim, index: str, *, is_complete: bool) -> None:
        wanted = claim.wanted
        sizes = await self._digests(wanted.id, index)
        # Readers get access to the listed blobs, so a pilot may list only those that it can see.
        if not sizes or not self._access.is_granted(claim.node, sizes):
            raise invalid("index", "is not a list of blobs that this node has uploaded")
        old = self._state.entries.get(wanted.id)
        # The index can make the entry larger than its claim. The next claim evicts the difference.
        max_bytes = wanted.size + MAX_INDEX_BYTES + (old.size if old else 0)
        size = max(0, min(sum(sizes.values()), max_bytes))
        version = wanted.version if is_complete else ""
        await self._put(changed(wanted, index=index, size=size, version=version))
        if old is not None:
            self._delete_later(old, keep=sizes)

    async def _digests(self, entry_id: str, index: str) -> dict[str, int]:
        """Return the sizes of an index and its blobs by digest. Empty if the index is damaged."""
        try:
            blob = await self._blobs.get(index, MAX_INDEX_BYTES)
            parts = (await asyncio.to_thread(decode_input_index, entry_id, blob)).parts
        except CallerError:
            return {}
        return {**{part.sha256: part.size for part in parts.values()}, index: len(blob)}

    async def _put(self, entry: CachedInput) -> None:
        self._state.entries[entry.id] = entry
        await self._commit([Put(CACHED_INPUT, entry.id, encode_body(entry))])

    async def _evict(self, entries: list[CachedInput]) -> None:
        for entry in entries:
            self._delete_later(self._state.entries.pop(entry.id), keep=())
        if entries:
            await self._commit([Delete(CACHED_INPUT, entry.id) for entry in entries])

    async def _commit(self, changes: list[Change]) -> None:
        self._commit_loop.post(SiteCacheChanged(self._state.summary()))
        epoch = self._commit_loop.heads[SHARD].epoch
        await self._commit_loop.store.commit([ShardCommit(SHARD, epoch, 0, changes)])

    def _delete_later(self, entry: CachedInput, keep: Iterable[str]) -> None:
        task = asyncio.create_task(self._delete(entry, keep))
        self._deleting[task] = entry.id
        task.add_done_callback(self._deleting.pop)

    async def _delete(self, entry: CachedInput, keep: Iterable[str]) -> None:
        try:
            for sha256 in (await self._digests(entry.id, entry.index)).keys() - keep:
                with suppress(CallerError):  # It is already gone.
                    await self._delete_blob(entry.id, sha256)
        except IntertieError as exc:
            _log.warning("blobs of an evicted input stay until they expire", error=exc.message)

    async def _delete_blob(self, entry_id: str, sha256: str) -> None:
        """Check the blob first, so that a false index cannot delete the data of a run."""
        async with self._blobs.lock(sha256):
            head = [data async for data in self._blobs.read(sha256, 0, len(entry_id))]
            if b"".join(head) == entry_id.encode():
                await self._blobs.delete(sha256)


def _entry_id(*names: str) -> str:
    return hashlib.sha256("\0".join(names).encode()).hexdigest()
