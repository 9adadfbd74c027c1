"""How long a replica takes itself for the owner while its store is silent, refuses, or fences."""

import asyncio

import pytest

from federation.adapters import leadership
from intertie.ports import FencedError, StoreUnavailableError
from tests.support.commit_loop import RunningBank, StartBank
from tests.support.faulty_store import Fault
from tests.support.waiting import WAIT_TIMEOUT_S, consistently, eventually

UNASKED_S = 0.2


@pytest.fixture(autouse=True)
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "POLL_INTERVAL_S", 0.01)


async def test_it_ends_when_a_call_to_the_store_is_not_answered(bank: RunningBank) -> None:
    ending = asyncio.ensure_future(leadership.wait_stopped(bank.pump, UNASKED_S))
    await eventually(lambda: bank.store.commits > 3, what="answers")
    gate = bank.store.delay()
    await gate.reached()
    with pytest.raises(StoreUnavailableError):
        await asyncio.wait_for(ending, WAIT_TIMEOUT_S)


async def test_it_ends_when_the_store_cannot_be_reached(bank: RunningBank) -> None:
    bank.store.unreachable = True
    with pytest.raises(StoreUnavailableError):
        await asyncio.wait_for(leadership.wait_stopped(bank.pump, UNASKED_S), WAIT_TIMEOUT_S)


async def test_it_goes_on_while_the_store_answers_though_it_takes_no_commit(
    bank: RunningBank,
) -> None:
    """A full disk is full for every replica."""
    bank.store.inject(*[Fault.FAIL_BEFORE] * 10_000)
    ending = asyncio.ensure_future(leadership.wait_stopped(bank.pump, UNASKED_S))
    await consistently(lambda: not ending.done(), 3 * UNASKED_S)
    ending.cancel()


async def test_it_ends_when_another_has_its_shards(start_bank: StartBank) -> None:
    bank = await start_bank(yields_to_leader=True)
    await bank.store.inner.acquire(0)
    with pytest.raises(FencedError):
        await asyncio.wait_for(leadership.wait_stopped(bank.pump, UNASKED_S), WAIT_TIMEOUT_S)


async def test_an_owner_without_others_asks_nothing(bank: RunningBank) -> None:
    bank.store.unreachable = True
    ending = asyncio.ensure_future(leadership.wait_stopped(bank.pump, None))
    await consistently(lambda: not ending.done(), 2 * UNASKED_S)
    await bank.pump.stop()
    await asyncio.wait_for(ending, WAIT_TIMEOUT_S)
