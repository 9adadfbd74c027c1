"""Client for the federation's metering service: entries, checkpoints, receipts and statements.

Responses are untrusted. `pull_log` verifies the log, and `intertie.billing.metering` the rest.
"""

import math
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from intertie.api.metering.v1 import dispute_service_pb2 as dispute_pb
from intertie.api.metering.v1 import feed_service_pb2 as feed_pb
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.dispute_service_pb2_grpc import DisputeServiceStub
from intertie.api.metering.v1.feed_service_pb2_grpc import FeedServiceStub
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementKey, open_envelope, payload_of
from intertie.billing.metering.grant import SignedGrant
from intertie.billing.pricing.invoice import CreditBearer, Invoice, decode_invoice
from intertie.billing.pricing.prices import PAYLOAD_TYPE, PriceList
from intertie.errors import Reason, error
from intertie.model.disputes import Dispute
from intertie.sdk.connection import Connection
from intertie.wire.disputes import dispute_from_pb

if TYPE_CHECKING:
    from intertie.billing.metering.succession import Successions
    from intertie.billing.metering.verify import Leaf

MAX_GRANTS = 1_000
"""Maximum number of grants per call."""
CLOSE_S = 3_600.0
"""Timeout of a close, which first rates any backlog."""
ARCHIVE_TIMEOUT_S = 86_400.0


@dataclass(frozen=True, slots=True)
class ClosedPeriod:
    """The invoices that a close has issued or, unless `is_new`, those that the period has."""

    is_new: bool
    invoices: list[Invoice]
    warnings: list[str]


@dataclass(frozen=True, slots=True)
class IssuedCredit:
    """The number and amount of a credit note. If `repeated`, an earlier request had issued it."""

    number: str
    amount: str
    borne_by: CreditBearer
    repeated: bool


@dataclass(frozen=True, slots=True)
class SignedStatement:
    """A statement as canonical JSON, and the federation's DSSE envelope over it."""

    statement: bytes
    envelope: bytes


@dataclass(frozen=True, slots=True)
class PublishedPrices:
    """A signed price list and the regions that currently use it.

    Args:
        envelope: The federation's DSSE envelope. Unverified until `open` is called.
        common: Whether this is the default for regions without their own list.
        regions: The regions that use this as their own list.
    """

    envelope: bytes
    common: bool
    regions: tuple[str, ...]

    def open(self, keys: Iterable[StatementKey]) -> PriceList:
        """Verify the signature and return the price list.

        Raises:
            IntertieError: GRANT_INVALID if none of the keys signed it.
        """
        payload = open_envelope(self.envelope, PAYLOAD_TYPE, keys)
        return PriceList.from_fields(canonical.parse(payload))


