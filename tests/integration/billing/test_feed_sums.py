"""The entries of the feed add up to each invoice, whatever happens to the charges."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from decimal import Decimal
from itertools import islice

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from federation.server.billing.closing import close_period
from federation.server.billing.credits import cost_of, issue_credit_note, reverse_charges
from federation.server.billing.feed.tables import payer_feed, region_feed
from intertie.base.interfaces import StoreUnavailableError
from intertie.billing.charges.store import ChargeStore
from intertie.billing.pricing import rating
from intertie.billing.pricing.invoice import CreditBearer, CreditOrder
from intertie.model.account import BillingAccount, Package
from serverlib.store.charges import open_charge_store
from tests.support.feed import assert_adds_up, booked, read_feed, start_feed
from tests.support.metering import void_record
from tests.support.month import CPU, DAY_MS, Month

PACKAGE = Package(id="p", unit="EUR", amount=777_000_000)
STEPS = st.sampled_from(["rate", "rate", "limit", "credit", "close", "restart", "old replica"])


@pytest.fixture
async def store() -> AsyncIterator[ChargeStore]:
    store = await open_charge_store("memory:")
    yield store
    await store.close()


class History:
    """Applies steps to a store. It starts without a feed, as a store of version 0.6 does."""

    def __init__(self, store: ChargeStore) -> None:
        self.store = store
        self.month = Month(tasks=7, payers=("acme", "beta"), regions=("eu", "us"))
        self.month.currencies["us"] = "JPY"
        corrected = void_record(next(self.month.leaves("eu")), n=1, reason="stalled")
        self.logs = {"eu": [corrected], "us": []}
        self.issuer = replace(
            self.month.issuer, account_of=lambda id_: BillingAccount(id=id_, packages=(PACKAGE,))
        )
        self.now_ms = self.month.start_ms + 29 * DAY_MS
        self.size = 0
        self.closed_before: set[str] | None = None
        for digest, observed in self.month.observations.items():
            self.month.observations[digest] = replace(observed, ended=False)

    async def apply(self, step: str, n: int) -> None:
        if step == "rate":
            self.size += n
            self.month.tamper = lambda at, bodies: islice([*bodies, *self.logs[at]], self.size)
            await self.month.rate(self.store, batch=n)
        elif step == "limit":
            for digest, observed in self.month.observations.items():
                self.month.observations[digest] = replace(observed, billable_ms=n * 7_001)
            await self.month.rater(self.store).recheck()
        elif step == "credit":
            await self._credit(n)
        elif step == "close":
            await close_period(self.store, "2026-01", self.issuer, self.now_ms, early=True)
        elif step == "old replica":
            self.store.publisher = None
        else:
            if self.closed_before is None:
                documents = [each async for each, _ in self.store.invoices()]
                self.closed_before = {each.number for each in documents if each.credit is None}
            self.feed = await start_feed(self.store, self.issuer)

    async def _credit(self, n: int) -> None:
        task = self.month.observation(n % 7).grant.task
        charges = [charge async for charge in self.store.charges(task_prefix=task)]
        if cost_of(charges) <= Decimal("0.001"):
            return
        order = CreditOrder(
            task=task,
            region="",
            start_ms=0,
            end_ms=0,
            amount=None,
            borne_by=CreditBearer.OPERATOR if n % 2 else CreditBearer.FEDERATION,
            reason="slow",
            request_id="",
        )
        negative = reverse_charges(order, charges)
        version = await self.store.version()
        await issue_credit_note(self.store, version, self.issuer, order, negative, self.now_ms)


async def _check(steps: list[tuple[str, int]]) -> None:
    async with AsyncExitStack() as stack:
        store = await open_charge_store("memory:")
        stack.push_async_callback(store.close)
        history = History(store)
        for step, n in (*steps, ("restart", 0), ("rate", 40), ("close", 0)):
            await history.apply(step, n)
        assert history.closed_before is not None
        documents = [each async for each, _ in store.invoices()]
        documents = [each for each in documents if each.number not in history.closed_before]
        assert_adds_up(await read_feed(history.feed, history.issuer), documents)
        for payer in history.month.payers:
            events = await read_feed(history.feed, history.issuer, payer_feed(payer))
            assert_adds_up(events, [each for each in documents if each.payer == payer])
        for region in history.month.regions:
            events = booked(await read_feed(history.feed, history.issuer, region_feed(region)))
            lines = [n for d in documents if not d.is_borne_by_federation for n in d.lines]
            sold = sum(Decimal(line.amount) for line in lines if line.region == region)
            assert rating.total([Decimal(e["data"]["BilledCost"]) for e in events]) == sold


@settings(max_examples=25, deadline=None)
@given(st.booleans(), st.lists(st.tuples(STEPS, st.integers(1, 30)), max_size=12))
@example(False, [("rate", 9), ("close", 1), ("rate", 9), ("credit", 1), ("credit", 2)])
@example(True, [("rate", 9), ("old replica", 1), ("rate", 9), ("credit", 1), ("close", 1)])
@example(True, [("rate", 30), ("close", 1), ("limit", 3), ("credit", 6), ("limit", 20)])
def test_entries_add_up_to_each_invoice_and_to_each_regions_sales(
    starts_with_feed: bool, steps: list[tuple[str, int]]
) -> None:
    asyncio.run(_check([("restart", 0)] * starts_with_feed + steps))


async def test_an_entry_has_these_columns_for_ever(store: ChargeStore) -> None:
    """Events are built when they are read, so a change of this code would change old entries."""
    month = Month(tasks=2, minutes=30)
    feed = await start_feed(store, month.issuer)
    await month.rate(store)
    event = (await read_feed(feed, month.issuer, payer_feed("beta")))[1]
    assert event.pop("id").endswith("-4")
    assert event.pop("time").endswith("Z")
    assert event == {
        "specversion": "1.0",
        "source": "intertie://intertie.example/feed/payer/beta",
        "sequence": "00000000000000000002",
        "type": "intertie.charge.usage",
        "subject": "beta",
        "datacontenttype": "application/json",
        "data": {
            "BilledCost": "2.37",
            "BillingAccountId": "beta",
            "BillingCurrency": "EUR",
            "BillingPeriodStart": "2026-01-01T00:00:00Z",
            "BillingPeriodEnd": "2026-02-01T00:00:00Z",
            "ChargeCategory": "Usage",
            "ChargeDescription": f"Usage: {CPU}",
            "ChargePeriodStart": "2026-01-15T00:00:00Z",
            "ChargePeriodEnd": "2026-01-15T01:00:00Z",
            "EffectiveCost": "2.37",
            "ListUnitPrice": "2.37",
            "PricingQuantity": "1",
            "PricingUnit": "Core-Hours",
            "RegionId": "us",
            "ResourceId": month.observation(1).grant.task,
            "SkuId": CPU,
            "SkuPriceId": f"us-1/{CPU}",
            "SubAccountId": "beta",
            "Tags": {"team": "team-1"},
            "x_FirstLeafIndex": 0,
            "x_LastLeafIndex": 58,
            "x_RecordCount": 30,
            "x_InvoiceKey": "beta/2026-01/1/EUR",
            "x_LogOrigin": "intertie.example/region/us/metering",
        },
    }


async def test_a_lower_limit_takes_back_billed_usage_and_names_its_records(
    store: ChargeStore,
) -> None:
    history = History(store)
    for step, n in (("restart", 0), ("rate", 6), ("limit", 10)):
        await history.apply(step, n)
    events = await read_feed(history.feed, history.issuer, region_feed("eu"))
    usage, refused = (each for each in events if each["data"]["SkuId"] == CPU)
    assert refused["type"] == "intertie.charge.refused"
    # 180 core-seconds were billed, and 70.01 remain.
    assert refused["data"]["PricingQuantity"] == "-0.030552778"
    for name in ("x_FirstLeafIndex", "x_LastLeafIndex"):
        assert refused["data"][name] == usage["data"][name]


async def test_a_failed_commit_leaves_no_gap(store: ChargeStore) -> None:
    month = Month(tasks=2)
    feed = await start_feed(store, month.issuer)
    await month.rate(store)
    await close_period(store, "2026-01", month.issuer, month.start_ms, early=True)
    issued = [each async for each in store.invoices()]
    with pytest.raises(StoreUnavailableError):  # Their numbers are taken.
        await store.add_invoices(await store.version(), issued)
    await History(store).apply("credit", 0)
    documents = [each async for each, _ in store.invoices()]
    assert len(documents) == len(issued) + 1
    assert_adds_up(await read_feed(feed, month.issuer), documents)
