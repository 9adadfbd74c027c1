"""The client of an audit log, of a federation's for admins, of a region's for its operators."""

from collections.abc import AsyncIterator
from functools import partial

from intertie.api.federation.v1 import audit_service_pb2 as pb
from intertie.api.federation.v1.audit_service_pb2_grpc import AuditServiceStub
from intertie.audit.entry import AuditEntry, AuditFilter
from intertie.audit.export import ExportHeader
from intertie.ports import StoredEvent
from intertie.sdk.calls.client import ServiceClient
from intertie.wire.audit import ENTRY, EVENT, HEADER
from intertie.wire.scalars import fill_timestamp

PAGE = 200


class AuditClient(ServiceClient):
    """See the module's text."""

    async def list_entries(self, wanted: AuditFilter) -> AsyncIterator[AuditEntry]:
        """Entries that match, oldest first."""
        request = pb.ListAuditEntriesRequest(
            page_size=PAGE,
            kinds=[f"AUDIT_KIND_{kind.name}" for kind in sorted(wanted.kinds)],
            actor=wanted.actor,
            subject=wanted.subject,
            action=wanted.action,
        )
        fill_timestamp(wanted.since_ms, request.start_time)
        fill_timestamp(wanted.before_ms, request.end_time)
        async for page in self.connection.pages(AuditServiceStub, "ListAuditEntries", request):
            for entry in page.entries:
                yield ENTRY.from_pb(entry)

    async def export(
        self, *, audit_only: bool = False
    ) -> AsyncIterator[ExportHeader | StoredEvent]:
        """All chained logs: first whose they are and where they end, then entry by entry."""
        request = pb.ExportLogsRequest(audit_only=audit_only)
        reopen = partial(self.connection.stream, AuditServiceStub, "ExportLogs", request)
        header: ExportHeader | None = None
        remaining: dict[int, range] = {}
        # A reopened export starts over. Skip what was delivered, and what the first header lacks.
        parts = self.connection.resumed(reopen, patience_s=self.connection.patience.retry_s)
        async for part in parts:
            if header is None:
                header = HEADER.from_pb(part.header)
                remaining = {head.shard: range(head.seq + 1) for head in header.heads}
                yield header
            for event in map(EVENT.from_pb, part.entries):
                if event.seq in remaining.get(event.shard, ()):
                    remaining[event.shard] = range(event.seq + 1, remaining[event.shard].stop)
                    yield event
