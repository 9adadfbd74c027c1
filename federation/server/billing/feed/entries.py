"""Turns charges and invoices into entries of the feed, and entries into CloudEvents."""

from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from federation.domain.billing import focus
from intertie.base.values import Value, changed, field
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.feed import FeedEntryKind, FeedEvent, invoice_key
from intertie.billing.reports.table import number
from intertie.formats.text import format_time
from intertie.model.days import month_after

_CHARGE_COLUMNS = (
    "BilledCost",
    "ChargeCategory",
    "ChargeClass",
    "ChargeDescription",
    "ChargePeriodStart",
    "ChargePeriodEnd",
    "EffectiveCost",
    "ListUnitPrice",
    "PricingQuantity",
    "PricingUnit",
    "ResourceId",
    "SkuId",
    "SkuPriceId",
    "x_CreditReason",
    "x_DeviceModel",
    "x_LogOrigin",
)
"""The columns of the FOCUS export that an entry has. The others repeat these, or can change."""
_KINDS = {kind: FeedEntryKind(kind.value) for kind in BILLED}


class FeedEntry(Value, frozen=True):
    """A stored entry.

    Attributes:
        kind: What has changed.
        charge: The change. For rounding, prepaid use and a close, it has no meter and no cost, and
            only names the invoice, project and region.
        columns: Replace or add to the columns that follow from `charge`.
        log_sizes: In a close, the number of records that it covers, by log.
    """

    kind: FeedEntryKind
    charge: Charge
    columns: Mapping[str, str] = field(default_factory=dict)
    log_sizes: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_charge(self) -> bool:
        """Whether the table of hourly charges includes `charge`."""
        return self.kind not in (FeedEntryKind.ROUNDING, FeedEntryKind.PREPAID, FeedEntryKind.CLOSE)


def charge_entry(charge: Charge) -> FeedEntry:
    """Return the entry of a billed charge. Usage is negative only if a limit has refused it."""
    if charge.kind is ChargeKind.USAGE and charge.quantity < 0:
        return FeedEntry(FeedEntryKind.REFUSED, charge)
    return FeedEntry(_KINDS[charge.kind], charge)


def credit_entry(charge: Charge, note: Invoice) -> FeedEntry:
    """Return the entry of a charge of a credit note."""
    columns = {"InvoiceId": note.number, "ChargeDescription": focus.describe(charge, note)}
    return FeedEntry(FeedEntryKind.CREDIT, charge, columns)


def closing_entries(invoice: Invoice) -> Iterator[FeedEntry]:
    """Yield the entries that take the sum of an invoice's charges to its amount due."""
    close = invoice.close
    blank = Charge(
        period=close.period,
        part=close.part,
        payer=invoice.payer,
        currency=invoice.currency,
        month=close.period,
        project="",
        region="",
        meter="",
        sku="",
    )

    def columns(category: str, description: str, billed: Decimal) -> dict[str, str]:
        return {
            "InvoiceId": invoice.number,
            "ChargeCategory": category,
            "ChargeDescription": description,
            "BilledCost": number(billed),
            "EffectiveCost": "0",
        }

    for (project, region), amount in focus.rounding_of(invoice).items():
        cells = columns("Adjustment", focus.ROUNDING, amount) | {"EffectiveCost": number(amount)}
        yield FeedEntry(
            FeedEntryKind.ROUNDING, changed(blank, project=project, region=region), cells
        )
    if prepaid := Decimal(invoice.prepaid):
        yield FeedEntry(FeedEntryKind.PREPAID, blank, columns("Credit", focus.PREPAID, -prepaid))
    cells = columns("Adjustment", "Close", Decimal(0))
    cells["x_AmountDue"] = invoice.due
    log_sizes = {
        focus.log_origin(invoice.issuer, region): log.size for region, log in close.logs.items()
    }
    yield FeedEntry(FeedEntryKind.CLOSE, blank, cells, log_sizes)


def entry_data(entry: FeedEntry, issuer: str, *, with_labels: bool) -> dict[str, Any]:
    """Return the `data` of an entry's event. Entries never change, so neither may this result."""
    charge = entry.charge
    start = f"{charge.period}-01T00:00:00Z"
    end = f"{month_after(charge.period)}-01T00:00:00Z"
    data: dict[str, Any] = {
        "BillingAccountId": charge.payer,
        "BillingCurrency": charge.currency,
        "BillingPeriodStart": start,
        "BillingPeriodEnd": end,
        "ChargePeriodStart": start,
        "ChargePeriodEnd": end,
        "SubAccountId": charge.project,
        "RegionId": charge.region,
        "x_InvoiceKey": invoice_key(charge.payer, charge.period, charge.part, charge.currency),
    }
    if entry.is_charge:
        cells = focus.charge_cells(charge, issuer, None)
        data |= {name: cells.get(name, "") for name in _CHARGE_COLUMNS}
    if charge.first_seq >= 0:
        data["x_FirstLeafIndex"] = charge.first_seq
        data["x_LastLeafIndex"] = charge.last_seq
        data["x_RecordCount"] = charge.records
    if with_labels and charge.labels:
        data["Tags"] = charge.labels
    if entry.log_sizes:
        data["x_LogSizes"] = entry.log_sizes
    data |= entry.columns
    return {name: value for name, value in data.items() if value != ""}


def cloud_event(
    source: str, id_: str, sequence: int, kind: FeedEntryKind, at_ms: int, data: Mapping[str, Any]
) -> FeedEvent:
    """Return a CloudEvent. Its `sequence` extension must sort as text, so it has leading zeros."""
    event = {
        "specversion": "1.0",
        "source": source,
        "id": id_,
        "sequence": f"{sequence:020}",
        "type": kind.event_type,
        "time": format_time(at_ms, precise=True),
        "datacontenttype": "application/json",
        "data": data,
    }
    if "BillingAccountId" in data:
        event["subject"] = data["BillingAccountId"]
    return event
