"""Purge expired request IDs, blobs, finished tasks and routing decisions."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from itertools import islice

from federation.config import Config
from federation.domain.core import DONE, REQUESTS, SPEC
from federation.domain.routing.decisions import DECISION, KEEP_MS
from federation.domain.tasks.purge import PurgeDecisions, PurgeTasks, created_ms_of
from intertie.blobs.collector import BlobCollector, LetGo
from intertie.blobs.store import BlobStore
from intertie.model.decision import Decision
from intertie.model.task import Task
from intertie.ports import Clock, Row
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.codec import decoder
from intertie.store.request_ids import Retention
from intertie.store.sweeper import Sweeper

STEP = 500
"""Maximum rows per commit, so that purging delays other work by at most one batch."""
PAUSE_S = 0.05

_decode = decoder(Task)
_decode_decision = decoder(Decision)


class TaskRetention:
    """Purges tasks that ended more than `retention_ms` ago, and old routing decisions.

    Rows are scanned in order of task creation, up to the cutoff. The shared spec of an array is
    purged one sweep after its last task, so that a concurrent reader of that task still finds it.
    """

    def __init__(self, pump: CommitLoop, clock: Clock, keep_ms: int) -> None:
        assert keep_ms > 0, "retention must be positive"
        self._pump = pump
        self._clock = clock
        self._keep_ms = keep_ms

    async def sweep(self) -> int:
        """Purge all expired rows and return their number."""
        now_ms = self._clock.now().utc_ms
        shards = sorted(self._pump.heads)
        gone = sum([await self._shard(shard, now_ms - self._keep_ms) for shard in shards])
        return gone + sum([await self._decisions(shard, now_ms - KEEP_MS) for shard in shards])

    async def _decisions(self, shard: int, before_ms: int) -> int:
        """Purge decisions made before the cutoff. A decision is never older than its task."""
        async with aclosing(self._made_before(shard, DECISION, before_ms)) as rows:
            kept = [(row.key, _decode_decision(row.body).at_ms) async for row in rows]
        due = [key for key, at_ms in kept if at_ms < before_ms]
        return sum([await self._forget_decisions(shard, step) for step in _steps(due)])

    async def _forget_decisions(self, shard: int, keys: tuple[str, ...]) -> int:
        return await self._ask(
            lambda correlation_id: PurgeDecisions(
                correlation_id=correlation_id, shard=shard, decisions=keys
            )
        )

    async def _shard(self, shard: int, before_ms: int) -> int:
        due: list[str] = []
        shared: set[str] = set()
        async with aclosing(self._made_before(shard, DONE, before_ms)) as rows:
            async for row in rows:
                task = _decode(row.body)
                shared.add(task.spec_ref)
                if task.ended_ms < before_ms:
                    due.append(task.id)
        async with aclosing(self._made_before(shard, SPEC, before_ms)) as rows:
            specs = [row.key async for row in rows if row.key not in shared]
        gone = 0
        for step in _steps(specs):
            gone += await self._forget(shard, specs=step)
        for step in _steps(due):
            gone += await self._forget(shard, tasks=step)
        return gone

    async def _made_before(
        self, shard: int, kind: str, before_ms: int
    ) -> AsyncGenerator[Row, None]:
        async for row in self._pump.store.scan(shard, kind):
            if created_ms_of(row.key) >= before_ms:
                return
            yield row

    async def _forget(
        self, shard: int, *, tasks: tuple[str, ...] = (), specs: tuple[str, ...] = ()
    ) -> int:
        return await self._ask(
            lambda correlation_id: PurgeTasks(
                correlation_id=correlation_id, shard=shard, tasks=tasks, specs=specs
            )
        )

    async def _ask(self, make: Callable[[int], PurgeTasks | PurgeDecisions]) -> int:
        gone = await self._pump.call(make)
        assert isinstance(gone, int), "expected a row count"
        await asyncio.sleep(PAUSE_S)
        return gone


def _steps(keys: Iterable[str]) -> list[tuple[str, ...]]:
    rest = iter(keys)
    steps = []
    while step := tuple(islice(rest, STEP)):
        steps.append(step)
    return steps


def sweepers(
    config: Config, pump: CommitLoop, blobs: BlobStore, let_go: LetGo, clock: Clock
) -> tuple[Sweeper, ...]:
    """Create the sweepers, without starting them. `let_go` decides if a blob can be deleted."""
    collector = BlobCollector(
        blobs,
        clock,
        upload_ms=config.blob.give_up_after,
        keep_ms=config.blob.keep,
        let_go=let_go,
    )
    return (
        Sweeper("request ids", Retention(pump.store, clock, REQUESTS).sweep),
        Sweeper("blobs", collector.sweep, config.blob.collect_every / 1000),
        Sweeper("finished tasks", TaskRetention(pump, clock, config.retention.tasks).sweep),
    )
