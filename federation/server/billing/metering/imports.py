"""Imports the signed invoices and credit notes that a restore lost (docs/billing/invoices.md).

Documents return in the order of their numbers, so `Invoice.voids_after` still separates the valid
ones from the void ones. An invoice brings back its close, which fixes the billed log entries.
"""

from dataclasses import dataclass
from functools import partial

from federation.server.billing.closing import Issuer
from federation.server.billing.metering.logs import MeteringLogs
from federation.server.billing.metering.statements import task_charges
from federation.server.region.validation import origin_of
from intertie.base.values import changed
from intertie.billing.charges.closing import observed_at
from intertie.billing.charges.database import SqliteConnection
from intertie.billing.charges.rater import Rater
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.dsse import open_envelope
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.invoice import (
    PAYLOAD_TYPE,
    SERIES_SIZE,
    CreditOrder,
    Invoice,
    PeriodClose,
    decode_invoice,
)
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.units import HOUR_MS


@dataclass(frozen=True, slots=True)
class InvoiceImporter:
    """Imports one document per commit. The caller has rated the logs, and pauses rating."""

    store: ChargeStore
    rater: Rater
    logs: MeteringLogs
    issuer: Issuer

    async def run(self, version: int, envelope: bytes) -> tuple[str, bool]:
        """Import a document. Return its number, and whether the store had lost it.

        Raises:
            IntertieError: INVALID_FIELD if this federation has not signed it. WRONG_STATE if it is
                void, or if an earlier document or a part of a log is missing.
        """
        try:
            payload = open_envelope(
                envelope, PAYLOAD_TYPE, self.issuer.signer.trusted, len(envelope)
            )
        except IntertieError:
            raise invalid("envelope", "is not an invoice that this federation has signed") from None
        document = decode_invoice(payload)
        stored = await anext(self.store.invoices(after=document.serial - 1), None)
        if stored is not None and stored[0] == document:
            return document.number, False
        if stored is not None:
            raise _void(document, f"{stored[0].number} was issued")
        await self._check_is_next(document)
        signed = (document, envelope)
        closes = await self.store.closes(1)
        if document.credit is not None:
            charges = await self._credited_charges(document, document.credit)
            await self.store.add_credit_note(version, signed, charges, ())
        elif document.close in closes:
            await self.store.add_invoices(version, [signed])
        elif (document.close.period, document.close.part) < await self.store.first_open():
            raise _void(document, "its period was closed")
        else:
            previous = document.previous
            if previous is not None and previous.next_open > await self.store.first_open():
                closes.append(previous)  # It had no invoice that could bring it back.
            # The store has rated past the close, and hourly charges cannot be split at an entry.
            replayed = await ChargeStore.create(SqliteConnection(""))  # in a temporary file
            try:
                for close in (*closes, document.close):
                    await self._replay(replayed, close)
                await self.store.adopt(version, replayed, signed)
            finally:
                await replayed.close()
        return document.number, True

    async def _check_is_next(self, document: Invoice) -> None:
        is_first_of_series = document.serial % SERIES_SIZE == 1
        follows = (document.voids_after or 0) if is_first_of_series else document.serial - 1
        if follows != (last := await self.store.last_serial()):
            message = f"{document.number} follows serial number {follows}, but the last is {last}."
            remedy = "Import the documents of all payers, without a gap."
            raise error(Reason.WRONG_STATE, message, remedy=remedy)
        rated = await self.store.rated()
        for region, cited in document.close.logs.items():
            if rated.get(region, CompactRange()).size < cited.size:
                message = f"{document.number} covers usage that {region} has not sent again."
                raise error(Reason.WRONG_STATE, message, remedy="Wait until it has reconnected.")

    async def _replay(self, replayed: ChargeStore, close: PeriodClose) -> None:
        """Rate the logs up to a close, as an offline verifier does, and close the period."""
        rater = self.rater.replaying(replayed, partial(observed_at, close))
        rated = await replayed.rated()
        for region, cited in close.logs.items():
            tree = rated.get(region, CompactRange())
            async for page in self.logs.verified_entries(origin_of(self.issuer.name, region), tree):
                if tree.size >= cited.size:
                    break
                tree = await rater.rate(region, tree, page[: cited.size - tree.size])
            if tree.root().hex() != cited.root:
                message = f"The log of {region} differs from the one billed for {close.period}."
                raise error(Reason.LOG_CHANGED, message)
        await rater.recheck()
        await replayed.add_close(await replayed.version(), close)

    async def _credited_charges(self, note: Invoice, order: CreditOrder) -> list[Charge]:
        """Spread each line of a credit note over the hours of its task, in proportion to usage."""
        issued_ms = note.close.closed_ms
        usage: dict[object, list[Charge]] = {}
        if order.task:
            end_ms = min(order.end_ms or issued_ms, issued_ms)
            async for each in task_charges(self.store, order.task, note.payer):
                is_in_time = order.start_ms <= each.hour_ms < end_ms
                if is_in_time and each.kind is ChargeKind.USAGE and each.pricing_nanos > 0:
                    usage.setdefault(changed(each, kind=ChargeKind.CREDIT).line, []).append(each)
        charges = []
        for line in note.sums():
            rest = changed(line, task=order.task, hour_ms=issued_ms - issued_ms % HOUR_MS)
            hours = usage.get(line.line) or [changed(rest, pricing_nanos=1)]
            weight = sum(hour.pricing_nanos for hour in hours)
            for hour in hours:
                quantity = rest.quantity * hour.pricing_nanos // weight
                nanos = rest.pricing_nanos * hour.pricing_nanos // weight
                share = changed(
                    line, task=hour.task, hour_ms=hour.hour_ms, labels=hour.labels, model=hour.model
                )
                charges.append(changed(share, quantity=quantity, pricing_nanos=nanos))
                rest = rest.plus(changed(share, quantity=-quantity, pricing_nanos=-nanos))
                weight -= hour.pricing_nanos
        return charges


def _void(document: Invoice, cause: str) -> IntertieError:
    message = f"{document.number} is void, because {cause} after the restore."
    return error(Reason.WRONG_STATE, message, remedy="Void it in your books.")
