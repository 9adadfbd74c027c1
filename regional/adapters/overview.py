"""Record the use of devices, and serve the pool's overview (ADR 60).

The history has one row for each day, in a shard of its own. No decision or bill depends on it.
"""

import asyncio
from collections.abc import AsyncIterator

from intertie.base.codec import decoder, encode
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.days import day_of
from intertie.model.names import project_of
from intertie.model.partners import federation_of, unqualified_project
from intertie.model.pool_overview import (
    OVERVIEW_STREAM,
    DeviceHistory,
    PartnerDeviceTime,
    PoolOverview,
)
from intertie.model.shards import DEVICE_HISTORY_SHARD
from intertie.model.units import DAY_MS
from intertie.wire.status import DEVICE_HISTORY, POOL_OVERVIEW
from regional.domain.core import RegionCore
from regional.domain.overview.builder import OverviewBuilder, week_start_ms
from regional.domain.overview.history import IdleTimes, sample_pool, sum_histories, sum_users
from regional.metering.lent import read_lent
from serverlib.model.federation_session import ReadBytes
from serverlib.model.store import Put, ShardCommit
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.store.sweeper import Sweeper

DEVICE_DAY = "device_day"
"""The kind and the list scope of the rows. Their keys are dates."""
_HEARTBEATS_PER_SAMPLE = 10
_DAYS_PER_READ = 31

_decode = decoder(DeviceHistory)


class PoolObserver:
    """Reads the core, and never changes it. The caller starts and stops `sampler`."""

    def __init__(self, commit_loop: CommitLoop, clock: Clock, heartbeat_ms: int) -> None:
        self._commit_loop = commit_loop
        self._store = commit_loop.store
        self._clock = clock
        self._interval_ms = _HEARTBEATS_PER_SAMPLE * heartbeat_ms
        self._sampled_ns = clock.now().boot_ns
        self._idle: IdleTimes = {}
        self._writing = asyncio.Lock()
        self.sampler = Sweeper("device samples", self._sample, self._interval_ms / 1000)

    async def overview(self, reader: str | None = None) -> PoolOverview:
        """Return the overview for the operator, or for the project `reader`.

        Raises:
            IntertieError: PERMISSION_DENIED unless this region has agreed to be its home.
        """
        now_ms = self._clock.now().utc_ms
        days = self._days(day_of(week_start_ms(now_ms)), day_of(now_ms + DAY_MS))
        week = sum_histories(*[day async for day in days])
        core = self._core()
        region = core.site.region
        if reader is not None and reader not in core.lender.policy.home_projects:
            raise error(Reason.PERMISSION_DENIED, f"{region} is not the home of {reader[:80]}.")
        builder = OverviewBuilder(
            region=region, reader=reader, idle=self._idle, health=core.health.store, now_ms=now_ms
        )
        return builder.build(core.pool, core.removal.absent_nodes(), core.runs.values(), week)

    async def answer(self, request: ReadBytes) -> bytes:
        """Return the serialized report that the federation asks for."""
        project = project_of(request.task)
        if request.stream == OVERVIEW_STREAM:
            return POOL_OVERVIEW.to_pb(await self.overview(project)).SerializeToString()
        history = DeviceHistory()
        async for day in self._days(request.since, request.until):
            # Native runs have no user, so the federation learns nothing about them.
            named = (each for each in day.users if each.user and _covers(project, each.project))
            history = DeviceHistory(users=sum_users((*history.users, *named)))
        if not project or project in self._core().lender.policy.home_projects:
            lent = await read_lent(self._store, request.since, request.until)
            partners = (PartnerDeviceTime(partner=name, lent_ms=ms) for name, ms in lent.items())
            history = changed(history, partners=tuple(partners))
        return DEVICE_HISTORY.to_pb(history).SerializeToString()

    async def delete_partner(self, partner: str) -> None:
        """Delete a partner's users from the history. The hours of the pool stay."""
        async with self._writing:
            for row in [row async for row in self._store.scan(DEVICE_HISTORY_SHARD, DEVICE_DAY)]:
                history = _decode(row.body)
                users = tuple(u for u in history.users if federation_of(u.project) != partner)
                if users != history.users:
                    await self._write(row.key, changed(history, users=users))

    async def _write(self, day: str, history: DeviceHistory) -> None:
        head = await self._store.acquire(DEVICE_HISTORY_SHARD)
        row = Put(DEVICE_DAY, day, encode(history), DEVICE_DAY, day)
        await self._store.commit([ShardCommit(DEVICE_HISTORY_SHARD, head.epoch, 0, [row])])

    async def _days(self, since: str, until: str) -> AsyncIterator[DeviceHistory]:
        """Yield the stored days from `since` up to, but without, `until`."""
        if first := await self._store.get(DEVICE_HISTORY_SHARD, DEVICE_DAY, since):
            yield _decode(first)
        after = since
        while rows := await self._store.list_rows(
            DEVICE_DAY, DEVICE_DAY, after=after, before=until, limit=_DAYS_PER_READ
        ):
            for row in rows:
                yield _decode(row.body)
            after = rows[-1].ord

    async def _sample(self) -> int:
        now = self._clock.now()
        # After a suspend, the present says nothing about the time since the last sample.
        span_ms = min((now.boot_ns - self._sampled_ns) // NS_PER_MS, 2 * self._interval_ms)
        self._sampled_ns = now.boot_ns
        nodes = self._core().pool.nodes.values()
        history, self._idle = sample_pool(nodes, self._idle, now.utc_ms, span_ms)
        if history.hours:
            day = day_of(now.utc_ms)
            async with self._writing:
                if stored := await self._store.get(DEVICE_HISTORY_SHARD, DEVICE_DAY, day):
                    history = sum_histories(_decode(stored), history)
                await self._write(day, history)
        return 0

    def _core(self) -> RegionCore:
        core = self._commit_loop.runtime.core
        if core is None:
            raise commit_unconfirmed_error()
        assert isinstance(core, RegionCore), "expected a RegionCore"
        return core


def _covers(requested: str, project: str) -> bool:
    """A request without a project is for all projects of the federation that sent it."""
    if unqualified_project(requested):
        return requested == project
    return federation_of(requested) == federation_of(project)
