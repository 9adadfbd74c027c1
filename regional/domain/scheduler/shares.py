"""The fair shares of the projects during one scheduling pass (docs/tasks/scheduling.md).

What a priority class has allocated is divided among its projects by weighted max-min fairness: no
project gets more than it asks for, and the rest goes to the others in proportion to their weights.
All amounts are service rates, in devices.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from intertie.rules.scheduling.order import OrderMode, service_rate
from regional.domain.scheduler.interface import ClusterState
from regional.domain.scheduler.jobs import Job, RunningJob

_MAX_COUNTED_SLOTS = 1_024
_MAX_COUNTED_REQUESTS = 64


class _Limits(NamedTuple):
    """Up to which allocation, and which usage, a project of weight 1 is within its share."""

    allocation: float = 0.0
    usage_ms: float = 0.0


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


class Shares:
    """Compares projects. It includes the starts and stops that the pass has decided so far."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._starting: dict[str, float] = defaultdict(float)
        self._changes: dict[tuple[int, str], float] = defaultdict(float)
        self._limits: dict[int, _Limits] = {}

    def start(self, job: Job) -> None:
        """Count a job that starts, or that will start when its victims have stopped."""
        rate = service_rate(job.resources)
        self._starting[job.project] += rate
        self._changes[job.priority, job.project] += rate

    def stop(self, job: Job) -> None:
        """Count a job that is preempted."""
        self._changes[job.priority, job.project] -= service_rate(job.resources)

    def usage(self, project: str) -> float:
        """Return a project's decayed usage per weight, in device-milliseconds."""
        state, starting = self._state, self._starting.get(project, 0.0)
        return state.running.shares.key(project, self._weight(project), state.now_ms, starting)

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
        return 0.0 if usage < self._limits_of(priority).usage_ms else usage

    def projects_above(self, job: Job) -> list[str]:
        """Return the projects from which a job may take resources, the largest first.

        They hold more than their share, and more than the job's project would with the job.
        """
        priority = job.priority
        projects = self._state.running.preemptible_projects(priority)
        if not projects:
            return []
        limit = max(self._allocation_with(job), self._limits_of(priority).allocation)
        held = sorted((-self.allocation(priority, project), project) for project in projects)
        return [project for negated, project in held if -negated > limit]

    def has_used_less(self, job: Job, project: str) -> bool:
        """Return whether a job's project has recently used less per weight than another."""
        return self.usage(job.project) < self.usage(project)

    def may_take(self, job: Job, project: str, victims: Sequence[RunningJob]) -> bool:
        """Return whether a job may preempt these runs of one of its `projects_above`.

        If that leaves the other project with less than the job's own, it could take the resources
        back at once. Past usage then decides, so large jobs take turns in proportion to weight.
        """
        taken = sum(service_rate(run.job.resources) for run in victims)
        left = self.allocation(job.priority, project, -taken)
        return self._allocation_with(job) <= left or self.has_used_less(job, project)

    def _allocation_with(self, job: Job) -> float:
        return self.allocation(job.priority, job.project, service_rate(job.resources))

    def _weight(self, project: str) -> int:
        return self._state.queue.weights.get(project, 1)

    def _limits_of(self, priority: int) -> _Limits:
        if priority not in self._limits:
            self._limits[priority] = self._find_limits(priority)
        return self._limits[priority]

    def _find_limits(self, priority: int) -> _Limits:
        state = self._state
        demands = defaultdict(float, state.running.allocated(priority))
        allocated = sum(demands.values())
        rates = {}
        for group, entries in state.queue.classes.items():
            if group.priority == priority:
                rate = rates[group.resources] = service_rate(group.resources)
                demands[group.project] += rate * len(entries)
        if len(demands) < 2 or not allocated or len(rates) > _MAX_COUNTED_REQUESTS:
            return _Limits()  # Projects are then compared only with each other.
        # Plenty of other hardware must not put a project within its share of a scarce model.
        total = allocated
        for request, rate in rates.items():
            slots = state.capacity.count(request, _MAX_COUNTED_SLOTS)
            if 0 < slots < _MAX_COUNTED_SLOTS:
                total = min(total, slots * rate)
        weighted = ((demand, self._weight(project)) for project, demand in demands.items())
        share = max_min_share(total, weighted)
        usage_ms = sum(state.running.shares.key(project, 1, state.now_ms) for project in demands)
        return _Limits(round(share, 6), usage_ms * share / allocated)
