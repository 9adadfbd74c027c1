"""Forgets ended runs after their time, a few at once; their logs and outputs go with them.

Rows are read in the order in which their tasks were made, only as far as any can be due. What bills
are checked with stays: it is in the metering log.
"""

import asyncio

from intertie.model.names import order_at_ms
from intertie.ports import Clock
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.codec import decoder
from regional.domain.core import DONE, LISTED
from regional.domain.forgetting import PurgeRuns
from regional.domain.runs.run import RegionRun

STEP = 500
"""Rows of one commit: others wait no longer than for a batch."""
PAUSE_S = 0.05

_decode = decoder(RegionRun)


class RunRetention:
    """See the module's text.

    Args:
        pump: the core and its store.
        clock: what time it is.
        keep_ms: for how long a run is kept after its end.
    """

    def __init__(self, pump: CommitLoop, clock: Clock, keep_ms: int) -> None:
        assert keep_ms > 0, "runs are kept for some time"
        self._pump = pump
        self._clock = clock
        self._keep_ms = keep_ms

    async def sweep(self) -> int:
        """Forget everything that is due; how many runs there were."""
        before_ms = self._clock.now().utc_ms - self._keep_ms
        after, gone = "", 0
        while True:
            rows = await self._pump.store.list_rows(
                DONE, LISTED, after=after, before=order_at_ms(before_ms), limit=STEP
            )
            runs = [_decode(row.body) for row in rows]
            due = tuple(run.key for run in runs if run.ended_ms < before_ms)
            if due:
                await self._forget(due)
                gone += len(due)
            if len(rows) < STEP:
                return gone
            after = rows[-1].ord
            await asyncio.sleep(PAUSE_S)

    async def _forget(self, due: tuple[str, ...]) -> None:
        await self._pump.call(
            lambda correlation_id: PurgeRuns(correlation_id=correlation_id, runs=due)
        )