class MeteringClient:
    """Calls MeteringService, FeedService and DisputeService. The caller owns the connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def checkpoints(self, origin: str = "") -> tuple[bytes, ...]:
        """Return the newest cosigned checkpoint of one log, or of every log the caller may read."""
        request = pb.GetLogCheckpointRequest(origin=origin)
        response = await self._unary("GetLogCheckpoint", request)
        return tuple(response.notes)

    async def entries(
        self, origin: str, start: int, end: int
    ) -> AsyncGenerator[list["Leaf"], None]:
        """Yield entries [start, end) of a log in order, resuming after a disconnect.

        An empty range makes no call.

        Raises:
            IntertieError: OFFSET_MISMATCH if the server sends a different range.
        """
        if start == end:
            return
        at = start

        async def reopen() -> AsyncGenerator[pb.PullEntriesResponse, None]:
            request = pb.PullEntriesRequest(origin=origin, start=at, end=end)
            opened = self._connection.stream(MeteringServiceStub, "PullEntries", request)
            async with aclosing(opened) as responses:
                async for response in responses:
                    yield response

        async with aclosing(self._connection.resumable_stream(reopen)) as responses:
            async for response in responses:
                leaves = _leaves(response)
                if response.start != at or at + len(leaves) > end:
                    raise error(
                        Reason.OFFSET_MISMATCH,
                        (
                            f"{origin}: requested entries {at} to {end}, but got {len(leaves)} "
                            f"entries starting at {response.start}."
                        ),
                        remedy="Pull again. If the error persists, do not trust this server.",
                    )
                at += len(leaves)
                yield leaves
                if at == end:
                    return

    async def receipt(self, origin: str, seq: int) -> bytes:
        """Return the receipt of one record (C2SP tlog-proof)."""
        request = pb.GetReceiptRequest(origin=origin, seq=seq)
        response = await self._unary("GetReceipt", request)
        return bytes(response.receipt)

    async def trust_file(self) -> bytes:
        """Return the trust file (C2SP tlog-policy). Verify its fingerprints out of band."""
        response = await self._unary("GetTrustFile", pb.GetTrustFileRequest())
        return bytes(response.trust)

    async def grant_keys(self) -> bytes:
        """Return the file of keys that sign grants and statements. Verify them out of band."""
        response = await self._unary("GetTrustFile", pb.GetTrustFileRequest())
        return bytes(response.grant_keys)

    async def successions(self, known: "Successions | None" = None) -> "Successions":
        """Return `known`, with the federation's statements about the successors of keys added.

        Certificates are checked against the root CA of this connection.
        """
        from intertie.billing.metering.succession import Successions  # slow to import

        response = await self._unary("GetTrustFile", pb.GetTrustFileRequest())
        roots_pem = self._connection.identity.current.trust_pem
        return (known or Successions()).extended(response.successions, roots_pem)

    async def grants(self, digests: Sequence[str]) -> list[tuple[SignedGrant, bytes]]:
        """Fetch up to 1,000 unverified grants by digest, each with its observation envelope."""
        assert len(digests) <= MAX_GRANTS, f"too many grants in one call: {len(digests)}"
        response = await self._unary("GetGrants", pb.GetGrantsRequest(sha256=digests))
        return [
            (SignedGrant(g.grant, g.index, tuple(g.proof), g.envelope), g.observation)
            for g in response.grants
        ]

    async def price_lists(self, version: str = "") -> list[PublishedPrices]:
        """Return the current price lists, or the given version even if it is no longer current."""
        response = await self._unary("GetPriceLists", pb.GetPriceListsRequest(version=version))
        return [
            PublishedPrices(bytes(each.envelope), each.common, tuple(each.regions))
            for each in response.lists
        ]

    async def publish_tariff(
        self, tariff: bytes, region: str = "", *, allow_large_change: bool = False
    ) -> PublishedPrices:
        """Put the content of a tariff file in force for new runs.

        Without `region`, an operator prices their own region and an administrator sets the default.

        Raises:
            IntertieError: INVALID_FIELD for a bad tariff, a reused version or another currency;
                CONSENT_REQUIRED if a price changes more than threefold, unless that is allowed.
        """
        request = pb.PublishTariffRequest(
            tariff=tariff, region=region, allow_large_change=allow_large_change
        )
        signed = await self._unary("PublishTariff", request)
        return PublishedPrices(bytes(signed.envelope), signed.common, tuple(signed.regions))

    async def statement(
        self, payer: str = "", *, start_ms: int = 0, end_ms: int = 0, groups: Sequence[str] = ()
    ) -> SignedStatement:
        """Return the signed statement of what a payer owes for a period.

        Args:
            payer: Defaults to the caller.
            start_ms: Inclusive start in UTC milliseconds. 0 means unbounded.
            end_ms: Exclusive end in UTC milliseconds. 0 means unbounded.
            groups: IDs of the only tasks, arrays or revisions of services to include.
        """
        request = pb.GetStatementRequest(
            payer=payer, start_ms=start_ms, end_ms=end_ms, groups=groups
        )
        response = await self._unary("GetStatement", request)
        return SignedStatement(bytes(response.statement), bytes(response.envelope))

    async def close_period(self, period: str, *, early: bool = False) -> ClosedPeriod:
        """Close a month (`YYYY-MM`). With `early`, it need not have ended.

        See docs/billing/invoices.md.
        """
        request = pb.ClosePeriodRequest(period=period, early=early)
        done = await self._connection.unary(MeteringServiceStub, "ClosePeriod", request, CLOSE_S)
        issued = [each async for each, _ in self.invoices(period, after=done.previous_serial)]
        return ClosedPeriod(done.closed, issued, list(done.warnings))

    async def import_invoice(self, envelope: bytes) -> bool:
        """Import a signed document that a restore lost. Return False if it was not lost."""
        request = pb.ImportInvoiceRequest(envelope=envelope)
        done = await self._connection.unary(
            MeteringServiceStub, "ImportInvoice", request, ARCHIVE_TIMEOUT_S
        )
        return bool(done.imported)

    async def invoices(
        self, period: str = "", payer: str = "", *, number: str = "", after: int = 0
    ) -> AsyncGenerator[tuple[Invoice, bytes], None]:
        """Yield invoices and credit notes after a serial number, each with its unverified envelope.

        Raises:
            IntertieError: NOT_FOUND for an unknown `number`.
        """
        request = pb.PullInvoicesRequest(
            period=period, payer=payer, number=number, after_serial=after
        )
        envelope = b""
        opened = self._connection.stream(MeteringServiceStub, "PullInvoices", request)
        async with aclosing(opened) as responses:
            async for response in responses:
                envelope += response.data
                if response.last:
                    yield decode_invoice(payload_of(envelope)), envelope
                    envelope = b""

    async def feed(
        self,
        cursor: str = "",
        *,
        payer: str = "",
        region: str = "",
        follow: bool = False,
        skip_expired: bool = False,
        accept_void: bool = False,
    ) -> AsyncGenerator[tuple[bytes, str], None]:
        """Yield each page of the charge feed as an unverified envelope, with the cursor after it.

        It resumes after a disconnect, and with `follow` it never gives up. `ReadFeedRequest` in
        feed_service.proto describes the arguments, and `ReadFeed` the errors.
        """

        def reopen() -> AsyncGenerator[feed_pb.ReadFeedResponse, None]:
            request = feed_pb.ReadFeedRequest(
                cursor=cursor,
                payer=payer,
                region=region,
                follow=follow,
                skip_expired=skip_expired,
                accept_void=accept_void,
            )
            return self._connection.stream(FeedServiceStub, "ReadFeed", request)

        pages = self._connection.resumable_stream(
            reopen, endless=follow, is_brief=True, reconnect_timeout_s=math.inf if follow else None
        )
        async with aclosing(pages):
            async for page in pages:
                cursor = page.cursor
                yield page.envelope, page.cursor

    async def dispute(self, task: str, reason: str, region: str = "") -> list[Dispute]:
        """Dispute the charge of a task, given by ID, with one region or all that have charged."""
        request = dispute_pb.OpenDisputeRequest(task=task, region=region, reason=reason)
        response = await self._connection.unary(DisputeServiceStub, "OpenDispute", request)
        return [dispute_from_pb(each) for each in response.disputes]

    async def disputes(self) -> AsyncGenerator[Dispute, None]:
        """Yield the disputes that concern the caller."""
        request = dispute_pb.PullDisputesRequest()
        opened = self._connection.stream(DisputeServiceStub, "PullDisputes", request)
        async with aclosing(opened) as responses:
            async for response in responses:
                yield dispute_from_pb(response.dispute)

    async def reject(self, task: str, reason: str, region: str = "") -> list[Dispute]:
        """Reject the open disputes of a task. Raises NOT_FOUND if there are none.

        A payer's call withdraws them. An operator's call only answers them, and they stay open.
        """
        request = dispute_pb.RejectDisputeRequest(task=task, region=region, reason=reason)
        response = await self._connection.unary(DisputeServiceStub, "RejectDispute", request)
        return [dispute_from_pb(each) for each in response.disputes]

    async def credit(
        self,
        task: str,
        reason: str,
        *,
        amount: str = "",
        start_ms: int = 0,
        end_ms: int = 0,
        region: str = "",
        payer: str = "",
        borne_by: CreditBearer | None = None,
        request_id: str = "",
    ) -> IssuedCredit:
        """Issue a credit note, unless an equal request has. See `CreditOrder` for the arguments.

        Raises:
            IntertieError: INVALID_FIELD if `amount`, such as `5 EUR`, exceeds the task's charge.
        """
        request = dispute_pb.IssueCreditRequest(
            task=task,
            reason=reason,
            amount=amount,
            start_ms=start_ms,
            end_ms=end_ms,
            region=region,
            payer=payer,
            borne_by=borne_by,
            request_id=request_id,
        )
        done = await self._connection.unary(DisputeServiceStub, "IssueCredit", request, CLOSE_S)
        return IssuedCredit(done.number, done.amount, CreditBearer(done.borne_by), done.repeated)

    async def archive(self) -> list[tuple[str, int, int]]:
        """Archive the closed periods now. Return each log's origin, size and archived entries."""
        response = await self._connection.unary(
            MeteringServiceStub, "ArchiveLogs", pb.ArchiveLogsRequest(), ARCHIVE_TIMEOUT_S
        )
        return [(log.origin, log.size, log.archived_size) for log in response.logs]

    async def _unary(self, method: str, request: object) -> Any:  # noqa: ANN401 - response message
        return await self._connection.unary(MeteringServiceStub, method, request)


def _leaves(response: pb.PullEntriesResponse) -> list["Leaf"]:
    hashes = response.hashes or [b""] * len(response.entries)
    from intertie.billing.metering.verify import HiddenLeaf  # slow to import

    return [
        HiddenLeaf(digest) if digest else entry
        for entry, digest in zip(response.entries, hashes, strict=True)
    ]
