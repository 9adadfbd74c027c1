"""The format of the charge feed: CloudEvents 1.0 in signed pages (docs/billing/billing-systems.md).

A page is a DSSE envelope over JSON Lines. A saved feed has the same lines, and carries each page's
signatures in two extension attributes of the page's last event. Every line is therefore a
CloudEvent, and the envelope can be rebuilt from the file.
"""

import json
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Any

import msgspec

from intertie.base.codec import encode
from intertie.billing.metering.log import parsing
from intertie.billing.pricing.invoice import Invoice

PAYLOAD_TYPE = "application/vnd.intertie.feed+jsonl"
TYPE_PREFIX = "intertie.charge."
PAGE_ENTRIES = 500
PAGE_SIZE_ATTRIBUTE = "pagesize"
"""The number of events that the signatures cover, up to and including this one."""
SIGNATURES_ATTRIBUTE = "pagesignatures"
"""The signatures of the envelope, each as `KEYID:BASE64`, separated by spaces."""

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


def rebuild_envelope(events: Sequence[FeedEvent], signatures: str) -> bytes:
    """Return the envelope of a saved page, from its events without the two attributes."""
    pairs = (each.partition(":") for each in signatures.split())
    envelope = {
        "payload": parsing.base64_text(page_payload(events)),
        "payloadType": PAYLOAD_TYPE,
        "signatures": [{"keyid": key_id, "sig": signed} for key_id, _, signed in pairs],
    }
    return encode(envelope)
