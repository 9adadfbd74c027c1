"""A core that takes long to make: the loop goes on meanwhile, and nobody sees half of it."""

import threading
from collections.abc import Iterable

import pytest

from intertie.errors import IntertieError
from intertie.ports import Now
from intertie.runtime.runtime import LoadedRow
from tests.support.commit_loop import RunningBank
from tests.support.faulty_store import Fault
from tests.support.waiting import eventually


async def test_readers_see_the_last_commits_while_a_core_is_made(
    bank: RunningBank, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await bank.move(5) == 5
    make, begun, may_end = bank.pump.runtime._make_core, threading.Event(), threading.Event()

    def slowly(loaded: Iterable[LoadedRow], now: Now) -> object:
        begun.set()
        assert may_end.wait(20), "the loop stands still"
        return make(loaded, now)

    monkeypatch.setattr(bank.pump.runtime, "_make_core", slowly)
    bank.store.inject(Fault.FAIL_BEFORE)
    with pytest.raises(IntertieError):
        await bank.move(1)
    await eventually(begun.is_set, what="a core in the making")
    assert (bank.pump.is_loaded, bank.seen()) == (False, 5)
    waiting = bank.move(2)
    may_end.set()
    assert await waiting == 7
    assert bank.seen() == 7
