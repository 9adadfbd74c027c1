"""The fair shares of the projects during one scheduling pass (docs/reference/scheduling.md).

What a priority class has allocated is divided among its active projects:

- A project's *fair share* is its part by weight, plus its part of what other projects do not ask
  for (weighted max-min fairness). It applies to recent usage, so a project that was idle can exceed
  it for a while.
- Its *guaranteed share* is its part by weight, and at least half of its fair share. It can take
  that much back by preemption whatever it has used, as with the nominal quota of Kueue.

All projects of a partner count as one project here (`Job.tenant`), as it can invent any number.

All amounts are service rates, in devices.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.rules.scheduling.order import OrderMode, service_rate
from regional.domain.jobs.job import Job, RunningJob, occupied_rate
from regional.domain.scheduler.interface import ClusterState
from serverlib.rules.queue_order import UserTurn

_GUARANTEED_PART = 0.5
"""Without it, nearly idle projects would dilute the guarantee. YARN uses the same threshold."""
_MAX_OVERSHOOT = 1.5
"""A job that cannot be preempted takes its project to at most this multiple of its fair share."""
_MAX_COUNTED_UNITS = 1_024
_MAX_COUNTED_KINDS = 64
_MAX_DONORS = 32
"""The last three limits bound the cost of a pass."""


class Donor(NamedTuple):
    """A project from which a job may take resources.

    With `any_level`, the job may stop any preemptible run. Otherwise it takes only runs on lower
    feedback levels than its own, and only what the project holds beyond its guaranteed share.
    """

    project: str
    any_level: bool


class _Share(NamedTuple):
    """The two shares, in devices per unit of weight."""

    guaranteed: float
    fair: float


class _ActiveProjects(NamedTuple):
    """The projects that run or wait in a priority class, at the start of the pass."""

    allocated: float
    usage_ms: float
    demands: Sequence[tuple[float, int]]
    """What each project holds or waits for, and its weight."""
    requests: dict[str, list[ResourceRequest]]
    """The queued requests of each project."""


def max_min_share(total: float, demands: Iterable[tuple[float, int]]) -> float:
    """Return the max-min fair share per unit of weight, given each project's demand and weight."""
    ascending = sorted(demands, key=lambda each: each[0] / each[1])
    weights = sum(weight for _, weight in ascending)
    share = 0.0
    for demand, weight in ascending:
        share = total / weights
        if demand > share * weight:
            break
        total -= demand
        weights -= weight
    return share


@lru_cache(maxsize=1 << 12)
def _unit_of(request: ResourceRequest) -> ResourceRequest:
    """Return a request for one whole device or one core of the hardware that `request` accepts."""
    unit = changed(request, memory=0, disk=0, nodes=1, topology="", link_bandwidth=0)
    if not request.devices:
        return changed(unit, cpu=1_000)
    return changed(unit, cpu=0, devices=1, sharing="", fraction=0, max_share=0)


