"""The run queue of a region, and its order.

Jobs with equal requirements form a scheduling class, sorted by due time. If the first job of a
class does not fit, the scheduler can skip the whole class. The cost of a pass therefore depends on
the number of classes, not on the number of jobs.
"""

import bisect
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from intertie.base.values import Value
from intertie.model.partners import tenant_of
from intertie.model.pool import ResourceRequest
from intertie.rules.scheduling.order import OrderMode, OrderPolicy, service_rate
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.jobs.run_times import JobKind, MeanRunTime, RunTimes
from serverlib.rules.queue_order import OWNER

QueueEntry = tuple[int, str]
"""The due time of a job (`OrderPolicy.due_ms`) and its key."""
_MIN_CHANGE = 0.25
"""Queued jobs keep their prediction until it has changed by this fraction."""
_JOBS_PER_END = 100
"""Predictions are updated so rarely that at most this many jobs are sorted per ended run."""


class JobClass(Value, frozen=True, cache_hash=True):
    """What a group of queued jobs has in common. `level` is their feedback level."""

    priority: int
    resources: ResourceRequest
    excluded: tuple[str, ...]
    is_move: bool
    is_autonomous: bool
    project: str
    principal: str
    generation: int
    level: int
    may_use_reservations: bool
    has_timeout: bool

    @property
    def tenant(self) -> str:
        """See `Job.tenant`."""
        return tenant_of(self.project)

    @property
    def is_native(self) -> bool:
        """Whether the jobs belong to the pool's owner."""
        return self.priority == OWNER


class RunQueue:
    """An index of the queued jobs by scheduling class."""

    def __init__(self, order: OrderPolicy) -> None:
        self.jobs: dict[str, Job] = {}
        self.replicas: dict[str, Job] = {}
        """Those of `jobs` that belong to services."""
        self.weights: dict[str, int] = {}
        """The fair-share weight of each project, from its latest job or the latest lease."""
        self.order = order
        self._classes: dict[JobClass, list[QueueEntry]] = {}
        self.run_times = RunTimes()
        self._kinds: Counter[JobKind] = Counter()
        self._predicted_ms: dict[JobKind, int] = {}
        """One prediction for all queued jobs of a kind, so that they stay in arrival order."""
        self._ends = 0

    def __len__(self) -> int:
        return len(self.jobs)

    @property
    def classes(self) -> Mapping[JobClass, Sequence[QueueEntry]]:
        """A live, read-only view of the queue. Each class is sorted and not empty."""
        return self._classes

    def set_order(self, order: OrderPolicy) -> None:
        """Sort the queue by another order."""
        if order != self.order:
            self.order = order
            self._classes.clear()
            for job in self.jobs.values():
                group = self.class_of(job)
                self._classes.setdefault(group, []).append(self.entry_of(job))
            for entries in self._classes.values():
                entries.sort()

    def class_of(self, job: Job) -> JobClass:
        """Return the scheduling class of a job."""
        return JobClass(
            job.priority,
            job.resources,
            job.excluded,
            job.is_move,
            job.is_autonomous,
            job.project,
            job.info.principal,
            job.generation,
            self.order.level(job.info.attained_ms),
            job.may_use_reservations,
            job.timeout_ms > 0,
        )

    def entry_of(self, job: Job) -> QueueEntry:
        """Return the sort key of a job among those of its user and priority class."""
        service_ms = 0.0
        if self.is_sorted_by_length(job):
            service_ms = self.expected_ms(job) * service_rate(job.resources)
        return self.order.due_ms(job.info, job.queued_ms, service_ms), job.key

    def is_sorted_by_length(self, job: Job) -> bool:
        """Return whether the predicted run time of a job affects its place."""
        is_exempt = job.is_preemptible or job.info.interactive or job.info.slack_ms is not None
        return self.order.mode is OrderMode.SHORT_FIRST and not is_exempt

    def expected_ms(self, job: Job) -> int:
        """Return the predicted run time of a job, which is at most its timeout."""
        kind = JobKind.of(job)
        run_ms = self._predicted_ms.get(kind)
        if run_ms is None:
            run_ms = self.run_times.predict_ms(kind)
        return min(run_ms, job.timeout_ms or run_ms)

    def record_end(self, run: RunningJob, now_ms: int) -> None:
        """Learn from the run time of a job that has left its nodes."""
        job = run.job
        if run.is_staging or job.is_preemptible or job.info.interactive:
            return
        self.run_times.record(JobKind.of(job), max(0, now_ms - run.started_ms))
        self._ends += 1
        if self._ends * _JOBS_PER_END >= len(self.jobs):
            self._update_predictions()

    def restore_run_times(self, project: str, means: Iterable[MeanRunTime]) -> None:
        """Load the stored run times of a project, before or after its jobs."""
        self.run_times.restore(project, means)
        self._update_predictions()

    def _update_predictions(self) -> None:
        self._ends = 0
        projects = set()
        for kind, before_ms in self._predicted_ms.items():
            if abs(self.run_times.predict_ms(kind) - before_ms) > _MIN_CHANGE * before_ms:
                projects.add(kind.project)
        for kind in self._predicted_ms:
            if kind.project in projects:
                self._predicted_ms[kind] = self.run_times.predict_ms(kind)
        for group, entries in self._classes.items():
            if group.project in projects:
                entries[:] = sorted(self.entry_of(self.jobs[key]) for _, key in entries)

    def add(self, job: Job) -> int:
        """Add a job, and return its index in its class."""
        assert job.key not in self.jobs, "the job is already queued"
        self.jobs[job.key], self.weights[job.project] = job, job.info.weight
        if job.revision:
            self.replicas[job.key] = job
        kind = JobKind.of(job)
        self._kinds[kind] += 1
        if kind not in self._predicted_ms:
            self._predicted_ms[kind] = self.run_times.predict_ms(kind)
        group = self.class_of(job)
        entries, entry = self._classes.setdefault(group, []), self.entry_of(job)
        index = bisect.bisect_left(entries, entry)
        entries.insert(index, entry)
        return index

    def remove(self, key: str) -> int:
        """Remove a job, and return the index that it had in its class."""
        job = self.jobs.pop(key)
        self.replicas.pop(key, None)
        group, entry = self.class_of(job), self.entry_of(job)
        entries = self._classes[group]
        index = bisect.bisect_left(entries, entry)
        removed = entries.pop(index)
        assert removed == entry, "the queue index is inconsistent"
        if not entries:
            del self._classes[group]
        kind = JobKind.of(job)
        self._kinds[kind] -= 1
        if not self._kinds[kind]:
            del self._kinds[kind], self._predicted_ms[kind]
        return index

    @contextmanager
    def including(self, jobs: Sequence[Job]) -> Iterator[None]:
        """Add jobs for the duration of the block."""
        for job in jobs:
            self.add(job)
        try:
            yield
        finally:
            for job in jobs:
                self.remove(job.key)
