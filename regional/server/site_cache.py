"""Serve the region's cache of remote inputs. Nodes fill it; the region never contacts an origin."""

import asyncio
import hashlib

from intertie.api.agent.v1 import site_cache_service_pb2 as pb
from intertie.api.agent.v1.site_cache_service_pb2_grpc import SiteCacheServiceServicer
from intertie.base.codec import decoder, encode_body
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.rules.residency.cache_keys import KEY_LENGTH
from regional.domain.events import SiteCacheChanged
from regional.domain.site_cache import CachedInput, InputClaim, SiteCacheState
from regional.server.node_blobs import NodeBlobs
from regional.server.secrets import Ranks
from serverlib.blobs.input_index import MAX_INDEX_BYTES, decode_input_index
from serverlib.blobs.references import Reference, StorageClass
from serverlib.blobs.store import check_digests
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop

INPUTS = "inputs"
"""The owner of the references. Each has the ID of its entry as its name."""

_decode = decoder(CachedInput)
_log = logger(__name__)


class SiteCacheServicer(SiteCacheServiceServicer):
    """Implements SiteCacheService. Call `load` first.

    Args:
        commit_loop: Receives the summary for routing.
        ranks: Finds the run that needs an input.
        access: The region's blobs, and which of them a pilot may see.
        clock: The time source.
        max_bytes: The size of the cache.
        keep_ms: How long an entry stays after its last use, unless its space is needed.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        ranks: Ranks,
        access: NodeBlobs,
        clock: Clock,
        max_bytes: int,
        keep_ms: int,
    ) -> None:
        self._commit_loop = commit_loop
        self._ranks = ranks
        self._access = access
        self._references = access.references
        self._clock = clock
        self._keep_ms = keep_ms
        self._state = SiteCacheState(max_bytes)
        self._lock = asyncio.Lock()
        self._references.on_dropped.append(self._on_dropped)
        access.claim_lease = self._claim_lease

    async def load(self) -> None:
        """Read the stored entries."""
        async for page in self._references.of_class(StorageClass.CACHE):
            entries = (_decode(each.detail) for each in page if each.owner == INPUTS)
            self._state.entries |= {entry.id: entry for entry in entries}
        self._commit_loop.post(SiteCacheChanged(self._state.summary()))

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
        if self._access.is_restricted(node) and (
            entry := self._state.entries.get(response.entry_id)
        ):
            self._access.grant(node, await self._references.blobs_of(self._reference(entry)))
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
            await self._references.drop(self._lease(claim.wanted))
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
        space = self._access.space
        evicted = self._state.evictions_for(wanted, (await space.measure())[1], space.is_home)
        if evicted is None or not await space.is_within_share(wanted.project, wanted.size):
            _log.info("no space in the site cache", project=wanted.project, bytes=wanted.size)
            return False
        for entry in evicted:
            await self._references.drop(self._reference(entry))
        return True

    async def _replace(self, claim: InputClaim, index: str, *, is_complete: bool) -> None:
        wanted = claim.wanted
        blob = await self._references.blobs.of(wanted.project).get(index, MAX_INDEX_BYTES)
        parts = (await asyncio.to_thread(decode_input_index, wanted.id, blob)).parts
        listed = {index, *(part.sha256 for part in parts.values())}
        # Readers get access to the listed blobs, so a node may list only those of this input.
        held = await self._references.referenced_by(
            [self._lease(wanted), self._reference(wanted)], listed
        )
        if held != listed:
            raise invalid("index", "is not a list of blobs that this node has uploaded")
        sizes = await self._references.referenced_as(wanted.project, held)
        version = wanted.version if is_complete else ""
        entry = changed(wanted, index=index, size=sum(sizes.values()), version=version)
        await self._references.put(self._reference(entry), sizes)
        await self._put(entry)

    async def _put(self, entry: CachedInput) -> None:
        reference = self._reference(entry)
        if await self._references.update(
            reference, detail=reference.detail, expires_ms=reference.expires_ms
        ):
            self._state.entries[entry.id] = entry
            self._commit_loop.post(SiteCacheChanged(self._state.summary()))

    def _on_dropped(self, reference: Reference) -> None:
        if reference.owner == INPUTS and reference.name in self._state.entries:
            del self._state.entries[reference.name]
            self._commit_loop.post(SiteCacheChanged(self._state.summary()))

    def _reference(self, entry: CachedInput) -> Reference:
        reference = self._references.new(
            entry.project, INPUTS, entry.id, StorageClass.CACHE, self._keep_ms
        )
        return changed(reference, detail=encode_body(entry))

    def _lease(self, entry: CachedInput) -> Reference:
        return self._references.new(entry.project, INPUTS, f"claim/{entry.id}")

    def _claim_lease(self, claim_id: str) -> tuple[Reference, int] | None:
        claim = self._state.claims.get(claim_id)
        if claim is None or claim.node != caller().name:
            return None
        # The lease may also have what an earlier claim left.
        return self._lease(claim.wanted), 2 * (claim.wanted.size + MAX_INDEX_BYTES)


def _entry_id(*names: str) -> str:
    return hashlib.sha256("\0".join(names).encode()).hexdigest()