class ProjectShares:
    """Compares projects. It includes the starts and stops that the pass has decided so far."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._starting: dict[str, float] = defaultdict(float)
        self._starting_by_user: dict[str, float] = defaultdict(float)
        self._changes: dict[tuple[int, str], float] = defaultdict(float)
        self._net_change: dict[int, float] = defaultdict(float)
        self._active: dict[int, _ActiveProjects] = {}
        self._shares: dict[tuple[int, float], _Share] = {}
        self._usage: dict[str, float] = {}
        self._fair_usage: dict[tuple[int, str], float] = {}
        self._largest: dict[int, list[tuple[float, str]]] = {}

    def rate_on(self, job: Job, node_ids: Sequence[str]) -> float:
        """Return a job's `occupied_rate` on these nodes, or its `service_rate` without nodes."""
        if not node_ids:
            return service_rate(job.resources)
        nodes = self._state.nodes.nodes
        return occupied_rate(job.resources, [nodes[each].hardware.capability for each in node_ids])

    def start(self, job: Job, node_ids: Sequence[str] = ()) -> None:
        """Count a job that starts, or that will start when its victims have stopped."""
        rate = self.rate_on(job, node_ids)
        self._starting[job.tenant] += rate
        self._starting_by_user[job.info.principal] += rate
        self._usage.pop(job.tenant, None)
        self._change(job, rate)

    def stop(self, run: RunningJob) -> None:
        """Count a job that is preempted."""
        self._change(run.job, -run.rate)

    def usage(self, project: str) -> float:
        """Return a project's decayed usage per weight, in device-milliseconds."""
        if project not in self._usage:
            past, starting = self._state.running.shares, self._starting.get(project, 0.0)
            weight = self._weight(project)
            self._usage[project] = past.key(project, weight, self._state.now_ms, starting)
        return self._usage[project]

    def has_used_less(self, job: Job, project: str) -> bool:
        """Return whether a job's project has recently used less per weight than another."""
        return self.usage(job.tenant) < self.usage(project)

    def is_above_share(self, priority: int, project: str) -> bool:
        """Return whether a project has recently used its fair share or more."""
        if (priority, project) not in self._fair_usage:
            self._fair_usage[priority, project] = self._compute_fair_usage(priority, project)
        return self.usage(project) >= self._fair_usage[priority, project]

    def order_key(self, priority: int, project: str) -> float:
        """Return a project's place in the queue order. The lowest goes first.

        Under `short_first` it is 0 for all projects that have used less than their share, so that
        the due times of their jobs decide. Nothing that a project does to its jobs can therefore
        get it more than its share.
        """
        is_strict = self._state.queue.order.mode is OrderMode.ARRIVAL
        return self.usage(project) if is_strict or self.is_above_share(priority, project) else 0.0

    def turn(self, principal: str) -> UserTurn:
        """Return a user's place within their project. The lowest goes first."""
        starting = self._starting_by_user[principal]
        return self._state.running.users.turn(principal, self._state.now_ms, starting)

    def donors(self, job: Job) -> list[Donor]:
        """Return the projects from which a job may take resources, the largest first."""
        priority = job.priority
        if priority not in self._largest:
            projects = self._state.running.preemptible_projects(priority)
            rows = ((self._allocation(priority, name), name) for name in projects)
            self._largest[priority] = sorted(rows, reverse=True)[:_MAX_DONORS]
        others = [project for _, project in self._largest[priority] if project != job.tenant]
        return self._donors_among(others, job, service_rate(job.resources))

    def may_take(self, job: Job, rate: float, donor: Donor, victims: Sequence[RunningJob]) -> bool:
        """Return whether a job that would occupy `rate` may preempt these runs of a donor.

        If this leaves the donor with less than the job's project, it could take the resources back
        at once. Past usage then decides, so large jobs take turns in proportion to weight.
        """
        if not victims:
            return True
        if donor not in self._donors_among([donor.project], job, rate):
            return False
        priority = job.priority
        taken = [run.rate for run in victims]
        left = self._allocation(priority, donor.project, -sum(taken))
        if not donor.any_level:
            return left >= self._share(priority).guaranteed
        share = self._share(priority, self._capacity_for(job.resources))
        # A gang of small ranks could otherwise stop one large run on each node.
        if left < share.guaranteed and sum(taken) - max(taken) > rate:
            return False
        allocation_after = self._allocation(priority, job.tenant, rate)
        if allocation_after <= left:
            return True
        can_take_turns = job.is_preemptible or allocation_after <= _MAX_OVERSHOOT * share.fair
        return can_take_turns and self.has_used_less(job, donor.project)

    def _donors_among(self, projects: Sequence[str], job: Job, rate: float) -> list[Donor]:
        if not projects:
            return []
        priority = job.priority
        allocation_after = self._allocation(priority, job.tenant, rate)
        own_key = self.order_key(priority, job.tenant)
        of_pool = self._share(priority).guaranteed
        of_hardware = self._share(priority, self._capacity_for(job.resources)).guaranteed
        donors = []
        for project in projects:
            held = self._allocation(priority, project)
            if held <= of_hardware:
                continue
            key = self.order_key(priority, project)
            if allocation_after < held and (allocation_after <= of_hardware or own_key < key):
                donors.append(Donor(project, any_level=True))
            elif held > of_pool and own_key <= key and job.is_preemptible:
                # Only a job that can give the resources back may take more than its share.
                donors.append(Donor(project, any_level=False))
        return donors

    def _allocation(self, priority: int, project: str, more: float = 0.0) -> float:
        """Return what a project holds in a priority class, with `more` devices, per weight."""
        held = self._state.running.allocated(priority).get(project, 0.0)
        held += self._changes.get((priority, project), 0.0) + more
        return round(held / self._weight(project), 6)

    def _change(self, job: Job, rate: float) -> None:
        self._changes[job.priority, job.tenant] += rate
        self._net_change[job.priority] += rate
        self._largest.pop(job.priority, None)

    def _weight(self, project: str) -> int:
        return self._state.queue.weights.get(project, 1)

    def _capacity_for(self, request: ResourceRequest) -> float:
        """Return the size of the hardware that a request accepts, or infinity if that is large.

        Plenty of other hardware must not put a project within its share of a scarce model.
        """
        unit = _unit_of(request)
        units = self._state.capacity.count(unit, _MAX_COUNTED_UNITS)
        return units * service_rate(unit) if 0 < units < _MAX_COUNTED_UNITS else math.inf

    def _share(self, priority: int, max_total: float = math.inf) -> _Share:
        allocated = self._active_in(priority).allocated + self._net_change[priority]
        return self._divide(priority, min(allocated, max_total))

    def _divide(self, priority: int, total: float) -> _Share:
        if (priority, total) not in self._shares:
            demands = self._active_in(priority).demands
            fair = max_min_share(total, demands)
            by_weight = total / max(1, sum(weight for _, weight in demands))
            guaranteed = round(max(by_weight, _GUARANTEED_PART * fair), 6)
            self._shares[priority, total] = _Share(guaranteed, fair)
        return self._shares[priority, total]

    def _compute_fair_usage(self, priority: int, project: str) -> float:
        """Return the usage per weight that equals a project's fair share. 0 orders it by usage.

        Only its own requests limit the hardware that is divided, so no other project can lower it.
        """
        active = self._active_in(priority)
        if len(active.demands) < 2 or not active.allocated:
            return 0.0
        kinds = {_unit_of(request) for request in active.requests.get(project, ())}
        if len(kinds) > _MAX_COUNTED_KINDS:
            return 0.0
        total = min([active.allocated, *map(self._capacity_for, kinds)])
        return active.usage_ms * self._divide(priority, total).fair / active.allocated

    def _active_in(self, priority: int) -> _ActiveProjects:
        if priority in self._active:
            return self._active[priority]
        state = self._state
        demands = defaultdict(float, state.running.allocated(priority))
        allocated = sum(demands.values())
        requests = defaultdict(list)
        for group, entries in state.queue.classes.items():
            if group.priority == priority:
                requests[group.tenant].append(group.resources)
                demands[group.tenant] += service_rate(group.resources) * len(entries)
        usage_ms = sum(state.running.shares.key(project, 1, state.now_ms) for project in demands)
        weighted = [(demand, self._weight(project)) for project, demand in demands.items()]
        self._active[priority] = _ActiveProjects(allocated, usage_ms, weighted, requests)
        return self._active[priority]
