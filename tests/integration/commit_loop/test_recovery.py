"""Commits that fail: callers are told, the core is read back, and the store is not hammered."""

import asyncio
from typing import Any

import pytest

from intertie.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.ports import FencedError
from intertie.runtime import ownership
from intertie.runtime.effects import Replayed
from tests.support.bank import SHARDS, DelayedTotal, Move, Notice
from tests.support.commit_loop import RunningBank, StartBank
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.waiting import consistently, eventually

FAILURES = [Fault.FAIL_BEFORE, Fault.FAIL_AFTER, Fault.FENCE]


async def unconfirmed(answer: Any) -> None:
    with pytest.raises(IntertieError) as told:
        await answer
    assert told.value.reason is Reason.STORE_UNAVAILABLE
    assert told.value.retry_after_ms == 1_000


@pytest.mark.parametrize("fault", FAILURES)
async def test_a_failed_commit_is_told_and_a_retry_happens_once(
    bank: RunningBank, fault: Fault
) -> None:
    bank.store.inject(fault)
    await unconfirmed(bank.move(5, "m1"))
    answer = await bank.move(5, "m1")
    assert answer == (Replayed("m1 of 5") if fault is Fault.FAIL_AFTER else 5)
    assert await bank.move(1) == 6
    assert await bank.stored() == 6


@pytest.mark.parametrize("fault", FAILURES)
async def test_nothing_is_released_for_a_commit_that_was_not_confirmed(
    bank: RunningBank, fault: Fault
) -> None:
    bank.store.inject(fault)
    await unconfirmed(bank.move(5))
    await bank.move(7)
    assert bank.released == [Notice("", 7)]


async def test_readers_see_an_unknown_commit_after_the_reload(bank: RunningBank) -> None:
    bank.store.inject(Fault.FAIL_AFTER)
    await unconfirmed(bank.move(5))
    await eventually(lambda: bank.pump.is_loaded and bank.seen() == 5)
    heads = bank.pump.heads.values()
    assert sum(head.last_seq for head in heads) == 2


async def test_all_callers_of_a_failed_batch_are_told(bank: RunningBank) -> None:
    bank.store.inject(Fault.FAIL_BEFORE)
    answers = [bank.move(1) for _ in range(30)]
    for answer in answers:
        await unconfirmed(answer)
    assert await bank.move(1) == 1


async def test_a_caller_that_the_core_still_owes_an_answer_is_told(bank: RunningBank) -> None:
    far = SystemClock().now().boot_ns + 3_600 * 10**9
    owed = bank.pump.submit(lambda correlation_id: DelayedTotal(correlation_id, far))
    await bank.move(1)
    bank.store.inject(Fault.FAIL_BEFORE)
    await unconfirmed(bank.move(1))
    await unconfirmed(owed)


async def test_while_the_store_is_away_callers_are_told_at_once(bank: RunningBank) -> None:
    await bank.move(1)
    bank.store.unreachable = True
    for _ in range(20):
        async with asyncio.timeout(1):
            await unconfirmed(bank.move(1))
    assert not bank.pump.is_loaded
    assert bank.seen() == 1
    bank.store.unreachable = False
    await eventually(lambda: bank.pump.is_loaded)
    assert await bank.move(1) == 2


async def test_messages_wait_until_the_store_is_back(bank: RunningBank) -> None:
    bank.store.unreachable = True
    await unconfirmed(bank.move(1))
    for _ in range(5):
        bank.pump.post(Move(0, "ann", "bob", 1))
    bank.store.unreachable = False
    await eventually(lambda: bank.seen() == 5)


async def test_callers_do_not_hasten_the_next_try(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    tries = 0
    acquire = bank.store.acquire

    async def counted(shard: int, held: int) -> Any:
        nonlocal tries
        tries += shard == 0
        return await acquire(shard, held)

    monkeypatch.setattr(bank.store, "acquire", counted)
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    bank.store.unreachable = True
    for _ in range(50):
        await unconfirmed(bank.move(1))
    assert tries == 1


async def test_commits_that_always_fail_are_tried_less_and_less_often(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    bank.store.inject(*[Fault.FENCE] * 50)
    before = bank.store.commits
    for _ in range(3):
        bank.pump.post(Move(0, "ann", "bob", 1))
        await eventually(lambda: not bank.pump.runtime.backlog or not bank.pump.is_loaded)
    bank.pump.post(Move(0, "ann", "bob", 1))
    await consistently(lambda: bank.store.commits <= before + 2, 0.1)


async def test_a_commit_that_passes_ends_the_backoff(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ownership, "MIN_BACKOFF_MS", 60_000)
    monkeypatch.setattr(ownership, "MAX_BACKOFF_MS", 60_000)
    for _ in range(4):
        bank.store.inject(Fault.FAIL_BEFORE)
        await unconfirmed(bank.move(1))
        async with asyncio.timeout(30):
            await bank.move(1)


async def test_a_store_that_is_away_at_the_start_is_the_callers_problem(
    store: FaultyStore, start_bank: StartBank
) -> None:
    store.unreachable = True
    with pytest.raises(Exception, match="unreachable"):
        await start_bank()


async def test_a_second_owner_takes_over_and_the_first_does_not_write(
    bank: RunningBank, start_bank: StartBank
) -> None:
    await bank.move(1)
    second = await start_bank()
    assert second.seen() == 1
    await unconfirmed(bank.move(1))
    assert await second.stored() == 1


async def test_an_owner_that_yields_to_leader_leaves_its_shards_to_the_next_one(
    start_bank: StartBank,
) -> None:
    first = await start_bank(yields_to_leader=True)
    await first.move(1)
    second = await start_bank(yields_to_leader=True)
    assert second.seen() == 1
    with pytest.raises(IntertieError) as told:
        await first.move(1)
    assert told.value.reason in {Reason.STORE_UNAVAILABLE, Reason.NOT_LEADER}
    with pytest.raises(FencedError):
        await first.pump.wait_stopped()
    await second.move(1)
    assert await second.stored() == 2


async def test_an_owner_that_yields_to_leader_does_not_take_back_what_was_taken_in_an_outage(
    start_bank: StartBank,
) -> None:
    first = await start_bank(yields_to_leader=True)
    first.store.inject(Fault.FAIL_AFTER)
    await unconfirmed(first.move(1))
    await eventually(lambda: first.pump.is_loaded, what="the reload of a shard still ours")
    assert first.seen() == 1
    first.store.unreachable = True
    await unconfirmed(first.move(1))
    for shard in range(SHARDS):
        await first.store.inner.acquire(shard)
    first.store.unreachable = False
    with pytest.raises(FencedError):
        await first.pump.wait_stopped()
    heads = [await first.store.inner.acquire(shard) for shard in range(SHARDS)]
    assert {head.epoch for head in heads} == {4}, "taken, taken again, taken by another, and now"
