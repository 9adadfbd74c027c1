"""Run a periodic job separately for each federation, so that a silent one delays no other."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from intertie.base.background import cancel_and_wait
from serverlib.store.sweeper import Sweeper


class FederationSweeper(Sweeper):
    """In each period, starts the job for each federation whose previous job has ended.

    Args:
        name: What the job does, for log messages.
        sweep: The job. It gets the name of a partner, or `OWN_FEDERATION`.
        federations: Returns the federations that have work now.
        interval_s: Seconds between runs.
    """

    def __init__(
        self,
        name: str,
        sweep: Callable[[str], Awaitable[int]],
        federations: Callable[[], Iterable[str]],
        interval_s: float,
    ) -> None:
        super().__init__(name, self._start_jobs, interval_s)
        self._sweep_federation = sweep
        self._federations = federations
        self._jobs: dict[str, asyncio.Task[None]] = {}

    async def stop(self) -> None:
        """Stop all jobs. Idempotent."""
        await super().stop()
        await cancel_and_wait(*self._jobs.values())

    async def _start_jobs(self) -> int:
        self._jobs = {name: job for name, job in self._jobs.items() if not job.done()}
        for federation in set(self._federations()).difference(self._jobs):
            name = f"{self._name} of {federation}" if federation else self._name
            sweeper = Sweeper(name, partial(self._sweep_federation, federation))
            self._jobs[federation] = asyncio.create_task(sweeper.sweep_once(), name=name)
        return 0
