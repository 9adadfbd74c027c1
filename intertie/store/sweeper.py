"""Repeats a sweep from time to time: what could not be done now is done the next time.

What a sweep gives back is counted by itself. What is given up by its age is gone for good, so a
sweep waits until the clock can be believed. Must not end because a store or a disk refuses.
"""

import asyncio
from collections.abc import Awaitable, Callable

from intertie.errors import IntertieError
from intertie.ports import FencedError, StoreUnavailableError
from intertie.telemetry.logs import logger

EVERY_S = 3_600.0
LOOK_S = 1.0
"""How often to look whether a sweep may begin."""

Sweep = Callable[[], Awaitable[int]]
"""Gives up everything that is due; how many things there were."""

_log = logger(__name__)


class Sweeper:
    """Runs one sweep.

    Args:
        what: what it gives up, in words of the log.
        sweep: see `Sweep`.
        every_s: how long between two.
    """

    def __init__(self, what: str, sweep: Sweep, every_s: float = EVERY_S) -> None:
        assert every_s > 0, "sweeps have time between them"
        self._what = what
        self._sweep = sweep
        self._every_s = every_s
        self._task: asyncio.Task[None] | None = None

    def start(self, may: Callable[[], bool] = lambda: True) -> None:
        """Begin, with a sweep as soon as one `may` be made."""
        assert self._task is None, "started once"
        self._task = asyncio.create_task(self._run(may), name=f"sweep: {self._what}")

    async def stop(self) -> None:
        """End; idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    async def _run(self, may: Callable[[], bool]) -> None:
        while True:
            if not may():
                await asyncio.sleep(LOOK_S)
                continue
            try:
                gone = await self._sweep()
            except (FencedError, StoreUnavailableError, IntertieError) as fault:
                _log.warning("not swept; later", what=self._what, fault=str(fault))
            else:
                if gone:
                    _log.info("swept", what=self._what, count=gone)
            await asyncio.sleep(self._every_s)
