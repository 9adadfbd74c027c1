"""Purge expired request IDs, finished tasks and routing decisions."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from itertools import islice

from federation.config import Config
from federation.domain.deletions import DELETION, Deletion
from federation.domain.events import PurgeDecisions, PurgeTasks
from federation.domain.routing.decisions import DECISION, DECISION_RETENTION_MS
from federation.domain.rows import DONE, INDEX, REQUESTS, SPEC
from federation.domain.tasks.purge import created_ms_of
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.model.decision import Decision
from intertie.model.task import Task
from serverlib.model.federation_session import DeleteData
from serverlib.model.store import Row
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.request_ids import Retention
from serverlib.store.sweeper import Sweeper

BATCH_SIZE = 500
"""Maximum rows per commit, so that purging delays other work by at most one batch."""
PAUSE_S = 0.05
RESEND_DELETIONS_S = 2.0
MAX_RESENT = 20
"""Deletions that a region gets again at a time."""

_decode = decoder(Task)
_decode_decision = decoder(Decision)


class TaskRetention:
    """Purges tasks that ended more than `retention_ms` ago, and old routing decisions.

    Rows are scanned in order of task creation, up to the cutoff. The shared spec of an array is
    purged one sweep after its last task, so that a concurrent reader of that task still finds it.
    """

    def __init__(self, commit_loop: CommitLoop, clock: Clock, retention_ms: int) -> None:
        assert retention_ms > 0, "retention must be positive"
        self._commit_loop = commit_loop
        self._clock = clock
        self._retention_ms = retention_ms

    async def sweep(self) -> int:
        """Purge all expired rows and return their number."""
        now_ms = self._clock.now().utc_ms
        shards = sorted(self._commit_loop.heads)
        purged = sum(
            [await self._sweep_tasks(shard, now_ms - self._retention_ms) for shard in shards]
        )
        return purged + sum(
            [await self._sweep_decisions(shard, now_ms - DECISION_RETENTION_MS) for shard in shards]
        )

    async def _sweep_decisions(self, shard: int, before_ms: int) -> int:
        """Purge decisions made before the cutoff. A decision is never older than its task."""
        async with aclosing(self._created_before(shard, DECISION, before_ms)) as rows:
            decisions = [(row.key, _decode_decision(row.body).at_ms) async for row in rows]
        expired = [key for key, at_ms in decisions if at_ms < before_ms]
        return sum([await self._purge_decisions(shard, batch) for batch in _batches(expired)])

    async def _purge_decisions(self, shard: int, keys: tuple[str, ...]) -> int:
        return await self._submit(
            lambda correlation_id: PurgeDecisions(
                correlation_id=correlation_id, shard=shard, decisions=keys
            )
        )

    async def _sweep_tasks(self, shard: int, before_ms: int) -> int:
        expired: list[str] = []
        shared: set[str] = set()
        async with aclosing(self._created_before(shard, DONE, before_ms)) as rows:
            async for row in rows:
                task = _decode(row.body)
                shared.add(task.spec_ref)
                if task.ended_ms < before_ms:
                    expired.append(task.id)
        async with aclosing(self._created_before(shard, SPEC, before_ms)) as rows:
            specs = [row.key async for row in rows if row.key not in shared]
        indexed: defaultdict[str, list[str]] = defaultdict(list)
        async with aclosing(self._created_before(shard, INDEX, before_ms)) as rows:
            async for row in rows:
                indexed[row.key.partition("/")[0]].append(row.key)
        purged = 0
        for batch in _batches(specs):
            purged += await self._purge(shard, specs=batch)
        for batch in _batches(expired):
            keys = tuple(key for task_id in batch for key in indexed[task_id])
            purged += await self._purge(shard, tasks=batch, index_keys=keys)
        return purged

    async def _created_before(self, shard: int, kind: str, before_ms: int) -> AsyncGenerator[Row]:
        async for row in self._commit_loop.store.scan(shard, kind):
            if created_ms_of(row.key) >= before_ms:
                return
            yield row

    async def _purge(self, shard: int, **rows: tuple[str, ...]) -> int:
        return await self._submit(
            lambda correlation_id: PurgeTasks(correlation_id=correlation_id, shard=shard, **rows)
        )

    async def _submit(self, make_event: Callable[[int], PurgeTasks | PurgeDecisions]) -> int:
        purged = await self._commit_loop.call(make_event)
        assert isinstance(purged, int), "expected a row count"
        await asyncio.sleep(PAUSE_S)
        return purged


def _batches(keys: Iterable[str]) -> list[tuple[str, ...]]:
    rest = iter(keys)
    batches = []
    while batch := tuple(islice(rest, BATCH_SIZE)):
        batches.append(batch)
    return batches


async def resend_deletions(commit_loop: CommitLoop, send: Callable[[str, DeleteData], bool]) -> int:
    """Repeat the deletions that regions have not confirmed. Deletes nothing here, so returns 0."""
    sent: Counter[str] = Counter()
    for deletion in commit_loop.runtime.view.values(DELETION):
        if isinstance(deletion, Deletion) and sent[deletion.region] < MAX_RESENT:
            sent[deletion.region] += 1
            send(deletion.region, deletion.request)
    return 0


def make_sweepers(config: Config, commit_loop: CommitLoop, clock: Clock) -> tuple[Sweeper, ...]:
    """Create the sweepers, not started."""
    return (
        Sweeper("request ids", Retention(commit_loop.store, clock, REQUESTS).sweep),
        Sweeper("finished tasks", TaskRetention(commit_loop, clock, config.retention.tasks).sweep),
    )
