"""AuditService: what the audit log says, and all logs as they are for whoever verifies them.

A replica and a regional scheduler serve it alike, each for its own logs.
"""

from collections.abc import AsyncIterator, Callable, Sequence

from google.protobuf.json_format import MessageToJson

from intertie.api.federation.v1 import audit_service_pb2 as pb
from intertie.api.federation.v1 import audit_service_pb2_grpc as pb_grpc
from intertie.audit.entry import AUDIT, AuditEntry, Head, Kind, Wanted
from intertie.audit.export import ExportHeader
from intertie.audit.heads import heads_of
from intertie.audit.log import AuditLog
from intertie.errors import Reason, error, invalid
from intertie.ports import Clock, StoredEvent
from intertie.transport.call import Context, caller
from intertie.wire.audit import ENTRY, EVENT, HEAD, HEADER
from intertie.wire.scalars import ms_of_timestamp
from intertie.wire.tokens import Tokens

MAX_PAGE, PAGE = 1_000, 100
LOOK = 20_000
"""Entries that one call of a list looks at; a page may be empty and have a next one."""
SENT = 200
"""Entries in one message of an export."""
SOONEST_MS = 2_000
"""Between two heads that one region tells."""
_PREFIX = "AUDIT_KIND_"


class AuditServicer(pb_grpc.AuditServiceServicer):
    """See the module's text.

    Args:
        log: the audit log.
        clock: what time it is.
        tokens: seals page tokens.
        service: federation or regional.
        id_: the region's id, or the federation's trust domain.
        shards: the logs of changes.
    """

    def __init__(
        self,
        log: AuditLog,
        clock: Clock,
        tokens: Tokens,
        *,
        service: str,
        id_: str,
        shards: Callable[[], Sequence[int]],
    ) -> None:
        self._log = log
        self._clock = clock
        self._tokens = tokens
        self._service = service
        self._id = id_
        self._shards = shards
        self._told_ms: dict[str, int] = {}

    async def ListAuditEntries(
        self, request: pb.ListAuditEntriesRequest, context: Context
    ) -> pb.ListAuditEntriesResponse:
        """Entries that match, oldest first."""
        del context
        if not 0 <= request.page_size <= MAX_PAGE:
            raise invalid("page_size", f"{request.page_size} is not between 0 and {MAX_PAGE}")
        wanted, bound = _wanted(request), _bound(request)
        token, more = request.page_token, ""
        after = int(self._tokens.open("audit", bound, token, "page_token")) if token else 0
        found: list[AuditEntry] = []
        looked_at = 0
        async for entry in self._log.read(after):
            if looked_at == LOOK or len(found) == (request.page_size or PAGE):
                more = self._tokens.seal("audit", bound, str(entry.seq - 1).encode())
                break
            looked_at += 1
            if wanted.matches(entry):
                found.append(entry)
        return pb.ListAuditEntriesResponse(
            entries=[ENTRY.to_pb(entry) for entry in found], next_page_token=more
        )

    async def ExportLogs(
        self, request: pb.ExportLogsRequest, context: Context
    ) -> AsyncIterator[pb.ExportLogsResponse]:
        """All logs up to where they are now; the audit log's end first, for it cites the others."""
        del context
        shards = (AUDIT,) if request.audit_only else (AUDIT, *sorted(self._shards()))
        heads = await heads_of(self._log.store, shards)
        header = ExportHeader(
            service=self._service,
            id=self._id,
            at_ms=self._clock.now().utc_ms,
            heads=tuple(heads),
        )
        yield pb.ExportLogsResponse(header=HEADER.to_pb(header))
        for head in heads:
            async for events in self._until(head):
                yield pb.ExportLogsResponse(entries=[EVENT.to_pb(event) for event in events])

    async def _until(self, head: Head) -> AsyncIterator[Sequence[StoredEvent]]:
        after = 0
        while after < head.seq:
            events = await self._log.store.events(head.shard, after, limit=SENT)
            assert events, "the newest entry of a log is never forgotten"
            after = events[-1].seq
            yield [event for event in events if event.seq <= head.seq]

    async def ExchangeHeads(
        self, request: pb.ExchangeHeadsRequest, context: Context
    ) -> pb.ExchangeHeadsResponse:
        """Write down where a region's audit log stands, and say where ours does."""
        del context
        who, now_ms = caller(), self._clock.now().utc_ms
        head = HEAD.from_pb(request.head, "head")
        if head.shard != AUDIT or head.seq < 1 or len(head.link) != 64:
            raise invalid("head", "must be the last entry of an audit log")
        subject = f"regions/{who.region}"
        if now_ms - self._told_ms.get(subject, 0) < SOONEST_MS:
            raise error(
                Reason.RATE_LIMITED,
                f"{subject} has told its head within the last {SOONEST_MS // 1000} s.",
                remedy="Tell it later.",
                retry_after_ms=SOONEST_MS,
            )
        self._told_ms[subject] = now_ms
        await self._log.append(told(str(who), subject, head, now_ms))
        (own,) = await heads_of(self._log.store, (AUDIT,))
        return pb.ExchangeHeadsResponse(head=HEAD.to_pb(own))


def told(who: str, subject: str, head: Head, at_ms: int) -> AuditEntry:
    """The entry about another service's head."""
    return AuditEntry(kind=Kind.TOLD, at_ms=at_ms, actor=who, subject=subject, heads=(head,))


def _bound(request: pb.ListAuditEntriesRequest) -> tuple[str]:
    """What a page token is good for: the same question."""
    question = pb.ListAuditEntriesRequest()
    question.CopyFrom(request)
    question.page_token, question.page_size = "", 0
    return (MessageToJson(question),)


def _wanted(request: pb.ListAuditEntriesRequest) -> Wanted:
    kinds = frozenset(_kind(value) for value in request.kinds)
    return Wanted(
        since_ms=ms_of_timestamp(request.start_time),
        before_ms=ms_of_timestamp(request.end_time),
        kinds=kinds,
        actor=request.actor,
        subject=request.subject,
        act=request.act,
    )


def _kind(value: int) -> Kind:
    try:
        return Kind(pb.AuditKind.Name(value).removeprefix(_PREFIX).lower())
    except ValueError:
        raise invalid("kinds", f"{value} is no kind of entry") from None
