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
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from intertie.model.pool import ResourceRequest
from intertie.ports import NS_PER_MS
from regional.domain.admission.lending_rules import Quota, restrict_to_lent_models
from regional.domain.runs.rendezvous import is_loopback
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.interface import (
    ClusterState,
    GangBlocked,
    GangReservation,
    PlaceRun,
    Plan,
    RankPlacement,
)
from regional.domain.scheduler.queue import QueueEntry, SchedulingClass
from regional.domain.scheduler.resources import NodeResources, best_fit


@dataclass(frozen=True)
class BestFitScheduler:
    """Implements `Scheduler`."""

    gang_hold_ms: int

    def schedule(self, state: ClusterState) -> Plan:
        """Place every queued run that fits, in priority order."""
        if not state.nodes:
            return Plan()
        nodes = {node.id: node for node in state.nodes}
        quota, reservation = state.quota, None
        decisions: list[PlaceRun | GangBlocked] = []
        cursor = _QueueCursor(state.queue)
        for group, key in cursor:
            run = state.runs[key]
            request = _allowed_request(run, quota) if state.may_start(run) else None
            if request is None:
                cursor.skip_class()
                continue
            chosen = best_fit(nodes.values(), request, group.excluded)
            if chosen and (state.may_start_move_runs or not group.is_move):
                if quota is not None and not run.native:
                    quota = quota.charge(run.project, request)
                decisions.append(PlaceRun(key, _allocate(nodes, chosen, request)))
                continue
            cursor.skip_class()
            if not chosen and request.nodes > 1:
                eligible = _eligible_nodes(nodes.values(), group)
                free = sum(node.fits(group.resources) for node in eligible)
                decisions.append(GangBlocked(key, free, len(eligible)))
                if reservation is None:
                    reservation, is_active = self._reserve(key, state)
                    for node in _nodes_to_reserve(eligible, group.resources) if is_active else ():
                        del nodes[node.id]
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


def _allocate(
    nodes: dict[str, NodeResources], chosen: list[NodeResources], request: ResourceRequest
) -> tuple[RankPlacement, ...]:
    """Subtract one rank from each chosen node."""
    ranks = []
    # All ranks connect to rank 0, so it gets a loopback address only if there is no other.
    for node in sorted(chosen, key=lambda node: is_loopback(node.address)):
        nodes[node.id], devices = node.allocate(request)
        ranks.append(RankPlacement(node.id, devices))
    return tuple(ranks)


def _eligible_nodes(nodes: Iterable[NodeResources], group: SchedulingClass) -> list[NodeResources]:
    """Return the nodes that could take one rank if they were empty."""
    return [
        node
        for node in nodes
        if node.id not in group.excluded
        and NodeResources.of_empty_node(node.id, node.capability, node.tags).fits(group.resources)
    ]


def _nodes_to_reserve(
    eligible: Sequence[NodeResources], request: ResourceRequest
) -> list[NodeResources]:
    """Return the nodes that are closest to fitting a rank, or none if there are too few."""
    if len(eligible) < request.nodes:
        return []

    def free_fraction(node: NodeResources) -> float:
        return min(min(1.0, available / needed) for available, needed in node.compare(request))

    return sorted(eligible, key=lambda node: (-free_fraction(node), node.id))[: request.nodes]
