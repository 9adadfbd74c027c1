"""The default scheduler: strict priority order, backfill, and best-fit node selection.

Runs are considered by priority (native, guaranteed, normal, opportunistic) and then by age. If a
run does not fit, later runs may pass it. Each run goes to the node with the fewest free devices,
then the least free CPU, then the least free memory.

A gang gets all of its nodes at once or none, so two gangs cannot deadlock. To keep small runs from
starving it, nodes are kept free for the first waiting gang. The reservation is active for
`gang_hold_ms`, then suspended for the same time, and so on. The gang therefore starts if the runs
on its nodes end within that time, and a useless reservation wastes at most half of their time.
"""

import heapq
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from intertie.model.pool import ResourceRequest
from intertie.ports import NS_PER_MS
from regional.domain.admission.lending_rules import Quota, restrict_to_lent_models
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.interface import (
    ClusterState,
    GangBlocked,
    GangReservation,
    PlaceRun,
    Plan,
)
from regional.domain.scheduler.queue import QueueEntry, SchedulingClass


@dataclass(frozen=True)
class BestFitScheduler:
    """Implements `Scheduler`."""

    gang_hold_ms: int

    def schedule(self, state: ClusterState) -> Plan:
        """Place every queued run that fits, in priority order."""
        if not state.nodes.nodes:
            return Plan()
        with state.nodes.what_if():
            return self._schedule(state)

    def _schedule(self, state: ClusterState) -> Plan:
        nodes = state.nodes
        quota, reservation = state.quota, None
        decisions: list[PlaceRun | GangBlocked] = []
        cursor = _QueueCursor(state.queue)
        for group, key in cursor:
            run = state.runs[key]
            request = _allowed_request(run, quota) if state.may_start(run) else None
            if request is None:
                cursor.skip_class()
                continue
            chosen = nodes.find(request, run.project, excluded=group.excluded)
            if chosen and (state.may_start_move_runs or not group.is_move):
                if quota is not None and not run.native:
                    quota = quota.charge(run.project, request)
                nodes.allocate(request, run.project, chosen)
                decisions.append(PlaceRun(key, chosen))
                continue
            cursor.skip_class()
            if not chosen and request.nodes > 1:
                eligible = [
                    nodes.nodes[node.id]
                    for node in state.capacity.fitting_nodes(request, excluded=group.excluded)
                    if node.id in nodes.nodes
                ]
                free = len(list(nodes.fitting_nodes(request, excluded=group.excluded)))
                decisions.append(GangBlocked(key, free, len(eligible)))
                if reservation is None:
                    reservation, is_active = self._reserve(key, state)
                    if is_active and len(eligible) >= request.nodes:
                        eligible.sort(key=lambda node: (-min(node.cpu, request.cpu), node.id))
                        nodes.remove(node.id for node in eligible[: request.nodes])
        return Plan(tuple(decisions), reservation)

    def _reserve(self, key: str, state: ClusterState) -> tuple[GangReservation, bool]:
        """Start or continue the reservation of a gang, and return whether it is active now."""
        previous, period_ns = state.reservation, self.gang_hold_ms * NS_PER_MS
        since_ns = previous.since_ns if previous and previous.run_key == key else state.now_ns
        periods = (state.now_ns - since_ns) // period_ns
        next_ns = since_ns + (periods + 1) * period_ns
        reservation = GangReservation(run_key=key, since_ns=since_ns, next_change_ns=next_ns)
        return reservation, periods % 2 == 0


class _QueueCursor:
    """Iterates over the queue by priority and age, without changing it."""

    def __init__(self, queue: Mapping[SchedulingClass, Sequence[QueueEntry]]) -> None:
        self._queue = queue
        self._skip = False

    def __iter__(self) -> Iterator[tuple[SchedulingClass, str]]:
        # Entries are unique, so a comparison never gets past them.
        heap = [(group.priority, runs[0], 0, group, runs) for group, runs in self._queue.items()]
        heapq.heapify(heap)
        while heap:
            priority, (_, key), index, group, runs = heapq.heappop(heap)
            self._skip = False
            yield group, key
            if not self._skip and index + 1 < len(runs):
                heapq.heappush(heap, (priority, runs[index + 1], index + 1, group, runs))

    def skip_class(self) -> None:
        """Skip the remaining runs of the current class."""
        self._skip = True


def _allowed_request(run: RegionRun, quota: Quota | None) -> ResourceRequest | None:
    """Return the run's request as limited by the lending policy, or None if it is over quota."""
    if run.native or quota is None:
        return run.resources
    if not quota.units(run.project, run.resources, 1):
        return None
    return restrict_to_lent_models(quota.policy, run.resources)
