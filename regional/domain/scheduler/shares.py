"""The fair shares of the projects during one scheduling pass (docs/tasks/scheduling.md).

What a priority class has allocated is divided among its active projects:

- A project's *nominal share* is its part by weight. It can take that much back by preemption, as
  with the nominal quota of Kueue.
- Its *fair share* adds its part of what other projects do not ask for (weighted max-min fairness).
  This share applies to recent usage, so a project that was idle can exceed it for a while.

All amounts are service rates, in devices.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from intertie.model.pool import ResourceRequest
from intertie.rules.scheduling.order import OrderMode, service_rate
from regional.domain.scheduler.interface import ClusterState
from regional.domain.scheduler.jobs import Job, RunningJob

_MAX_COUNTED_SLOTS = 1_024
_MAX_COUNTED_REQUESTS = 64
_MAX_DONORS = 32
"""These limits bound the cost of a pass."""


class Donor(NamedTuple):
    """A project from which a job may take resources.

    A reclaim may stop any preemptible run. Otherwise the job takes only runs on lower feedback
    levels than its own, and only what the project holds beyond its nominal share.
    """

    project: str
    is_reclaim: bool


class _Totals(NamedTuple):
    """The sums over the active projects of a priority class, and the fair usage per weight."""

    allocated: float
    weights: int
    fair_usage_ms: float = 0.0


def max_min_share(total: float, demands: Iterable[tuple[float, int]]) -> float:
    """Return the most that a project gets per weight. `demands` has each demand and weight."""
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


class ProjectShares:
    """Compares projects. It includes the starts and stops that the pass has decided so far."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._starting: dict[str, float] = defaultdict(float)
        self._changes: dict[tuple[int, str], float] = defaultdict(float)
        self._net_change: dict[int, float] = defaultdict(float)
        self._totals: dict[int, _Totals] = {}
        self._usage: dict[str, float] = {}
        self._largest: dict[int, list[tuple[float, str]]] = {}

    def start(self, job: Job) -> None:
        """Count a job that starts, or that will start when its victims have stopped."""
        rate = service_rate(job.resources)
        self._starting[job.project] += rate
        self._usage.pop(job.project, None)
        self._change(job, rate)

    def stop(self, job: Job) -> None:
        """Count a job that is preempted."""
        self._change(job, -service_rate(job.resources))

    def usage(self, project: str) -> float:
        """Return a project's decayed usage per weight, in device-milliseconds."""
        if project not in self._usage:
            past, starting = self._state.running.shares, self._starting.get(project, 0.0)
            weight = self._weight(project)
            self._usage[project] = past.key(project, weight, self._state.now_ms, starting)
        return self._usage[project]

    def allocation(self, priority: int, project: str, more: float = 0.0) -> float:
        """Return what a project holds in a priority class, with `more` devices, per weight."""
        held = self._state.running.allocated(priority).get(project, 0.0)
        held += self._changes.get((priority, project), 0.0) + more
        return round(held / self._weight(project), 6)

    def order_key(self, priority: int, project: str) -> float:
        """Return a project's place in the queue order. The lowest goes first.

        Under `short_first` it is 0 for all projects that have used less than their share, so that
        the due times of their jobs decide. Nothing that a project does to its jobs can therefore
        get it more than its share.
        """
        usage = self.usage(project)
        if self._state.queue.order.mode is OrderMode.ARRIVAL:
            return usage
        return 0.0 if usage < self._totals_of(priority).fair_usage_ms else usage

    def nominal(self, priority: int, at_most: float = math.inf) -> float:
        """Return the nominal share per weight. `at_most` limits the total that is divided."""
        totals = self._totals_of(priority)
        total = min(totals.allocated + self._net_change[priority], at_most)
        return round(total / max(1, totals.weights), 6)

    def donors(self, job: Job) -> list[Donor]:
        """Return the projects from which a job may take resources, the largest first."""
        priority = job.priority
        if priority not in self._largest:
            projects = self._state.running.preemptible_projects(priority)
            rows = ((self.allocation(priority, name), name) for name in projects)
            self._largest[priority] = sorted(rows, reverse=True)[:_MAX_DONORS]
        if not (largest := self._largest[priority]):
            return []
        wanted, own_key = self._allocation_with(job), self.order_key(priority, job.project)
        nominal = self.nominal(priority)
        usable = self.nominal(priority, at_most=self._capacity_for(job.resources))
        donors = []
        for held, project in largest:
            if held <= usable:
                break
            if project == job.project:
                continue
            key = self.order_key(priority, project)
            if wanted < held and (wanted <= usable or own_key < key):
                donors.append(Donor(project, is_reclaim=True))
            elif held > nominal and own_key <= key:
                donors.append(Donor(project, is_reclaim=False))
        return donors

    def has_used_less(self, job: Job, project: str) -> bool:
        """Return whether a job's project has recently used less per weight than another."""
        return self.usage(job.project) < self.usage(project)

    def may_take(self, job: Job, donor: Donor, victims: Sequence[RunningJob]) -> bool:
        """Return whether a job may preempt these runs of one of its `donors`.

        If a reclaim leaves the donor with less than the job's project, it could take the resources
        back at once. Past usage then decides, so large jobs take turns in proportion to weight.
        """
        taken = sum(service_rate(run.job.resources) for run in victims)
        left = self.allocation(job.priority, donor.project, -taken)
        if not donor.is_reclaim:
            return left >= self.nominal(job.priority)
        return self._allocation_with(job) <= left or self.has_used_less(job, donor.project)

    def _change(self, job: Job, rate: float) -> None:
        self._changes[job.priority, job.project] += rate
        self._net_change[job.priority] += rate
        self._largest.pop(job.priority, None)

    def _allocation_with(self, job: Job) -> float:
        return self.allocation(job.priority, job.project, service_rate(job.resources))

    def _weight(self, project: str) -> int:
        return self._state.queue.weights.get(project, 1)

    def _capacity_for(self, request: ResourceRequest) -> float:
        """Return the size of the part of the pool that a request can use, if that is small.

        Plenty of other hardware must not put a project within its share of a scarce model.
        """
        slots = self._state.capacity.count(request, _MAX_COUNTED_SLOTS)
        return slots * service_rate(request) if 0 < slots < _MAX_COUNTED_SLOTS else math.inf

    def _totals_of(self, priority: int) -> _Totals:
        if priority not in self._totals:
            self._totals[priority] = self._add_up(priority)
        return self._totals[priority]

    def _add_up(self, priority: int) -> _Totals:
        state = self._state
        demands = defaultdict(float, state.running.allocated(priority))
        allocated = sum(demands.values())
        requests = set()
        for group, entries in state.queue.classes.items():
            if group.priority == priority:
                requests.add(group.resources)
                demands[group.project] += service_rate(group.resources) * len(entries)
        weighted = [(demand, self._weight(project)) for project, demand in demands.items()]
        weights = sum(weight for _, weight in weighted)
        if len(demands) < 2 or not allocated or len(requests) > _MAX_COUNTED_REQUESTS:
            return _Totals(allocated, weights)  # Only usage then orders the projects.
        share = max_min_share(min([allocated, *map(self._capacity_for, requests)]), weighted)
        usage_ms = sum(state.running.shares.key(project, 1, state.now_ms) for project in demands)
        return _Totals(allocated, weights, usage_ms * share / allocated)
