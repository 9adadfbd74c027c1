"""The federation's MeteringService (docs/billing/metering.md)."""

import json
from collections.abc import AsyncIterator, Callable, Sequence

from federation.domain.billing.payers import project_name_error
from federation.server.billing.metering import statements
from federation.server.billing.metering.archiver import Archiver
from federation.server.billing.metering.array_totals import ArrayTotals
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.grants import Grants
from federation.server.billing.metering.logs import LogCatalog, MeteringLogs, is_visible
from federation.server.billing.metering.price_lists import PriceLists
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1 import metering_service_pb2_grpc as pb_grpc
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.log.merkle import leaf_hash
from intertie.billing.metering.log.tiles import MAX_ENTRY
from intertie.billing.metering.record_ids import MONTH
from intertie.billing.pricing.invoice import serial_of
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.names import PROJECT
from serverlib.metering.witness import request_origin
from serverlib.rpc.call import Context, caller

MAX_PUSH = 10_000
MAX_MESSAGE_BYTES = 1 << 20
"""Maximum bytes of entries per PullEntries message, well below gRPC's message limit."""
MAX_GROUPS = 10_000
MAX_GROUP_CHARS = 128


class MeteringServicer(pb_grpc.MeteringServiceServicer):
    """Implements MeteringService. See docs/reference/protocol.md for the methods.

    Args:
        logs: The mirror.
        origins: Lists the logs and checks access.
        billing: Holds the charges and invoices.
        grants: Finds grants.
        prices: Finds price lists.
        signer: Signs statements.
        archiver: Archives closed periods.
        check_payer: Raises NOT_FOUND for a payer that is not a known account or project.
    """

    def __init__(
        self,
        logs: MeteringLogs,
        origins: LogCatalog,
        billing: Billing,
        grants: Grants,
        prices: PriceLists,
        signer: StatementSigner,
        archiver: Archiver,
        check_payer: Callable[[str, Identity], None],
    ) -> None:
        self._logs = logs
        self._origins = origins
        self._billing = billing
        self._array_totals = ArrayTotals(billing.store)
        self._grants = grants
        self._prices = prices
        self._signer = signer
        self._archiver = archiver
        self._check_payer = check_payer

    # --- readers ---------------------------------------------------------------------------------

    async def PullEntries(
        self, request: pb.PullEntriesRequest, context: Context
    ) -> AsyncIterator[pb.PullEntriesResponse]:
        identity = caller()
        if request.start < 0 or request.end < 0:
            raise invalid("start" if request.start < 0 else "end", "must not be negative")
        for origin in self._origins.readable(request.origin, identity):
            size = (await self._logs.head(origin)).published_size
            end = min(request.end or size, size)
            async for start, leaves in self._logs.entries(origin, request.start, end):
                for response in _responses(origin, start, leaves, identity):
                    yield response

    async def FollowEntries(
        self, request: pb.FollowEntriesRequest, context: Context
    ) -> AsyncIterator[pb.FollowEntriesResponse]:
        identity, origin = caller(), request.origin
        self._origins.check_may_read(origin, identity)
        size = await self._logs.locate(origin, request.cursor) if request.cursor else 0
        while True:
            # Each page is read when the previous one is sent, so a slow reader needs no buffer.
            head = await self._logs.wait_for_size(origin, size + 1)
            async for start, leaves in self._logs.entries(origin, size, head.published_size):
                for page in _responses(origin, start, leaves, identity):
                    yield pb.FollowEntriesResponse(page=page)
            yield pb.FollowEntriesResponse(checkpoint=head.published)
            size = head.published_size

    async def GetLogCheckpoint(
        self, request: pb.GetLogCheckpointRequest, context: Context
    ) -> pb.GetLogCheckpointResponse:
        origins = self._origins.readable(request.origin, caller())
        notes = [(await self._logs.head(origin)).published for origin in origins]
        return pb.GetLogCheckpointResponse(notes=[note for note in notes if note])

    async def GetReceipt(
        self, request: pb.GetReceiptRequest, context: Context
    ) -> pb.GetReceiptResponse:
        identity = caller()
        self._origins.check_may_read(request.origin, identity)
        receipt = await self._logs.receipt(request.origin, request.seq)
        assert receipt.record is not None, "the mirror's receipts include the record"
        if not is_visible(receipt.record, identity):
            raise error(
                Reason.PERMISSION_DENIED,
                f"Record {request.seq} of {request.origin} belongs to another payer.",
                remedy="Request only records of your own project.",
            )
        return pb.GetReceiptResponse(receipt=receipt.encode())

    async def GetTrustFile(
        self, request: pb.GetTrustFileRequest, context: Context
    ) -> pb.GetTrustFileResponse:
        return pb.GetTrustFileResponse(
            trust=self._origins.trust_file(),
            grant_keys=self._grants.keys_file(self._origins.trust_domain),
            successions=self._origins.successions(),
        )

    async def GetGrants(
        self, request: pb.GetGrantsRequest, context: Context
    ) -> pb.GetGrantsResponse:
        signed = await self._grants.signed(list(request.sha256), caller())
        return pb.GetGrantsResponse(
            grants=[
                pb.SignedGrant(
                    grant=g.grant,
                    index=g.index,
                    proof=g.proof,
                    envelope=g.envelope,
                    observation=observation,
                )
                for g, observation in signed
            ]
        )

    async def PublishTariff(
        self, request: pb.PublishTariffRequest, context: Context
    ) -> pb.SignedPriceList:
        return await self._prices.publish(request, caller())

    async def GetPriceLists(
        self, request: pb.GetPriceListsRequest, context: Context
    ) -> pb.GetPriceListsResponse:
        return pb.GetPriceListsResponse(lists=self._prices.to_pb(request.version))

    async def GetStatement(
        self, request: pb.GetStatementRequest, context: Context
    ) -> pb.GetStatementResponse:
        payer = readable_payer(request.payer, caller(), self._origins)
        statements.check_hours(request.start_ms, request.end_ms)
        if len(request.groups) > MAX_GROUPS:
            raise invalid("groups", f"has more than {MAX_GROUPS} entries")
        if any(len(group) > MAX_GROUP_CHARS for group in request.groups):
            raise invalid("groups", "has an entry that is too long to be a task ID")
        # A project sees its own charges, even if another account pays them.
        who = ("", payer) if caller().role is Role.PROJECT and not request.payer else (payer, "")
        of = statements.ChargeSelection(
            *who, request.start_ms, request.end_ms, frozenset(request.groups)
        )
        await self._billing.catch_up()
        for problem in self._billing.errors.values():
            raise problem.with_traceback(None)
        statement = await statements.build(
            self._billing.store, self._array_totals, self._prices.all_versions, of
        )
        # Look for usage first: after a restore, the store may lack a project that has usage.
        if payer not in self._origins.regions and not json.loads(statement)["lines"]:
            self._check_payer(payer, caller())
        envelope = self._signer.sign(statements.PAYLOAD_TYPE, statement)
        return pb.GetStatementResponse(statement=statement, envelope=envelope)

    async def ClosePeriod(
        self, request: pb.ClosePeriodRequest, context: Context
    ) -> pb.ClosePeriodResponse:
        serial, warnings = await self._billing.close(request.period, early=request.early)
        return pb.ClosePeriodResponse(
            closed=serial >= 0, previous_serial=max(serial, 0), warnings=warnings
        )

    async def ImportInvoice(
        self, request: pb.ImportInvoiceRequest, context: Context
    ) -> pb.ImportInvoiceResponse:
        number, is_new = await self._billing.import_invoice(request.envelope)
        return pb.ImportInvoiceResponse(number=number, imported=is_new)

    async def PullInvoices(
        self, request: pb.PullInvoicesRequest, context: Context
    ) -> AsyncIterator[pb.PullInvoicesResponse]:
        payer = request.payer
        after = request.after_serial
        number = request.number
        if payer or caller().role is Role.PROJECT:
            payer = readable_payer(payer, caller(), self._origins)
        if request.period and not MONTH.fullmatch(request.period):
            raise invalid("period", f"{request.period[:40]!r} is not a month such as 2026-11")
        if not 0 <= after < await self._billing.issuer.next_serial(self._billing.store):
            remedy = "Check that the cursor belongs to this federation, or start again at 0."
            raise invalid("after_serial", f"{after} has not been issued", remedy=remedy)
        if number:
            after = serial_of(number) - 1
        async for invoice, stored in self._billing.store.invoices(
            request.period, payer, after=after
        ):
            if number not in ("", invoice.number):
                break
            data = self._signer.renewed(stored)
            for at in range(0, len(data), MAX_MESSAGE_BYTES):
                end = at + MAX_MESSAGE_BYTES
                yield pb.PullInvoicesResponse(data=data[at:end], last=end >= len(data))
            if number:
                return
        if number:
            message = f"There is no invoice {number[:40]!r} that you may read."
            raise error(Reason.NOT_FOUND, message, remedy="List them: intertie bill invoice")

    async def ArchiveLogs(
        self, request: pb.ArchiveLogsRequest, context: Context
    ) -> pb.ArchiveLogsResponse:
        await self._archiver.run()
        response = pb.ArchiveLogsResponse()
        for origin in self._origins.all_origins():
            head = await self._logs.head(origin)
            response.logs.add(origin=origin, size=head.published_size, archived_size=head.pruned)
        return response

    # --- regions ---------------------------------------------------------------------------------

    async def GetWitnessed(
        self, request: pb.GetWitnessedRequest, context: Context
    ) -> pb.GetWitnessedResponse:
        self._origins.check_own(request.origin, caller())
        head = await self._logs.head(request.origin)
        return pb.GetWitnessedResponse(
            note=head.witnessed, mirrored_size=head.mirrored, archived_size=head.pruned
        )

    async def AddLogCheckpoint(
        self, request: pb.AddLogCheckpointRequest, context: Context
    ) -> pb.AddLogCheckpointResponse:
        origin = request_origin(request.body)
        if origin:
            self._origins.check_own(origin, caller())
        decision = await self._logs.add_checkpoint(request.body)
        return pb.AddLogCheckpointResponse(
            status=decision.status, content_type=decision.content_type, body=decision.body
        )

    async def PushEntries(
        self, request: pb.PushEntriesRequest, context: Context
    ) -> pb.PushEntriesResponse:
        self._origins.check_own(request.origin, caller())
        self._origins.check_may_read(request.origin, caller())
        if len(request.entries) > MAX_PUSH:
            raise _too_large(f"entries: {len(request.entries)}; the limit is {MAX_PUSH}")
        if any(len(entry) > MAX_ENTRY for entry in request.entries):
            raise _too_large(f"entries: one has over {MAX_ENTRY} bytes")
        size = await self._logs.push(request.origin, request.start, list(request.entries))
        return pb.PushEntriesResponse(mirrored_size=size)


