"""Watch a prefix across outages, delivering each change exactly once.

`WatchCursor` tracks the position and `follow` does the I/O. After a broken stream, the watch
resumes at the next revision, on another member if possible. If it cannot resume, it lists the
prefix again and sends a `Resync`. That happens if the revision was compacted, the cluster was
replaced, or a backup was restored. A restored cluster may already have passed the old revision, so
the watch also checks that the last delivered write is still in the history.

To detect a dead stream, the watch requests a progress notification at every heartbeat. The response
never advances the cursor: before 3.4.25 and 3.5.8, etcd could report a revision whose events it had
not yet sent (etcd issue 15220).
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from enum import Enum

import grpc.aio
import structlog

from intertie.api.etcd.v3 import etcd_pb2 as pb
from intertie.base.backoff import Backoff
from serverlib.etcd.channels import CallEndedError, EtcdLimits, EtcdMember, EtcdMembers, Stream
from serverlib.etcd.interface import (
    KeyDeleted,
    KeyEntry,
    KeyListing,
    KeyWritten,
    Resync,
    WatchEvent,
    revision_of,
)
from serverlib.etcd.reads import ClusterRevision, read_at, read_head, read_prefix
from serverlib.etcd.rpc import RANGE, WATCH, change_from_pb, prefix_range

_log = structlog.get_logger(__name__)
_STREAM_ERRORS = (grpc.aio.AioRpcError, CallEndedError, TimeoutError)


class WatchAction(Enum):
    """What to do after a response."""

    CONTINUE = "continue"
    REOPEN = "open another stream at the next revision"
    RELIST = "changes may be missing; list the prefix again"


@dataclass(frozen=True, slots=True)
class WatchEvents:
    """A watch response, in plain values."""

    events: tuple[KeyWritten | KeyDeleted, ...] = ()
    cancelled: bool = False
    compact_revision: int = 0


@dataclass(slots=True)
class WatchCursor:
    """The position of a watch. Exactly the events up to `head.revision` have been delivered.

    `last` is the newest delivered write, if any.
    """

    head: ClusterRevision
    last: KeyEntry | None = None

    def is_consistent_with(self, head: ClusterRevision) -> bool:
        """Return whether `head` is from the same cluster and is not behind the cursor."""
        return head.cluster_id == self.head.cluster_id and head.revision >= self.head.revision

    def advance(self, batch: WatchEvents) -> tuple[WatchAction, Sequence[KeyWritten | KeyDeleted]]:
        """Advance over a response. Return the next action and the changes to deliver."""
        if batch.cancelled:
            compacted = batch.compact_revision > 0
            return (WatchAction.RELIST if compacted else WatchAction.REOPEN), ()
        fresh = [event for event in batch.events if revision_of(event) > self.head.revision]
        if fresh:
            self.head = ClusterRevision(self.head.cluster_id, revision_of(fresh[-1]))
            written = [event.entry for event in fresh if isinstance(event, KeyWritten)]
            self.last = written[-1] if written else self.last
        return WatchAction.CONTINUE, fresh


async def follow(
    cluster: EtcdMembers, prefix: str, limits: EtcdLimits
) -> AsyncGenerator[WatchEvent]:
    """Yield the state of a prefix, then every change, until the cluster is closed."""
    cursor: WatchCursor | None = None
    backoff = Backoff(limits.backoff_s, limits.backoff_max_s)
    while not cluster.closed:
        member = await cluster.connected(limits.attempt_s)
        if member is None:
            continue
        try:
            if cursor is None or not await _can_resume(member, cursor, limits):
                head, listing = await _listing(member, prefix, limits)
                is_older = cursor is not None  # compaction resets the cursor to None
                newest = max(listing.entries, key=lambda e: e.mod_revision, default=None)
                cursor = WatchCursor(head, newest)
                yield Resync(listing.revision, listing.entries, is_older)
            # Newer servers answer no progress request until the first revision of a watch exists.
            # The cursor drops the events that this repeats.
            stream = _batches(member, prefix, cursor.head.revision, limits)
            async with contextlib.aclosing(stream):
                async for batch in stream:
                    backoff.reset()
                    action, events = cursor.advance(batch)
                    for event in events:
                        yield event
                    if action is not WatchAction.CONTINUE:
                        cursor = None if action is WatchAction.RELIST else cursor
                        break
        except _STREAM_ERRORS as exc:
            _log.info(
                "etcd watch interrupted",
                prefix=prefix,
                endpoint=member.target,
                error=_describe_error(exc),
            )
            cluster.demote(member)
        await backoff.wait()


async def _can_resume(member: EtcdMember, cursor: WatchCursor, limits: EtcdLimits) -> bool:
    """Return whether the member's history is consistent with the delivered events."""

    async def read(request: pb.RangeRequest) -> pb.RangeResponse:
        return await member.call(RANGE, request, timeout_s=limits.attempt_s)

    if not cursor.is_consistent_with(await read_head(read)):
        return False
    if cursor.last is None:
        return True
    try:
        return await read_at(read, cursor.last.key, cursor.last.mod_revision) == cursor.last
    except grpc.aio.AioRpcError as exc:
        if exc.code() is grpc.StatusCode.OUT_OF_RANGE:
            return True  # compacted; the watch reports this if it matters
        raise


async def _listing(
    member: EtcdMember, prefix: str, limits: EtcdLimits
) -> tuple[ClusterRevision, KeyListing]:
    return await read_prefix(
        lambda request: member.call(RANGE, request, timeout_s=limits.attempt_s),
        prefix,
        page_keys=limits.page_keys,
    )


async def _batches(
    member: EtcdMember, prefix: str, start_revision: int, limits: EtcdLimits
) -> AsyncGenerator[WatchEvents]:
    """Yield the responses of one stream. Raises one of `_STREAM_ERRORS` on failure or timeout."""
    first, end = prefix_range(prefix)
    create = pb.WatchCreateRequest(key=first, range_end=end, start_revision=start_revision)
    stream = member.stream(WATCH)
    async with asyncio.timeout(limits.idle_timeout_s):
        await stream.send(pb.WatchRequest(create_request=create))
    heartbeats = asyncio.create_task(_request_progress(stream, limits.heartbeat_s))
    try:
        while True:
            async with asyncio.timeout(limits.idle_timeout_s):
                response = await stream.receive()
            if response.events or response.canceled:
                yield _batch_from_pb(response)
    finally:
        heartbeats.cancel()
        stream.close()
        await asyncio.gather(heartbeats, return_exceptions=True)


async def _request_progress(
    stream: Stream[pb.WatchRequest, pb.WatchResponse], heartbeat_s: float
) -> None:
    """Request progress at every heartbeat. If a write fails, the reader times out."""
    with contextlib.suppress(*_STREAM_ERRORS):
        while True:
            await asyncio.sleep(heartbeat_s)
            await stream.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))


def _describe_error(exc: Exception) -> str:
    if isinstance(exc, grpc.aio.AioRpcError):
        return f"{exc.code().name}: {exc.details()}"
    return str(exc) or "idle timeout"


def _batch_from_pb(response: pb.WatchResponse) -> WatchEvents:
    return WatchEvents(
        events=tuple(change_from_pb(event) for event in response.events),
        cancelled=response.canceled,
        compact_revision=response.compact_revision,
    )
