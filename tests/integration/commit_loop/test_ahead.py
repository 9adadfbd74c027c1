"""While a commit is written, the next full batch is decided."""

import asyncio
import itertools
from typing import Any

import pytest

from intertie.errors import IntertieError, Reason
from intertie.ports import StoreUnavailableError
from tests.support.commit_loop import StartBank
from tests.support.faulty_store import Fault


async def test_a_full_batch_is_decided_while_another_is_written(start_bank: StartBank) -> None:
    bank = await start_bank(max_batch=3)
    gate = bank.store.delay()
    answers = [bank.move(1) for _ in range(7)]
    await gate.reached()
    await bank.pump.wait_for_backlog(1)
    assert bank.pump.runtime.backlog == 1  # three are being written, and three are decided
    assert not any(answer.done() for answer in answers)
    gate.release()
    assert await asyncio.gather(*answers) == list(range(1, 8))
    assert await bank.stored() == 7


async def test_retries_beside_their_own_commit_make_one_change(start_bank: StartBank) -> None:
    bank = await start_bank(max_batch=3)
    gate = bank.store.delay()
    answers = [bank.move(5, "m1") for _ in range(9)]
    await gate.reached()
    await bank.pump.wait_for_backlog(
        3
    )  # the second three are decided while the store has no m1 yet
    gate.release()
    await asyncio.gather(*answers)
    assert await bank.stored() == 5


async def test_a_lookup_that_fails_takes_nothing_with_it_that_is_stored(
    start_bank: StartBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    bank = await start_bank(max_batch=3)
    looked_up, calls = bank.store.claims, itertools.count(1)

    async def fails_the_second_time(names: Any) -> Any:
        if next(calls) == 2:
            raise StoreUnavailableError("not now")
        return await looked_up(names)

    monkeypatch.setattr(bank.store, "claims", fails_the_second_time)
    first = [bank.move(1, f"a{number}") for number in range(3)]
    second = [bank.move(1, f"b{number}") for number in range(3)]
    assert await asyncio.gather(*first) == [1, 2, 3]
    for answer in second:
        with pytest.raises(IntertieError) as told:
            await answer
        assert told.value.reason is Reason.STORE_UNAVAILABLE


async def test_a_failed_commit_takes_the_batch_with_it_that_was_decided_ahead(
    start_bank: StartBank,
) -> None:
    bank = await start_bank(max_batch=3)
    bank.store.inject(Fault.FAIL_BEFORE)
    answers = [bank.move(1, f"m{number}") for number in range(6)]
    for answer in answers:
        with pytest.raises(IntertieError) as told:
            await answer
        assert told.value.reason is Reason.STORE_UNAVAILABLE
    again = [bank.move(1, f"m{number}") for number in range(6)]
    assert await asyncio.gather(*again) == list(range(1, 7))


async def test_a_core_that_breaks_ahead_ends_the_pump_though_the_commit_beside_it_fails(
    start_bank: StartBank,
) -> None:
    bank = await start_bank(max_batch=3)
    bank.store.inject(Fault.FAIL_BEFORE)
    answers = [bank.move(1) for _ in range(3)]
    for _ in range(3):
        bank.pump.post("no event of a bank")
    with pytest.raises(AssertionError):
        await bank.pump.wait_stopped()
    told = await asyncio.gather(*answers, return_exceptions=True)
    assert all(isinstance(fault, IntertieError) for fault in told)
