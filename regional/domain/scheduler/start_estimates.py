"""Estimate the position and the start time of queued jobs.

A job with a reservation starts when its blockers are expected to end. Each later job adds its
expected run time, divided by the number of such jobs that the pool can run at once. Estimates
decide nothing within the region, so they may rely on what users claim.
"""

import math
from collections.abc import Iterator, Sequence
from functools import cache, partial

from intertie.base.values import Value, changed
from intertie.model.pool import ResourceRequest
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.rules.scheduling.settings import QueuePolicy
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.jobs.node_reservations import Openings
from regional.domain.jobs.queue import JobClass
from regional.domain.scheduler.cursor import QueueCursor
from regional.domain.scheduler.interface import ClusterState, PlaceRun, Reservation, SchedulingPlan
from regional.domain.scheduler.preemption import Preemption

_MAX_COUNTED_SLOTS = 4_096
_SLOTS_TTL_MS = 60_000
_UNKNOWN_RUN_MS = 3_600_000
"""A short guess would keep tasks waiting at their home while other regions are idle."""
_WRONG_PREDICTION = 3
"""A run that has lasted this many times as long as predicted is of unknown length."""


class StartEstimate(Value, frozen=True):
    """A queued job, its position from 1, and its expected start (UTC ms)."""

    job: Job
    position: int
    start_ms: int
    reservation: Reservation | None
    is_known: bool = True
    """False if a workspace or a service must stop first. The wait is then `UNKNOWN_WAIT_MS`."""
    is_closed_out: bool = False
    """Whether its start is unknown because of a reservation of nodes."""


