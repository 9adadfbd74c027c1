"""The charge store gives the same results on PostgreSQL as on SQLite."""

from dataclasses import replace

import pytest

from federation.server.billing.closing import close_period
from federation.server.billing.credits import issue_credit_note, reverse_charges
from federation.server.billing.feed.tables import FeedPosition, payer_feed
from intertie.base.interfaces import StoreUnavailableError
from intertie.billing.charges import store as tables
from intertie.billing.pricing.charges import ChargeKind
from intertie.billing.pricing.invoice import CreditBearer, CreditOrder
from intertie.model.disputes import Dispute, DisputeState
from serverlib.store.charges import open_charge_store
from serverlib.store.open import open_store
from tests.support.feed import assert_adds_up, read_feed, start_feed
from tests.support.month import DAY_MS, Month


async def results(url: str) -> list[object]:
    # The refused quantities add up to more than 64 bits.
    month = Month(
        tasks=8,
        minutes=600,
        regions=("eu",),
        payers=("acme", "Beta"),
        tamper=lambda _, bodies: (
            b | {"quantity": 2**53 - 1} if "meter" in b else b for b in bodies
        ),
    )
    await open_store(url).close()
    store = await open_charge_store(url)
    try:
        feed = await start_feed(store, month.issuer)
        await month.rate(store, batch=2_000)
        await month.rater(store).recheck()
        with pytest.raises(StoreUnavailableError):
            await store.add(0, [charge async for charge in store.totals()])
        await close_period(store, month.period, month.issuer, month.start_ms + 40 * DAY_MS)
        task = month.observation(0).grant.task
        dispute = Dispute(
            task=task,
            number=1,
            region="eu",
            project="acme",
            payer="acme",
            charge="1 EUR",
            reason="slow",
            created_ms=1,
            state=DisputeState.OPEN,
        )
        await store.put_disputes(await store.version(), [dispute])
        assert await store.count_open_disputes() == {"eu": 1}
        order = CreditOrder(
            task=task,
            region="",
            start_ms=0,
            end_ms=0,
            amount=None,
            borne_by=CreditBearer.OPERATOR,
            reason="slow",
            request_id="",
        )
        charges = reverse_charges(order, [each async for each in store.charges(task_prefix=task)])
        restored = replace(month.issuer, restored_ms=lambda: month.start_ms)
        await issue_credit_note(store, await store.version(), restored, order, charges, 1)
        events = await read_feed(feed, month.issuer)
        assert_adds_up(events, [invoice async for invoice, _ in store.invoices()])
        newest = await feed.tables.last_before(payer_feed("acme"), FeedPosition(0, 0, 2**60))
        await feed.tables.expire(len(events))
        assert await feed.tables.bounds(payer_feed("acme")) == (newest, newest and newest.sequence)
        return [
            [event["data"] for event in events],
            await store.terms(month.period),
            [each async for each in store.disputes(task) if each.credit_note],
            [charge async for charge in store.charges(kinds=ChargeKind)],
            [charge async for charge in store.totals(month.period, label="team", kinds=ChargeKind)],
            [invoice async for invoice in store.invoices(payer="acme")],
            await store.closed_sizes(),
        ]
    finally:
        await store.close()


async def test_postgres_and_sqlite_agree(
    postgres_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "PAGE_ROWS", 50)
    found = await results(postgres_url)
    assert all(found)
    assert found == await results("memory:")


async def test_a_close_is_adopted_from_a_replay_in_sqlite(postgres_url: str) -> None:
    month = Month(tasks=1, tamper=lambda _, bodies: list(bodies) * 2)
    await open_store(postgres_url).close()
    store = await open_charge_store(postgres_url)
    replayed = await open_charge_store("memory:")
    try:
        await month.rate(store)
        await month.rate(replayed)
        assert list(map(tuple, await store.open_findings())) == [("eu", "duplicate_rid")]
        await close_period(replayed, month.period, month.issuer, month.start_ms, early=True)
        await store.adopt(await store.version(), replayed, await anext(replayed.invoices()))
        assert [c async for c in store.charges()] == [c async for c in replayed.charges()]
        assert await store.closes() == await replayed.closes()
    finally:
        await store.close()
        await replayed.close()
