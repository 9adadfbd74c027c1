"""Who may preempt whom, and which victims are cheapest (docs/reference/scheduling.md).

- owner: a native job preempts any other, and a job at home preempts the reclaimable guests.
- class: a job preempts opportunistic and interruptible jobs of a lower priority class.
- share: a job preempts the preemptible jobs of its class whose projects are above their share
  (`regional.domain.scheduler.fair_share`), once they have used their quantum.
- service: a job preempts interruptible jobs of its own project and class that are on a lower
  feedback level and have used their quantum.
- backfill: a job preempts the preemptible jobs that have used its reservation.

A victim cannot at once preempt the job that displaced it: `share` first needs past usage to change,
and each other rule is a strict order.
"""

import bisect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from intertie.rules.scheduling.order import service_rate
from intertie.rules.scheduling.settings import PreemptionRule, QueuePolicy
from regional.domain.jobs.job import OPPORTUNISTIC, Job, RunningJob
from regional.domain.jobs.running import Entries, RunningJobs
from regional.domain.scheduler.fair_share import Donor, ProjectShares
from regional.domain.scheduler.interface import ClusterState
from serverlib.rules.queue_order import FIRST_GUEST, OWNER

Candidate = tuple[int, RunningJob]
"""A tier and a job. Victims of a lower tier are always preferred."""
_GUEST_PRIORITIES = range(OPPORTUNISTIC, FIRST_GUEST - 1, -1)
_HOME_PRIORITIES = range(FIRST_GUEST - 1, OWNER, -1)
_MIN_RECHECK_MS = 1_000
_BATCH = 512
"""This many possible victims are compared at a time, which bounds the cost in a large pool."""


