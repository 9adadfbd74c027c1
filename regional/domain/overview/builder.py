"""Build the overview of a pool, with only what its reader may know."""

import heapq
import math
from collections.abc import Iterable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.names import TaskName, natural_key
from intertie.model.pool import Device
from intertie.model.pool_overview import (
    Availability,
    DeviceHistory,
    OverviewDevice,
    OverviewNode,
    OverviewRun,
    PoolHour,
    PoolOverview,
)
from intertie.model.states import RunState
from intertie.model.units import DAY_MS, HOUR_MS
from regional.domain.health.store import HealthStore
from regional.domain.overview.availability import device_availability, node_availability
from regional.domain.overview.history import IDLE_BELOW, IdleTimes, sum_users, utilizations
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.runs.run import RegionRank

MAX_NODES = 100
MAX_WAITING = 20
MAX_USERS = 50


def week_start_ms(now_ms: int) -> int:
    """Return the start of the seven days in UTC that end with today."""
    return now_ms - now_ms % DAY_MS - 6 * DAY_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class OverviewBuilder:
    """`reader` is a home project, or None for the region's operator, who sees all runs."""

    region: str
    reader: str | None
    idle: IdleTimes
    health: HealthStore
    now_ms: int

    def build(
        self, pool: NodePool, absent: Iterable[str], runs: Iterable[RegionRank], week: DeviceHistory
    ) -> PoolOverview:
        """Return the overview. `absent` nodes have not connected since the scheduler started."""
        nodes = [self._node(node) for node in pool.nodes.values()]
        for id_ in absent:
            count = len(pool.allocation(id_).runs)
            nodes.append(OverviewNode(id=id_, availability=Availability.UNREACHABLE, runs=count))
        nodes = [_with_reservation(node, pool) for node in nodes]
        nodes.sort(key=lambda node: (not node.has_problem, natural_key(node.id)))
        devices = [device for node in nodes for device in node.devices]
        queued = [run for run in runs if run.state is RunState.QUEUED and _is_first_rank(run)]
        return PoolOverview(
            region=self.region,
            nodes=tuple(nodes[:MAX_NODES]),
            node_count=len(nodes),
            problem_count=sum(node.has_problem for node in nodes),
            device_count=len(devices),
            free_count=sum(device.is_free for device in devices),
            idle_count=sum(device.is_idle for device in devices),
            waiting=tuple(map(self._run, heapq.nsmallest(MAX_WAITING, queued, key=_queue_order))),
            waiting_count=len(queued),
            week=self._week(week),
        )

    def _may_see(self, project: str) -> bool:
        return self.reader in (None, project)

    def _node(self, node: PoolNode) -> OverviewNode:
        loads = utilizations(node)
        state = node_availability(node, self.health)
        return OverviewNode(
            id=node.id,
            availability=state,
            seen_ms=node.last_seen_ms,
            runs=len(node.allocation.runs),
            devices=tuple(
                self._device(node, state, each, loads.get(each.index))
                for each in node.hello.capability.devices
            ),
        )

    def _device(
        self, node: PoolNode, of_node: Availability, device: Device, load: float | None
    ) -> OverviewDevice:
        # The load is newer than the last sample.
        idle = self.idle if load is not None and load < IDLE_BELOW else {}
        return OverviewDevice(
            index=device.index,
            model=device.model,
            availability=device_availability(node, of_node, device),
            utilization_percent=None if load is None else round(100 * load),
            holders=tuple(
                self._run(run, idle.get((run.placement_id, device.index), 0))
                for run in node.allocation.occupants()
                if device.index in run.held_devices
            ),
        )

    def _run(self, run: RegionRank, idle_ms: int = 0) -> OverviewRun:
        anonymous = OverviewRun(
            project=run.project,
            devices=run.resources.devices * run.resources.nodes,
            since_ms=run.placement.created_ms if run.node else run.request.queued_ms,
            idle_ms=idle_ms,
        )
        if not self._may_see(run.project):
            return anonymous
        return changed(
            anonymous,
            user=run.request.user,
            task_id=TaskName.parse(run.task).id,
            name=run.spec.name,
            wait_detail=run.wait.detail if run.wait else "",
        )

    def _week(self, week: DeviceHistory) -> DeviceHistory:
        """Add the hours without samples, so that a plot shows them as gaps."""
        sampled = {hour.started_ms: hour for hour in week.hours}
        starts = range(week_start_ms(self.now_ms), self.now_ms + 1, HOUR_MS) if sampled else ()
        users = (
            each if self._may_see(each.project) else changed(each, user="") for each in week.users
        )
        return DeviceHistory(
            hours=tuple(sampled.get(start, PoolHour(started_ms=start)) for start in starts),
            users=sum_users(users)[:MAX_USERS],
        )


def _with_reservation(node: OverviewNode, pool: NodePool) -> OverviewNode:
    text, is_reserved = pool.describe_reservations(node.id)
    if not text:
        return node
    devices = tuple(changed(device, is_reserved=is_reserved) for device in node.devices)
    return changed(node, reservation=text, devices=devices)


def _is_first_rank(run: RegionRank) -> bool:
    return run.rank == 0 and not run.preparation


def _queue_order(run: RegionRank) -> tuple[float, int]:
    """A run has no position while it is new, or fits on no connected node."""
    position = run.wait.position if run.wait else 0
    return position or math.inf, run.request.queued_ms
