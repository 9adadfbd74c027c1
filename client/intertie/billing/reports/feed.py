"""The format of the charge feed: CloudEvents 1.0 in signed pages (docs/billing/billing-systems.md).

A page is a DSSE envelope over JSON Lines. A saved feed has the same lines, and carries each page's
signatures in two extension attributes of the page's last event. Every line is therefore a
CloudEvent, and the envelope can be rebuilt from the file.

After a restore, a saved feed also has a reversal of each lost entry. The federation no longer knows
their amounts, so it cannot sign these lines. They follow from the signed entries and the signed
void, whose envelope is an attribute of the last reversal.
"""

import json
from collections.abc import Iterable, Sequence
from decimal import Decimal
from enum import StrEnum
from typing import Any

import msgspec

from intertie.base.codec import encode
from intertie.billing.metering.log import parsing
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.table import EXACT, number

PAYLOAD_TYPE = "application/vnd.intertie.feed+jsonl"
TYPE_PREFIX = "intertie.charge."
PAGE_ENTRIES = 500
PAGE_SIZE_ATTRIBUTE = "pagesize"
"""The number of events that the signatures cover, up to and including this one."""
SIGNATURES_ATTRIBUTE = "pagesignatures"
"""The signatures of the envelope, each as `KEYID:BASE64`, separated by spaces."""
VOID_ATTRIBUTE = "voidenvelope"
"""The envelope of the void that the reversals up to and including this one follow from."""
READ_AGAIN = (
    "Otherwise remove these entries from your books, read with a new cursor, and skip the IDs that "
    "you have booked."
)
"""The remedy for lost entries that cannot be reversed."""
_DECIMAL_SUMS = ("BilledCost", "EffectiveCost", "PricingQuantity", "x_AmountDue")

FeedEvent = dict[str, Any]


class FeedEntryKind(StrEnum):
    """The last part of an event's `type`."""

    USAGE = "usage"
    CORRECTION = "correction"
    CREDIT = "credit"
    REFUSED = "refused"
    """Takes back usage that was billed before, and exceeds the final limit of its grant."""
    PREPAID = "prepaid"
    ROUNDING = "rounding"
    CLOSE = "close"
    """The last entry of an invoice or credit note."""
    VOID = "void"
    """Tells one reader which of its entries a restore has lost. It is not stored."""

    @property
    def event_type(self) -> str:
        """The `type` of the CloudEvent."""
        return TYPE_PREFIX + self.value


def invoice_key(payer: str, period: str, part: int, currency: str) -> str:
    """Name the invoice that covers a charge. Unlike its number, this is known before the close."""
    name = str(part) if part > 0 else f"credit{part}"
    return f"{payer}/{period}/{name}/{currency}"


def key_of(invoice: Invoice) -> str:
    """Return the `invoice_key` of an invoice or credit note."""
    return invoice_key(invoice.payer, invoice.close.period, invoice.close.part, invoice.currency)


def page_payload(events: Iterable[FeedEvent]) -> bytes:
    """Return the signed bytes of a page. Keys are sorted, so parsed events give the same bytes."""
    return b"".join([encode(event) + b"\n" for event in events])


def saved_page(payload: bytes, envelope: bytes) -> bytes:
    """Return the lines of a page as they are saved, with the signatures of its envelope."""
    *others, last = payload.splitlines(keepends=True)
    signatures = json.loads(envelope)["signatures"]
    event = msgspec.json.decode(last) | {
        PAGE_SIZE_ATTRIBUTE: len(others) + 1,
        SIGNATURES_ATTRIBUTE: " ".join(f"{each['keyid']}:{each['sig']}" for each in signatures),
    }
    return b"".join(others) + page_payload([event])


def reversal(entry: FeedEvent) -> FeedEvent:
    """Return the event that cancels an entry in each sum, however a reader filters or groups.

    It keeps the entry's type, time and columns. It has no number in the feed, so no `sequence`.
    """
    data = entry["data"] | {"x_Reverses": entry["id"]}
    for name in data.keys() & _DECIMAL_SUMS:
        data[name] = number(EXACT.minus(Decimal(data[name])))
    if "x_RecordCount" in data:
        data["x_RecordCount"] = -data["x_RecordCount"]
    omitted = ("sequence", PAGE_SIZE_ATTRIBUTE, SIGNATURES_ATTRIBUTE)
    kept = {name: value for name, value in entry.items() if name not in omitted}
    return kept | {"id": f"{entry['id']}-reversal", "data": data}


def saved_reversals(lost: Sequence[FeedEvent], void_envelope: bytes) -> bytes:
    """Return the lines that reverse one or more lost entries."""
    events = [reversal(entry) for entry in lost]
    events[-1][VOID_ATTRIBUTE] = void_envelope.decode()
    return page_payload(events)


def rebuild_envelope(events: Sequence[FeedEvent], signatures: str) -> bytes:
    """Return the envelope of a saved page, from its events without the two attributes."""
    pairs = (each.partition(":") for each in signatures.split())
    envelope = {
        "payload": parsing.base64_text(page_payload(events)),
        "payloadType": PAYLOAD_TYPE,
        "signatures": [{"keyid": key_id, "sig": signed} for key_id, _, signed in pairs],
    }
    return encode(envelope)