@dataclass(frozen=True, slots=True)
class Preemption:
    """Applies the preemption rules to the running jobs at one point in time."""

    policy: QueuePolicy
    running: RunningJobs
    now_ms: int
    protects_guests: bool

    @classmethod
    def of(cls, policy: QueuePolicy, state: ClusterState) -> Preemption:
        """Return the rules for a cluster state. A lender's waiver also covers running guests."""
        protects_guests = state.quota is not None and state.quota.policy.protect_guests
        return cls(policy, state.running, state.now_ms, protects_guests)

    def rule(self, job: Job, run: RunningJob) -> PreemptionRule | None:
        """Return the rule under which `job` may preempt `run`, now or later.

        This is never `share`, which depends on other jobs and so cannot be promised for later.
        """
        victim, rule = run.job, None
        if victim.is_native or run.is_stuck:
            return None
        if job.key in run.backfill_for and victim.is_preemptible:
            return PreemptionRule.BACKFILL
        if job.is_native or (victim.reclaimable and self._may_reclaim(job)):
            rule = PreemptionRule.OWNER
        elif job.priority < victim.priority and victim.is_preemptible:
            rule = PreemptionRule.CLASS
        elif (job.priority, job.tenant) == (victim.priority, victim.tenant):
            is_possible = victim.interruptible and not run.is_staging and self._lower_levels(job)
            rule = PreemptionRule.SERVICE if is_possible else None
        return rule if rule in self.policy.preemption else None

    def free_by_ms(self, job: Job, run: RunningJob) -> int:
        """Return when `job` can have the resources of `run` at the latest, or 0 if unknown."""
        rule = self.rule(job, run)
        if rule is None:
            return run.end_by_ms
        stop_ms = self.now_ms
        if rule is PreemptionRule.SERVICE:
            stop_ms = max(stop_ms, self.running.served_ms(run, self._lower_levels(job)[0]))
        free_ms = stop_ms + run.job.grace_ms
        return min(free_ms, run.end_by_ms or free_ms)

    def lost_ms(self, run: RunningJob) -> float:
        """Return the work that stopping a job loses, including its restart, in device-ms."""
        if run.stop_by_ms:
            return 0.0
        unsaved_ms = max(0, self.now_ms - run.saved_ms)
        return (unsaved_ms + self.policy.restart_cost_ms) * service_rate(run.job.resources)

    def share_tiers(
        self, job: Job, donors: Sequence[Donor], shares: ProjectShares
    ) -> list[Entries]:
        """Return the runs that a job may now take from other projects, most served first."""
        by_key, tiers = self.running.by_key, list[tuple[int, Entries]]()
        for donor in donors:
            has_used_more = donor.any_level and not shares.has_used_less(job, donor.project)
            for level in self._donor_levels(job, donor):
                entries = self.running.preemptible_at_level(job.priority, donor.project, level)
                entries = entries[: self._count_served(entries)]
                if has_used_more:
                    # The queue order has preferred the later runs to this job, and would again.
                    entries = [e for e in entries if by_key[e[1]].started_ms <= job.queued_ms]
                if entries:
                    tiers.append((level, entries))
        return [entries for _, entries in sorted(tiers, key=lambda tier: -tier[0])]

    def has_candidates(self, job: Job) -> bool:
        """Return whether `candidates` yields anything."""
        return any(count for _, count in self._tiers(job))

    def unordered_candidates(
        self, job: Job, share_tiers: Sequence[Entries]
    ) -> Iterator[RunningJob]:
        """Yield the same jobs as `candidates`, without the cost of sorting them."""
        for entries, count in self._tiers(job, share_tiers):
            yield from (self.running.by_key[key] for _, key in entries[:count])

    def candidates(self, job: Job, share_tiers: Sequence[Entries] = ()) -> Iterator[Candidate]:
        """Yield the jobs that are stopping or that `job` may preempt now, cheapest first.

        A job can appear more than once.
        """
        by_key, needed = self.running.by_key, service_rate(job.resources)

        def loss_per_needed_device(run: RunningJob) -> float:
            return self.lost_ms(run) / min(needed, service_rate(run.job.resources))

        for tier, (entries, count) in enumerate(self._tiers(job, share_tiers)):
            for start in range(0, count, _BATCH):
                batch = [by_key[key] for _, key in entries[start : min(count, start + _BATCH)]]
                for run in sorted(batch, key=loss_per_needed_device):
                    yield tier, run

    def next_candidates_ms(self, job: Job, donors: Sequence[Donor]) -> Iterator[int]:
        """Yield the next times at which `job` may get another possible victim."""
        sources = [(d.project, level) for d in donors for level in self._donor_levels(job, d)[:1]]
        sources += [(job.tenant, level) for level in self._lower_levels(job)[:1]]
        for project, level in sources:
            entries = self.running.preemptible_at_level(job.priority, project, level)
            if (count := self._count_served(entries)) < len(entries):
                yield entries[count][0]
        if donors:  # Past usage changes without any event.
            yield self.now_ms + max(self.policy.quantum_ms, _MIN_RECHECK_MS)

    def _tiers(
        self, job: Job, share_tiers: Sequence[Entries] = ()
    ) -> Iterator[tuple[Entries, int]]:
        """Yield the groups of victims, last in the queue order first, and how many are eligible.

        A victim from a later group would itself preempt one from an earlier group.
        """
        running, rules = self.running, self.policy.preemption
        groups = [running.stopping()]
        if self._may_reclaim(job):  # They are one group, so that only the lost work decides.
            groups.append(running.reclaimable())
        if job.is_native and PreemptionRule.OWNER in rules:
            for lower in (_GUEST_PRIORITIES, _HOME_PRIORITIES):
                groups += [running.of_priority(priority, preemptible=True) for priority in lower]
                groups += [running.of_priority(priority, preemptible=False) for priority in lower]
        elif not job.is_native and PreemptionRule.CLASS in rules:
            lower = range(OPPORTUNISTIC, job.priority, -1)
            groups += [running.of_priority(priority, preemptible=True) for priority in lower]
        yield from ((entries, len(entries)) for entries in (*groups, *share_tiers))
        for level in reversed(self._lower_levels(job)):
            entries = running.preemptible_at_level(job.priority, job.tenant, level)
            yield entries, self._count_served(entries)
        backfill = running.backfill(job.key)
        backfill = [entry for entry in backfill if running.by_key[entry[1]].job.is_preemptible]
        yield backfill, len(backfill)

    def _may_reclaim(self, job: Job) -> bool:
        is_enabled = PreemptionRule.OWNER in self.policy.preemption and not self.protects_guests
        return job.at_home and is_enabled

    def _donor_levels(self, job: Job, donor: Donor) -> range:
        if donor.any_level:
            return range(len(self.policy.order.level_limits_ms) + 1)
        return self._lower_levels(job)

    def _lower_levels(self, job: Job) -> range:
        order = self.policy.order
        if PreemptionRule.SERVICE not in self.policy.preemption:
            return range(0)
        return range(order.level(job.info.attained_ms) + 1, len(order.level_limits_ms) + 1)

    def _count_served(self, entries: Entries) -> int:
        return bisect.bisect_left(entries, (self.now_ms + 1, ""))
