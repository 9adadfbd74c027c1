"""Reads the charge feed as a billing system does, and checks its rule."""

import json
from collections import defaultdict
from collections.abc import Iterable
from decimal import Decimal

from federation.server.billing.closing import Issuer
from federation.server.billing.feed.publisher import FeedPublisher
from federation.server.billing.feed.reader import FeedReader
from federation.server.billing.feed.tables import FEDERATION_FEED
from intertie.base.clock import SystemClock
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.dsse import payload_of
from intertie.billing.pricing import rating
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.feed import FeedEvent


async def start_feed(store: ChargeStore, issuer: Issuer) -> FeedPublisher:
    """Publish a store's changes from now on, as a starting federation does."""
    publisher = FeedPublisher.attach(store, SystemClock(), issuer.restored_ms)
    await publisher.resync()
    return publisher


async def read_feed(
    publisher: FeedPublisher, issuer: Issuer, feed: str = FEDERATION_FEED
) -> list[FeedEvent]:
    """Return all events of a feed."""
    pages = FeedReader(publisher, issuer, feed).pages("")
    return [json.loads(line) async for page, _ in pages for line in payload_of(page).splitlines()]


def booked(events: Iterable[FeedEvent]) -> list[FeedEvent]:
    """Drop the reversed entries, and check that the others are numbered without a gap."""
    events = list(events)
    lost = {event["data"].get("x_Reverses") for event in events}
    books = [event for event in events if "sequence" in event and event["id"] not in lost]
    assert [int(event["sequence"]) for event in books] == list(range(1, len(books) + 1))
    return books


def plain_sums(events: Iterable[FeedEvent]) -> dict[tuple[str, ...], Decimal]:
    """Book each ID once and add up, as a tool does that knows nothing of restores."""
    amounts: dict[tuple[str, ...], list[Decimal]] = defaultdict(list)
    for event in {event["id"]: event for event in events}.values():
        data = event["data"]
        group = (event["type"], data["x_InvoiceKey"], data.get("ResourceId", ""))
        for name in (
            "BilledCost",
            "EffectiveCost",
            "PricingQuantity",
            "x_RecordCount",
            "x_AmountDue",
        ):
            amounts[*group, name].append(Decimal(data.get(name, 0)))
    return {key: total for key, each in amounts.items() if (total := rating.total(each))}


def assert_adds_up(events: Iterable[FeedEvent], invoices: Iterable[Invoice]) -> None:
    """Check that the feed closes exactly these invoices, each with the sum of its entries."""
    events = list(events)
    assert plain_sums(events) == plain_sums(booked(events))
    costs: dict[str, list[Decimal]] = defaultdict(list)
    numbers: dict[str, str] = {}
    for event in booked(events):
        data = event["data"]
        key = data["x_InvoiceKey"]
        assert key not in numbers, f"an entry follows the close of {key}"
        costs[key].append(Decimal(data["BilledCost"]))
        if event["type"] == "intertie.charge.close":
            numbers[key] = data["InvoiceId"]
    sums = {number: rating.total(costs[key]) for key, number in numbers.items()}
    assert sums == {invoice.number: Decimal(invoice.due) for invoice in invoices}
