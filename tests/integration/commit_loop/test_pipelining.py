"""Pipelining: the next full batch is decided during a commit."""

import asyncio
import itertools
from collections.abc import Mapping, Sequence

import pytest

from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason
from serverlib.model.store import NameClaim
from tests.support.commit_loop import StartBank
from tests.support.faulty_store import Fault


async def test_full_batch_is_decided_during_a_commit(start_bank: StartBank) -> None:
    bank = await start_bank(max_batch=3)
    gate = bank.store.delay()
    replies = [bank.move(1) for _ in range(7)]
    await gate.reached()
    await bank.loop.wait_for_backlog(1)
    assert bank.loop.runtime.backlog == 1  # three are being committed and three are decided
    assert not any(reply.done() for reply in replies)
    gate.release()
    assert await asyncio.gather(*replies) == list(range(1, 8))
    assert await bank.stored_balance() == 7


async def test_retries_during_their_own_commit_apply_once(start_bank: StartBank) -> None:
    bank = await start_bank(max_batch=3)
    gate = bank.store.delay()
    replies = [bank.move(5, "m1") for _ in range(9)]
    await gate.reached()
    await bank.loop.wait_for_backlog(3)  # the second batch is decided before m1 is stored
    gate.release()
    await asyncio.gather(*replies)
    assert await bank.stored_balance() == 5


async def test_failed_lookup_does_not_fail_the_committed_batch(
    start_bank: StartBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    bank = await start_bank(max_batch=3)
    looked_up, calls = bank.store.claims, itertools.count(1)

    async def fails_the_second_time(
        names: Sequence[tuple[str, str]],
    ) -> Mapping[tuple[str, str], NameClaim]:
        if next(calls) == 2:
            raise StoreUnavailableError("not now")
        return await looked_up(names)

    monkeypatch.setattr(bank.store, "claims", fails_the_second_time)
    first = [bank.move(1, f"a{number}") for number in range(3)]
    second = [bank.move(1, f"b{number}") for number in range(3)]
    assert await asyncio.gather(*first) == [1, 2, 3]
    for reply in second:
        with pytest.raises(IntertieError) as caught:
            await reply
        assert caught.value.reason is Reason.STORE_UNAVAILABLE


async def test_failed_commit_discards_the_pipelined_batch(
    start_bank: StartBank,
) -> None:
    bank = await start_bank(max_batch=3)
    bank.store.inject(Fault.FAIL_BEFORE)
    replies = [bank.move(1, f"m{number}") for number in range(6)]
    for reply in replies:
        with pytest.raises(IntertieError) as caught:
            await reply
        assert caught.value.reason is Reason.STORE_UNAVAILABLE
    again = [bank.move(1, f"m{number}") for number in range(6)]
    assert await asyncio.gather(*again) == list(range(1, 7))


async def test_core_error_in_the_pipelined_batch_stops_the_loop_despite_a_failed_commit(
    start_bank: StartBank,
) -> None:
    bank = await start_bank(max_batch=3)
    bank.store.inject(Fault.FAIL_BEFORE)
    replies = [bank.move(1) for _ in range(3)]
    for _ in range(3):
        bank.loop.post("no event of a bank")
    with pytest.raises(AssertionError):
        await bank.loop.wait_stopped()
    caught = await asyncio.gather(*replies, return_exceptions=True)
    assert all(isinstance(fault, IntertieError) for fault in caught)