def _responses(
    origin: str, start: int, leaves: Sequence[bytes], identity: Identity
) -> list[pb.PullEntriesResponse]:
    """Split a page into messages, replacing entries the caller may not see with hashes."""
    responses: list[pb.PullEntriesResponse] = []
    size = MAX_MESSAGE_BYTES + 1
    for seq, leaf in enumerate(leaves, start):
        if size + len(leaf) > MAX_MESSAGE_BYTES:
            responses.append(pb.PullEntriesResponse(origin=origin, start=seq))
            size = 0
        size += len(leaf)
        may_see = is_visible(leaf, identity)
        responses[-1].entries.append(leaf if may_see else b"")
        responses[-1].hashes.append(b"" if may_see else leaf_hash(leaf))
    return responses


def readable_payer(named: str, identity: Identity, origins: LogCatalog) -> str:
    """Return the payer that a request names, or the caller's own, after an access check."""
    if identity.role is Role.PROJECT:
        assert identity.project is not None, "a project identity names its project"
        if named and named != identity.project:
            raise error(
                Reason.PERMISSION_DENIED,
                f"{identity} may not read the bills of {named[:80]}.",
                remedy="Omit the payer.",
            )
        name_clash = project_name_error(identity.project, origins.regions)
        if name_clash is not None:
            raise name_clash
        return identity.project
    if not PROJECT.fullmatch(named):
        raise invalid("payer", f"unknown payer {named[:80]!r}" if named else "must be given")
    return named


def _too_large(what: str) -> IntertieError:
    return error(Reason.TOO_LARGE, f"{what}.", remedy="Send fewer or smaller entries.")
