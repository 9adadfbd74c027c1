"""Purge finished runs."""

import asyncio

from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.model.names import order_at_ms
from regional.domain.events import PurgeRuns
from regional.domain.rows import DONE, LISTED, PREPARED
from regional.domain.runs.run import RegionRank
from regional.logs.store import RunLogs
from regional.storage.task_data import (
    TaskData,
)
from serverlib.runtime.commit_loop import CommitLoop

BATCH_SIZE = 500
"""Maximum rows per commit, so that purging delays other work by at most one batch."""
PAUSE_S = 0.05

_decode = decoder(RegionRank)


class RunRetention:
    """Purges runs that ended more than `retention_ms` ago.

    Rows are scanned in order of task creation, up to the cutoff. Usage stays in the metering log.
    A run stays for as long as the region keeps any of its data.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        clock: Clock,
        retention_ms: int,
        data: TaskData,
        logs: RunLogs,
    ) -> None:
        assert retention_ms > 0, "retention must be positive"
        self._commit_loop = commit_loop
        self._clock = clock
        self._retention_ms = retention_ms
        self._data = data
        self._logs = logs

    async def sweep(self) -> int:
        """Purge all expired runs and return their number."""
        await self._sweep(PREPARED)
        return await self._sweep(DONE)

    async def _sweep(self, kind: str) -> int:
        before_ms = self._clock.now().utc_ms - self._retention_ms
        after, purged = "", 0
        while True:
            rows = await self._commit_loop.store.list_rows(
                kind, LISTED, after=after, before=order_at_ms(before_ms), limit=BATCH_SIZE
            )
            runs = [_decode(row.body) for row in rows]
            expired = await self._unneeded([r for r in runs if r.result.ended_ms < before_ms])
            if expired:
                await self._purge(expired)
                purged += len(expired)
            if len(rows) < BATCH_SIZE:
                return purged
            after = rows[-1].ord
            await asyncio.sleep(PAUSE_S)

    async def _unneeded(self, runs: list[RegionRank]) -> tuple[RegionRank, ...]:
        kept = set[tuple[str, int]]()
        for task in {run.task for run in runs}:
            kept.update([(task, reference.run) for reference in await self._data.owned(task)])
        return tuple(run for run in runs if (run.task, run.token.epoch.n) not in kept)

    async def _purge(self, expired: tuple[RegionRank, ...]) -> None:
        for rank in expired:
            await self._logs.delete(rank.key)
        await self._commit_loop.call(
            lambda correlation_id: PurgeRuns(correlation_id=correlation_id, runs=expired)
        )
