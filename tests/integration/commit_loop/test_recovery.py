"""After a failed commit, callers get an error and the core is reloaded with backoff."""

import asyncio
from collections.abc import Awaitable

import pytest

from intertie.base.clock import SystemClock
from intertie.base.interfaces import FencedError
from intertie.errors import IntertieError, Reason
from serverlib.model.store import ShardHead
from serverlib.runtime import ownership
from serverlib.runtime.effects import Replayed
from tests.support.bank import SHARDS, DelayedTotal, Move, Notice
from tests.support.commit_loop import RunningBank, StartBank
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.waiting import consistently, eventually

FAILURES = [Fault.FAIL_BEFORE, Fault.FAIL_AFTER, Fault.FENCE]


async def assert_unconfirmed(reply: Awaitable[object]) -> None:
    with pytest.raises(IntertieError) as caught:
        await reply
    assert caught.value.reason is Reason.STORE_UNAVAILABLE
    assert caught.value.retry_after_ms == 1_000


@pytest.mark.parametrize("fault", FAILURES)
async def test_retry_after_a_failed_commit_applies_once(bank: RunningBank, fault: Fault) -> None:
    bank.store.inject(fault)
    await assert_unconfirmed(bank.move(5, "m1"))
    reply = await bank.move(5, "m1")
    assert reply == (Replayed("m1 of 5") if fault is Fault.FAIL_AFTER else 5)
    assert await bank.move(1) == 6
    assert await bank.stored_balance() == 6


@pytest.mark.parametrize("fault", FAILURES)
async def test_unconfirmed_commit_releases_nothing(bank: RunningBank, fault: Fault) -> None:
    bank.store.inject(fault)
    await assert_unconfirmed(bank.move(5))
    await bank.move(7)
    assert bank.released == [Notice("", 7)]


async def test_readers_see_an_unknown_commit_after_the_reload(bank: RunningBank) -> None:
    bank.store.inject(Fault.FAIL_AFTER)
    await assert_unconfirmed(bank.move(5))
    await eventually(lambda: bank.loop.is_loaded and bank.visible_balance() == 5)
    heads = bank.loop.heads.values()
    assert sum(head.last_seq for head in heads) == 2


async def test_failed_batch_fails_all_its_callers(bank: RunningBank) -> None:
    bank.store.inject(Fault.FAIL_BEFORE)
    replies = [bank.move(1) for _ in range(30)]
    for reply in replies:
        await assert_unconfirmed(reply)
    assert await bank.move(1) == 1


async def test_failed_commit_fails_unanswered_earlier_calls(bank: RunningBank) -> None:
    far = SystemClock().now().boot_ns + 3_600 * 10**9
    unanswered = bank.loop.submit(lambda correlation_id: DelayedTotal(correlation_id, far))
    await bank.move(1)
    bank.store.inject(Fault.FAIL_BEFORE)
    await assert_unconfirmed(bank.move(1))
    await assert_unconfirmed(unanswered)


async def test_calls_fail_immediately_while_the_store_is_unavailable(bank: RunningBank) -> None:
    await bank.move(1)
    bank.store.unreachable = True
    for _ in range(20):
        async with asyncio.timeout(1):
            await assert_unconfirmed(bank.move(1))
    assert not bank.loop.is_loaded
    assert bank.visible_balance() == 1
    bank.store.unreachable = False
    await eventually(lambda: bank.loop.is_loaded)
    assert await bank.move(1) == 2


async def test_posted_events_wait_until_the_store_recovers(bank: RunningBank) -> None:
    bank.store.unreachable = True
    await assert_unconfirmed(bank.move(1))
    for _ in range(5):
        bank.loop.post(Move(0, "ann", "bob", 1))
    bank.store.unreachable = False
    await eventually(lambda: bank.visible_balance() == 5)


async def test_calls_do_not_shorten_the_backoff(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    tries = 0
    acquire = bank.store.acquire

    async def counted(shard: int, epoch: int) -> ShardHead:
        nonlocal tries
        tries += shard == 0
        return await acquire(shard, epoch)

    monkeypatch.setattr(bank.store, "acquire", counted)
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    bank.store.unreachable = True
    for _ in range(50):
        await assert_unconfirmed(bank.move(1))
    assert tries == 1


async def test_repeated_commit_failures_back_off(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    bank.store.inject(*[Fault.FENCE] * 50)
    before = bank.store.commits
    for _ in range(3):
        bank.loop.post(Move(0, "ann", "bob", 1))
        await eventually(lambda: not bank.loop.runtime.backlog or not bank.loop.is_loaded)
    bank.loop.post(Move(0, "ann", "bob", 1))
    await consistently(lambda: bank.store.commits <= before + 2, 0.1)


async def test_successful_commit_resets_the_backoff(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    for _ in range(4):
        bank.store.inject(Fault.FAIL_BEFORE)
        await assert_unconfirmed(bank.move(1))
        async with asyncio.timeout(30):
            await bank.move(1)


async def test_start_raises_if_the_store_is_unavailable(
    store: FaultyStore, start_bank: StartBank
) -> None:
    store.unreachable = True
    with pytest.raises(Exception, match="unreachable"):
        await start_bank()


async def test_second_owner_fences_the_first(bank: RunningBank, start_bank: StartBank) -> None:
    await bank.move(1)
    second = await start_bank()
    assert second.visible_balance() == 1
    await assert_unconfirmed(bank.move(1))
    assert await second.stored_balance() == 1


async def test_deposed_leader_stops(
    start_bank: StartBank,
) -> None:
    first = await start_bank(yields_to_leader=True)
    await first.move(1)
    second = await start_bank(yields_to_leader=True)
    assert second.visible_balance() == 1
    with pytest.raises(IntertieError) as caught:
        await first.move(1)
    assert caught.value.reason in {Reason.STORE_UNAVAILABLE, Reason.NOT_LEADER}
    with pytest.raises(FencedError):
        await first.loop.wait_stopped()
    await second.move(1)
    assert await second.stored_balance() == 2


async def test_deposed_leader_does_not_reacquire_shards_after_an_outage(
    start_bank: StartBank,
) -> None:
    first = await start_bank(yields_to_leader=True)
    first.store.inject(Fault.FAIL_AFTER)
    await assert_unconfirmed(first.move(1))
    await eventually(lambda: first.loop.is_loaded, what="the reload")
    assert first.visible_balance() == 1
    first.store.unreachable = True
    await assert_unconfirmed(first.move(1))
    for shard in range(SHARDS):
        await first.store.inner.acquire(shard)
    first.store.unreachable = False
    with pytest.raises(FencedError):
        await first.loop.wait_stopped()
    heads = [await first.store.inner.acquire(shard) for shard in range(SHARDS)]
    assert {head.epoch for head in heads} == {4}, "start, reload, other replica, this check"
