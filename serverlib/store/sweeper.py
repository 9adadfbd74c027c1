"""Run a cleanup job periodically. A failed run is logged and retried in the next period."""

import asyncio
from collections.abc import Awaitable, Callable

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError

DEFAULT_INTERVAL_S = 3_600.0
POLL_S = scaled(1.0)
"""How often to check whether sweeping is allowed."""

Sweep = Callable[[], Awaitable[int]]
"""Deletes all expired items and returns their number."""

_log = logger(__name__)


class Sweeper:
    """Runs one `Sweep` in a background task.

    Args:
        name: What the sweep deletes, for log messages.
        sweep: The cleanup job.
        interval_s: Seconds between runs.
    """

    def __init__(self, name: str, sweep: Sweep, interval_s: float = DEFAULT_INTERVAL_S) -> None:
        assert interval_s > 0, "the interval must be positive"
        self._name = name
        self._sweep = sweep
        self._interval_s = interval_s
        self._task: asyncio.Task[None] | None = None

    def start(self, is_allowed: Callable[[], bool] = lambda: True) -> None:
        """Start the task. It sweeps only while `is_allowed` returns true.

        Deletion by age cannot be undone, so services use this to wait until the clock is trusted.
        """
        assert self._task is None, "already started"
        self._task = asyncio.create_task(self._run(is_allowed), name=f"sweep: {self._name}")

    async def stop(self) -> None:
        """Stop the task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    async def sweep_once(self) -> None:
        """Sweep now, and log the outcome."""
        try:
            deleted = await self._sweep()
        except (FencedError, StoreUnavailableError, IntertieError) as exc:
            _log.warning("sweep failed; will retry", sweep=self._name, error=str(exc))
        except Exception:  # noqa: BLE001 - one tenant's data must not end the job for all
            _log.exception("sweep failed; will retry", sweep=self._name)
        else:
            if deleted:
                _log.info("swept", sweep=self._name, count=deleted)

    async def _run(self, is_allowed: Callable[[], bool]) -> None:
        while True:
            if not is_allowed():
                await asyncio.sleep(POLL_S)
                continue
            await self.sweep_once()
            await asyncio.sleep(self._interval_s)
