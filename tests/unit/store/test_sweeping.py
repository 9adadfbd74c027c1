"""A sweep is repeated, whatever it met."""

import asyncio

import pytest

from intertie.errors import Reason, error
from intertie.ports import FencedError, StoreUnavailableError
from intertie.store.sweeper import Sweeper
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    "fault",
    [StoreUnavailableError("full"), FencedError("another"), error(Reason.UNREACHABLE, "Away.")],
)
async def test_a_sweep_that_could_not_be_done_is_done_later(fault: Exception) -> None:
    done = asyncio.Event()
    faults = [fault]

    async def sweep() -> int:
        if faults:
            raise faults.pop()
        done.set()
        return 1

    sweeper = Sweeper("things", sweep, every_s=0.01)
    sweeper.start()
    await eventually(done.is_set)
    await sweeper.stop()
    await sweeper.stop()


async def test_a_sweep_in_progress_ends_when_it_is_told_to() -> None:
    begun = asyncio.Event()

    async def sweep() -> int:
        begun.set()
        await asyncio.Event().wait()
        return 0

    sweeper = Sweeper("things", sweep)
    sweeper.start()
    await begun.wait()
    await sweeper.stop()


async def test_nothing_is_swept_by_a_clock_that_nobody_has_confirmed() -> None:
    asked = 0
    done = asyncio.Event()

    def may() -> bool:
        nonlocal asked
        asked += 1
        return asked > 2

    async def sweep() -> int:
        assert asked > 2
        done.set()
        return 0

    sweeper = Sweeper("things", sweep)
    sweeper.start(may)
    await eventually(done.is_set)
    await sweeper.stop()
