"""A bug that an input triggers costs a few reloads at most. Other bugs stop the loop."""

import asyncio
from collections.abc import Sequence

import pytest

from intertie.base.interfaces import NS_PER_S, Now
from intertie.errors import IntertieError, Reason
from serverlib.model.store import ShardCommit
from serverlib.runtime.bulkhead import FREE_OWNER_ERRORS, FREE_PEER_ERRORS, CoreBulkhead, Origin
from serverlib.telemetry import cpu
from tests.support.bank import Bank, Break, Move
from tests.support.commit_loop import RunningBank
from tests.support.waiting import eventually


def origin_of(event: object) -> Origin | None:
    if isinstance(event, Move):
        return Origin(kind="Move", subject=event.amount, owner=event.target)
    return None


@pytest.fixture(autouse=True)
def _bulkhead(bank: RunningBank) -> None:
    bank.loop.runtime.bulkhead = CoreBulkhead(origin_of, lambda _: Break())


async def outcome(bank: RunningBank, amount: int, to: str) -> Reason | None:
    """Transfer an amount as a client does, with retries."""
    while True:
        try:
            await bank.move(amount, f"{to}-{amount}", to)
        except IntertieError as exc:
            if exc.reason is not Reason.STORE_UNAVAILABLE:
                return exc.reason
            await eventually(lambda: bank.loop.is_loaded)
        else:
            return None


async def test_one_sender_cannot_force_reloads_again_and_again(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    move, failures = Bank._move, []

    def buggy(self: Bank, event: Move) -> Sequence[object]:
        effects = move(self, event)
        if event.target == "eve":
            failures.append(event.amount)
            raise KeyError(event.amount)
        return effects

    monkeypatch.setattr(Bank, "_move", buggy)
    for amount in (1, 1, 1, 2, 3, 4, 5):
        assert await outcome(bank, amount, "eve") is Reason.INTERNAL
        assert await outcome(bank, amount, "bob") is None
    assert failures == [1, 2, 3][: FREE_OWNER_ERRORS + 1]
    assert await bank.stored_balance("ann") == -15


async def test_event_that_the_store_rejects_is_found_among_others(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit = bank.store.commit

    async def buggy(commits: Sequence[ShardCommit]) -> None:
        if "eve" in repr(commits).replace("events", ""):
            raise OverflowError
        await commit(commits)

    monkeypatch.setattr(bank.store, "commit", buggy)
    outcomes = await asyncio.gather(*(outcome(bank, 1, to) for to in ("bob", "eve", "tom")))
    assert outcomes == [None, Reason.INTERNAL, None]
    assert await bank.stored_balance("ann") == -2


async def test_error_on_an_own_event_stops_the_loop(bank: RunningBank) -> None:
    bank.loop.post(Break())
    with pytest.raises(AssertionError, match="unexpected event"):
        await bank.loop.wait_stopped()


async def test_error_on_a_replacement_stops_the_loop(bank: RunningBank) -> None:
    core, unencodable = bank.loop.runtime.core, Move(0, "ann", "eve", 1, "\ud800")
    bank.loop.post(unencodable)
    await eventually(lambda: bank.loop.runtime.core not in (None, core))
    bank.loop.post(unencodable)
    with pytest.raises(AssertionError, match="unexpected event"):
        await bank.loop.wait_stopped()


async def test_core_time_is_charged_to_the_sender(bank: RunningBank) -> None:
    steps: list[int] = []

    class Payer:
        name = "ann"
        charge_step = staticmethod(steps.append)

        def charge(self, cpu_ns: int) -> None:
            pass

    async def request() -> None:
        cpu.payer.set(Payer())
        await bank.move(1)

    await asyncio.create_task(request())
    await bank.move(1)
    assert len(steps) == 1


def test_peer_is_suspended_for_longer_each_time() -> None:
    bulkhead = CoreBulkhead(
        lambda event: Origin(kind="k", subject=event, peer="n1"), lambda _: None
    )
    now, waits_s = Now(NS_PER_S, "boot", 0), []
    for event in range(FREE_PEER_ERRORS + 2):
        bulkhead.contain([event], now)
        bulkhead.check_peer("n2", now)
        try:
            bulkhead.check_peer("n1", now)
        except IntertieError as exc:
            waits_s.append((exc.retry_after_ms or 0) // 1000)
    assert waits_s == [30, 60]
