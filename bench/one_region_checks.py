"""Observers that check the scheduler's guarantees in a workload simulation.

See docs/tasks/scheduling.md.
"""

from collections import Counter
from dataclasses import dataclass, field

from intertie.model.pool import WHOLE
from regional.domain.jobs.job import Job
from regional.domain.scheduler.interface import ClusterState, PlaceRun, Reservation, SchedulingPlan


class ViolationError(AssertionError):
    """The scheduler broke a guarantee."""


class NoOversubscription:
    """No device, and no node's CPU, memory or disk, is given out more than once."""

    def observe(self, state: ClusterState, plan: SchedulingPlan, _until_ms: int, /) -> None:
        """Add up the claims on each node that has just received a run."""
        for node_id in {rank.node for each in _placements(plan) for rank in each.ranks}:
            node = state.nodes.nodes[node_id]
            capability, used = node.hardware.capability, Counter[str]()
            limits = {"cpu": capability.cpu, "memory": capability.memory, "disk": capability.disk}
            limits |= {f"device {d.index}": WHOLE for d in capability.devices if d.healthy}
            for claim in node.claims:
                request = claim.request
                used.update(cpu=request.cpu, memory=request.memory, disk=request.disk)
                used.update({f"device {index}": claim.share for index in claim.devices})
            for name, amount in used.items():
                if amount > limits.get(name, 0):
                    raise ViolationError(f"at {state.now_ms}: {node_id} oversubscribes {name}")


@dataclass
class NoStarvation:
    """The oldest feasible job of the highest waiting priority starts within `limit_ms`.

    Its time begins again when a job of a higher priority starts, or when a preempted task of its
    project resumes that has waited for longer. The limit must allow for ageing, for fair share and
    for a few of the longest runs.
    """

    limit_ms: int
    _oldest: Job | None = None
    _since_ms: int = 0

    def observe(self, state: ClusterState, plan: SchedulingPlan, until_ms: int, /) -> None:
        """Follow the oldest job."""
        queue = state.queue
        waiting = (
            queue.jobs[key]
            for group, entries in queue.classes.items()
            if state.capacity.fits(group.resources)
            for _, key in entries
        )
        oldest = min(waiting, key=lambda job: (job.priority, job.queued_ms, job.key), default=None)
        started = (state.running.by_key[each.run_key].job for each in _placements(plan))
        if oldest is not self._oldest or (
            oldest is not None and any(_goes_before(job, oldest) for job in started)
        ):
            self._oldest, self._since_ms = oldest, state.now_ms
        if oldest is not None and until_ms - self._since_ms > self.limit_ms:
            raise ViolationError(f"at {until_ms}: {oldest.key} starves since {self._since_ms}")


def _goes_before(job: Job, oldest: Job) -> bool:
    if (job.priority, job.project) == (oldest.priority, oldest.project):
        return job.info.preemptions > 0 and _waiting_since_ms(job) < _waiting_since_ms(oldest)
    return job.priority < oldest.priority


@dataclass
class NoDelayByBackfill:
    """Jobs that pass the first reservation never keep its holder from starting.

    They must have left by the start time that the reservation first promised. Without such a time,
    they must be stopping as soon as nothing else is in the way. A promise ends when a job that may
    be ahead of the holder takes one of its nodes.
    """

    _promise: Reservation | None = None
    _passers: set[str] = field(default_factory=set)

    def observe(self, state: ClusterState, plan: SchedulingPlan, until_ms: int, /) -> None:
        """Track the first reservation and the jobs that start on its nodes."""
        first, promise = next(iter(plan.reservations), None), self._promise
        if first is None:
            self._promise = None
            return
        if promise is None or (promise.job, {*promise.nodes}) != (first.job, {*first.nodes}):
            promise, self._passers = first, set()
        for placement in _placements(plan):
            if any(rank.node in first.nodes for rank in placement.ranks):
                job = state.running.by_key[placement.run_key].job
                if first.job.key in placement.backfill_for or _is_behind(state, job, first.job):
                    self._passers.add(job.key)
                else:
                    promise, self._passers = first, set()
        self._promise = promise = promise if promise.start_by_ms else first
        passers = [run for key in self._passers if (run := state.running.by_key.get(key))]
        if promise.start_by_ms:
            late = passers if until_ms > promise.start_by_ms else []
        elif any(key in state.running.by_key for key in {*promise.blockers} - self._passers):
            late = []
        else:
            late = [run for run in passers if not run.stop_by_ms]
        if not late or until_ms == state.now_ms:
            return
        for node_id in promise.nodes:
            claims = (claim for run in late for at, claim in run.ranks if at == node_id)
            node = state.nodes.nodes[node_id].minus(*claims)
            if not state.nodes.has_space(node, promise.request, promise.job.project):
                return
        keys = ", ".join(sorted(run.job.key for run in late))
        raise ViolationError(f"at {until_ms}: {keys} delays the reservation of {promise.job.key}")


def _placements(plan: SchedulingPlan) -> list[PlaceRun]:
    return [decision for decision in plan.decisions if isinstance(decision, PlaceRun)]


def _is_behind(state: ClusterState, job: Job, holder: Job) -> bool:
    """Return whether a job comes after the holder in the queue order, whatever the fair share."""
    if job.priority != holder.priority:
        return job.priority > holder.priority
    has_preempted = job.key in {each.job.key for each in state.previous.reservations}
    is_later = state.queue.entry_of(job) > state.queue.entry_of(holder)
    return job.project == holder.project and is_later and not has_preempted


def _waiting_since_ms(job: Job) -> int:
    """Return when a job's task was submitted, plus the time for which the task has run."""
    return (job.info.as_of_ms or job.queued_ms) - job.info.waited_ms
