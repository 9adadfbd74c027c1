"""The jobs that hold resources, kept sorted for reservations and preemption.

A search reads only the start of a sorted list, so its cost rarely depends on the size of the pool.
"""

import bisect
import math
from collections.abc import Iterator, Mapping, Sequence

from intertie.model.units import HOUR_MS
from intertie.rules.scheduling.order import service_rate
from intertie.rules.scheduling.settings import QueuePolicy
from regional.domain.jobs.job import PREEMPTIONS_BEFORE_BACKOFF, RunningJob
from serverlib.rules.queue_order import FairShare, UserShares

Entries = Sequence[tuple[int, str]]
"""Sort values and job keys, in ascending order."""
_ListName = tuple[object, ...]
_NO_END_MS = 1 << 62
_MAX_QUANTUM_MS = 24 * HOUR_MS
_MAX_DOUBLINGS = 32
_MAX_INTERVAL_MS = HOUR_MS
"""A longer checkpoint interval protects a run no longer, since a tenant can declare any."""


class RunningJobs:
    """Indexes the running jobs, and adds their service to the usage of their projects and users."""

    def __init__(self, policy: QueuePolicy) -> None:
        self.by_key: dict[str, RunningJob] = {}
        self.shares = FairShare(policy.order.usage_half_life_ms)
        self.users = UserShares()
        self._policy = policy
        self._lists: dict[_ListName, list[tuple[int, str]]] = {}
        self._positions: dict[str, list[tuple[_ListName, int]]] = {}
        self._allocated: dict[int, dict[str, float]] = {}

    def set_policy(self, policy: QueuePolicy, now_ms: int) -> None:
        """Index the jobs by another policy. The usage of projects is kept."""
        if policy != self._policy:
            self._policy = policy
            self.shares.set_half_life(policy.order.usage_half_life_ms, now_ms)
            for run in self.by_key.values():
                self.put(run, now_ms)

    def put(self, run: RunningJob, now_ms: int) -> None:
        """Add or update a job."""
        key = run.job.key
        added_rate = run.rate
        if key in self.by_key:
            added_rate -= self.by_key[key].rate
            self._unlist(key)
        if added_rate:
            self.shares.allocate(run.job.tenant, added_rate, now_ms)
            self.users.allocate(run.job.info.principal, added_rate, now_ms)
        self.by_key[key], self._positions[key] = run, list(self._positions_of(run))
        self._count(run, 1)
        for name, value in self._positions[key]:
            bisect.insort(self._lists.setdefault(name, []), (value, key))

    def remove(self, key: str, now_ms: int) -> None:
        """Remove a job whose last rank has left its node."""
        self._unlist(key)
        run = self.by_key.pop(key)
        self.shares.allocate(run.job.tenant, -run.rate, now_ms)
        self.users.allocate(run.job.info.principal, -run.rate, now_ms)

    def by_end(self) -> Entries:
        """Return all jobs by their enforced end.

        Jobs without one come last, youngest first: a job that has run for long tends to continue
        for long (Harchol-Balter and Downey, ACM TOCS 1997). Replicas and workspaces follow them.
        """
        return self._lists.get(("end",), ())

    def stopping(self) -> Entries:
        """Return the jobs that are being stopped."""
        return self._lists.get(("stopping",), ())

    def replica_nodes(self, revision: str) -> list[str]:
        """Return the node of each replica of a revision that is not being stopped."""
        entries = self._lists.get(("replicas", revision), ())
        return [node for _, key in entries for node, _ in self.by_key[key].ranks]

    def backfill(self, waiter: str) -> Entries:
        """Return the jobs that use resources which are reserved for `waiter`."""
        return self._lists.get(("backfill", waiter), ())

    def of_priority(self, priority: int, *, preemptible: bool) -> Entries:
        """Return the jobs of a priority below the owner's, with the least unsaved work first."""
        return self._lists.get(("priority", priority, preemptible), ())

    def reclaimable(self) -> Entries:
        """Return the guests that a job at home may stop, with the least unsaved work first."""
        return self._lists.get(("reclaimable",), ())

    def allocated(self, priority: int) -> Mapping[str, float]:
        """Return the service rate of each project in a class, without the jobs being stopped."""
        return self._allocated.get(priority, {})

    def preemptible_projects(self, priority: int) -> list[str]:
        """Return the projects that run preemptible jobs in a class."""
        if not self.of_priority(priority, preemptible=True):
            return []
        projects = self.allocated(priority)
        return [name for name in projects if self.preemptible_at_level(priority, name, 0)]

    def preemptible_at_level(self, priority: int, project: str, level: int) -> Entries:
        """Return the interruptible jobs of a project and class, sorted by `served_ms`.

        Level 0 also has the opportunistic jobs that are not interruptible.
        """
        return self._lists.get(("level", priority, project, level), ())

    def served_ms(self, run: RunningJob, level: int) -> int:
        """Return when a job has both reached a feedback level and had its minimum run time."""
        job, rate = run.job, service_rate(run.job.resources)
        limit_ms = self._policy.order.level_limits_ms[level - 1] if level else 0
        missing_ms = limit_ms - job.info.attained_ms
        # Without a checkpoint, each run starts from the beginning. It then gets as much time as all
        # earlier runs together, so that the task finishes at some point.
        earned_ms = job.info.attained_ms / rate
        if job.has_checkpoint:
            # The earlier run time stays the limit: a project can cause preemptions of its own jobs.
            doublings = min(job.info.preemptions - PREEMPTIONS_BEFORE_BACKOFF, _MAX_DOUBLINGS)
            earned_ms = min(earned_ms, self._policy.quantum_ms * 2.0**doublings, _MAX_QUANTUM_MS)
        interval_ms = min(job.checkpoint_ms, _MAX_INTERVAL_MS)
        protected_ms = max(self._policy.quantum_ms, interval_ms, earned_ms)
        return run.started_ms + math.ceil(max(protected_ms, missing_ms / rate))

    def first_served_ms(self, run: RunningJob) -> int | None:
        """Return when a job of the same class may first preempt a job, or None if none ever may."""
        return self.served_ms(run, 0) if self._levels_of(run) else None

    def _levels_of(self, run: RunningJob) -> range:
        if not run.job.is_preemptible or run.is_staging:
            return range(0)
        return range(len(self._policy.order.level_limits_ms) + 1 if run.job.interruptible else 1)

    def _count(self, run: RunningJob, sign: int) -> None:
        if run.stop_by_ms:
            return
        job = run.job
        rates = self._allocated.setdefault(job.priority, {})
        rate = round(rates.pop(job.tenant, 0.0) + sign * run.rate, 6)
        if rate > 0:
            rates[job.tenant] = rate

    def _positions_of(self, run: RunningJob) -> Iterator[tuple[_ListName, int]]:
        job = run.job
        if run.is_stuck:
            yield ("end",), 2 * _NO_END_MS
            return
        no_end_ms = 2 * _NO_END_MS if run.is_endless else _NO_END_MS
        yield ("end",), run.end_by_ms or no_end_ms - run.started_ms
        if job.revision and not run.stop_by_ms:
            yield ("replicas", job.revision), 0
        for waiter in run.backfill_for:
            yield ("backfill", waiter), 0
        if run.stop_by_ms:
            yield ("stopping",), run.stop_by_ms
        elif not job.is_native:
            yield ("priority", job.priority, job.is_preemptible), -run.saved_ms
            if job.reclaimable:
                yield ("reclaimable",), -run.saved_ms
            for level in self._levels_of(run):
                yield ("level", job.priority, job.tenant, level), self.served_ms(run, level)

    def _unlist(self, key: str) -> None:
        self._count(self.by_key[key], -1)
        for name, value in self._positions.pop(key):
            entries = self._lists[name]
            del entries[bisect.bisect_left(entries, (value, key))]
            if not entries:
                del self._lists[name]