class StartEstimator:
    """Learns the typical run time of a region, and makes start estimates."""

    def __init__(self, policy: QueuePolicy) -> None:
        self.policy = policy
        self._typical_ms: float | None = None
        self._slots: dict[ResourceRequest, int] = {}
        self._slots_version = (0, 0)

    def record_run_time(self, run_ms: int) -> None:
        """Update the moving average of the run time."""
        if self._typical_ms is None:
            self._typical_ms = run_ms
        self._typical_ms += 0.1 * (run_ms - self._typical_ms)

    def estimates(self, state: ClusterState, plan: SchedulingPlan) -> Iterator[StartEstimate]:
        """Yield the jobs that still wait after `plan`, in order, except those that fit no node."""
        estimates = self._without_node_reservations(state, plan)
        return _after_node_reservations(state, estimates) if state.node_reservations else estimates

    def _without_node_reservations(
        self, state: ClusterState, plan: SchedulingPlan
    ) -> Iterator[StartEstimate]:
        reservations = {each.job.key: each for each in plan.reservations}
        placed = {each.run_key for each in plan.decisions if isinstance(each, PlaceRun)}
        cursor, position = QueueCursor(state), 0
        next_start_ms: dict[bool, float] = {}  # Jobs with devices do not delay those without.
        min_run_ms = 0
        stalled = [each for each in plan.reservations if self._is_stalled(state, each)]
        is_behind_stalled = cache(partial(_is_behind, state, stalled))
        openings = Openings(state.node_reservations, state.capacity)
        for group, job in _waiters_first(state, plan, cursor):
            if not (slots := self._count_slots(state, job.resources)):
                cursor.skip(group)
                continue
            cursor.charge(job)
            if job.key in placed:
                continue
            has_devices, reservation = job.resources.devices > 0, reservations.get(job.key)
            position += 1
            if state.node_reservations and not openings.fits_at(job, state.now_ms):
                # It waits for the end of a period, so it does not delay the jobs behind it.
                yield StartEstimate(job, position, state.now_ms, None)
                continue
            if reservation in stalled or (reservation is None and is_behind_stalled(job.resources)):
                unknown_ms = state.now_ms + UNKNOWN_WAIT_MS
                yield StartEstimate(job, position, unknown_ms, reservation, is_known=False)
                continue
            earlier_ms = next_start_ms.get(has_devices)
            if reservation is not None:
                start_ms = self._reserved_start_ms(state, reservation)
                min_run_ms = self._overdue_age_ms(state, reservation)
            else:
                start_ms = earlier_ms or state.now_ms + self._predicted_ms(state, job)
            run_ms = _run_ms(job, max(min_run_ms, self._predicted_ms(state, job)))
            next_start_ms[has_devices] = max(earlier_ms or 0, start_ms) + run_ms / slots
            yield StartEstimate(job, position, round(start_ms), reservation)

    def _is_stalled(self, state: ClusterState, reservation: Reservation) -> bool:
        """Return whether a job waits for a workspace or service that it cannot preempt."""
        preemption = Preemption.of(self.policy, state)
        return not reservation.is_preempting and any(
            run.is_endless and not preemption.free_by_ms(reservation.job, run)
            for run in _blockers(state, reservation)
        )

    def _predicted_ms(self, state: ClusterState, job: Job) -> float:
        """Return the project's prediction, or the region's average for jobs that it leaves out."""
        if job.info.interactive and job.timeout_ms:
            return job.timeout_ms
        if job.is_preemptible or job.info.interactive:
            return _UNKNOWN_RUN_MS if self._typical_ms is None else self._typical_ms
        if not state.queue.run_times.has_runs(job.project):
            return _UNKNOWN_RUN_MS
        return state.queue.expected_ms(job)

    def _overdue_age_ms(self, state: ClusterState, reservation: Reservation) -> int:
        """Return the age of the youngest blocker if all have outlasted their prediction, or 0.

        Predictions know only runs that have ended, so the queued jobs may be as long as these.
        """
        ages = []
        for run in _blockers(state, reservation):
            age_ms = state.now_ms - run.started_ms
            ages.append(age_ms if age_ms >= self._predicted_ms(state, run.job) else 0)
        return min(ages, default=0)

    def _reserved_start_ms(self, state: ClusterState, reservation: Reservation) -> float:
        preemption = Preemption.of(self.policy, state)
        ends = [float(state.now_ms)]
        for run in _blockers(state, reservation):
            end_ms = self._end_ms(state, run)
            ends.append(min(end_ms, preemption.free_by_ms(reservation.job, run) or end_ms))
        return max(ends)

    def _end_ms(self, state: ClusterState, run: RunningJob) -> float:
        """Return when a job is expected to end.

        A long job that has just exceeded its own estimate is probably near its end. Any other
        overdue job is expected to reach its limit, or else to run for as long again.
        """
        run_ms = _run_ms(run.job, self._predicted_ms(state, run.job))
        age_ms = state.now_ms - run.started_ms
        if age_ms < run_ms and not run.stop_by_ms:
            return run.started_ms + run_ms
        if run.job.estimate_ms and age_ms < _WRONG_PREDICTION * run_ms and not run.stop_by_ms:
            end_ms = state.now_ms + min(age_ms, max(age_ms - run_ms, _UNKNOWN_RUN_MS))
            return min(end_ms, run.end_by_ms or end_ms)
        min_run_ms = _UNKNOWN_RUN_MS if age_ms > _WRONG_PREDICTION * run_ms else 0
        return run.end_by_ms or run.started_ms + max(2 * age_ms, min_run_ms)

    def _count_slots(self, state: ClusterState, request: ResourceRequest) -> int:
        version = (len(state.capacity.nodes), state.now_ms // _SLOTS_TTL_MS)
        if version != self._slots_version:
            self._slots, self._slots_version = {}, version
        if request not in self._slots:
            self._slots[request] = state.nodes.count_when_empty(request, _MAX_COUNTED_SLOTS)
        return self._slots[request]


def _after_node_reservations(
    state: ClusterState, estimates: Iterator[StartEstimate]
) -> Iterator[StartEstimate]:
    """Move each start to a time at which the operator's reservations leave the job enough nodes."""
    all_nodes = Openings(state.node_reservations, state.capacity)
    free_nodes = Openings(state.node_reservations, state.nodes)
    for estimate in estimates:
        start_ms = all_nodes.first_ms(estimate.job, estimate.start_ms)
        if estimate.reservation is not None:  # It is first in line for an idle node that reopens.
            reopens_ms = free_nodes.first_ms(estimate.job, state.now_ms) or 0
            if state.now_ms < reopens_ms < (start_ms or math.inf):
                yield changed(estimate, start_ms=reopens_ms, is_known=True)
                continue
        if start_ms is None:
            unknown_ms = state.now_ms + UNKNOWN_WAIT_MS
            yield changed(estimate, start_ms=unknown_ms, is_known=False, is_closed_out=True)
        else:
            yield changed(estimate, start_ms=start_ms)


def _waiters_first(
    state: ClusterState, plan: SchedulingPlan, cursor: QueueCursor
) -> Iterator[tuple[JobClass, Job]]:
    """Yield the queue as a pass visits it: each priority begins with its first reservation."""
    jobs = (each.job for each in reversed(plan.reservations) if each.job.key in state.queue.jobs)
    waiters, priority = {job.priority: job for job in jobs}, -1
    for group, job in cursor:
        waiter = waiters.get(job.priority)
        if waiter is not None and job.priority != priority:
            yield state.queue.class_of(waiter), waiter
        if waiter is None or waiter.key != job.key:
            yield group, job
        priority = job.priority


def _is_behind(
    state: ClusterState, stalled: Sequence[Reservation], request: ResourceRequest
) -> bool:
    """Return whether a request without a reservation must wait as long as one of `stalled`."""
    if not stalled:
        return False
    _, first_to_end = state.running.by_end()[0]
    nodes = {node for each in stalled for node in each.nodes}
    return (
        state.running.by_key[first_to_end].is_endless
        or any(each.job.resources == request for each in stalled)
        or not state.capacity.fits(request, excluded=nodes)
    )


def _blockers(state: ClusterState, reservation: Reservation) -> Iterator[RunningJob]:
    return filter(None, map(state.running.by_key.get, reservation.blockers))


def _run_ms(job: Job, predicted_ms: float) -> float:
    run_ms = job.estimate_ms or predicted_ms
    return min(run_ms, job.timeout_ms or run_ms)
