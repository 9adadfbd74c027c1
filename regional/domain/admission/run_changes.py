"""Accept or refuse new time limits, a new priority or a first budget for a run (ADR 64).

The answer is a part of the run's state. An acceptance is reported only when each node of the run
enforces the new time limit. A request that cannot be decided yet gets no answer, and the
federation repeats it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.states import Outcome, Party
from intertie.model.task_updates import UpdateSettings
from intertie.model.units import format_millis
from intertie.model.validate.limits import MAX_DURATION_MS
from regional.domain.effects import EffectBuffer
from regional.domain.execution.deadlines import DeadlineTimers
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import RunningJob, job_of
from regional.domain.jobs.node_reservations import MARGIN_MS, foreign
from regional.domain.lending.controller import Lender
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.budgets import used_time_ms
from regional.domain.runs.commands import time_limit
from regional.domain.runs.run import RegionRank, RunStopper, StopIntent, key_of
from regional.domain.scheduler.loop import SchedulingLoop
from regional.domain.terms.lending_rules import (
    open_ms,
    policy_for_holders,
    rejection_reason,
    run_limits_of,
    run_time_refusal,
)
from regional.domain.terms.partner_rules import partner_queue_info
from serverlib.model.agent_session import SetTimeLimit, TimeLimitSet
from serverlib.model.federation_session import ChangeRun


@dataclass(eq=False)
class RunChanges:
    """Answers `ChangeRun`, and applies new run limits. `notice_ms` is the default grace period."""

    notice_ms: int
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    lender: Lender
    loop: SchedulingLoop
    deadlines: DeadlineTimers
    stop_run: RunStopper

    def on_request(self, request: ChangeRun) -> None:
        """Decide a request once. A repetition gets the same answer."""
        run = self.runs.get(key_of(request.task, request.epoch))
        if run is None or run.native:
            return
        if request.number <= run.update.number:
            self.sessions.report(run)
            return
        if run.federation:
            request = changed(request, queue=partner_queue_info(request.queue))
        if run.node:  # The last pass has dropped a reservation if it let another job go first.
            self.loop.request_pass()
            self.loop.schedule()
        ranks = self.runs.ranks(run)
        live = [rank for rank in ranks if rank.is_live]
        if not self._can_decide(live):
            return
        now_ms = self.effects.now.utc_ms
        policy = self.lender.policy
        refusal = self._refusal(live, _with_change(live[0], request, policy, now_ms), request)
        for rank in ranks:
            after = rank if refusal else _with_change(rank, request, policy, now_ms)
            answer = changed(rank.update, number=request.number, refusal=refusal)
            if _has_new_limit(rank, after):
                answer = changed(answer, unconfirmed=rank.token)
            after = after.revised(update=answer)
            self.runs.save(rank, after)
            self.deadlines.watch(after)
            self._send_limit(after)
        self.loop.replace_job(job_of(self.runs.ranks(run), self.notice_ms))
        self.sessions.report(run)

    def on_policy_change(self) -> None:
        """Apply the region's run limits to the runs that have not been placed yet.

        One that now asks for too much returns to the federation, which may know another region.
        """
        policy = self.lender.policy
        for run in list(self.runs.values()):
            if run.native or run.rank or run.attempts.count or not run.is_live:
                continue
            if _with_run_limits(run, policy).request.run_limits == run.request.run_limits:
                continue
            if reason := run_time_refusal(policy, run.spec, at_home=run.request.at_home):
                stop = StopIntent(outcome=Outcome.EVICTED, reason=reason, cause=Party.OWNER)
                self.stop_run(run, stop)
                continue
            for rank in self.runs.ranks(run):
                self.runs.save(rank, _with_run_limits(rank, policy).revised())
            self.loop.replace_job(job_of(self.runs.ranks(run), self.notice_ms))

    def on_heartbeat(self, node_id: str) -> None:
        """Repeat the time limits that a node has not confirmed."""
        for rank in self.pool.runs_on(node_id):
            self._send_limit(rank)

    def on_confirmed(self, node_id: str, message: TimeLimitSet) -> None:
        """Record that a node enforces the new time limit."""
        rank = self.runs.find_on_node(node_id, message.task, message.token)
        if rank is not None and rank.awaits_time_limit and rank.update.number == message.number:
            self.runs.save(rank, rank.revised(update=changed(rank.update, unconfirmed=None)))
            self.sessions.report(rank)

    def _send_limit(self, rank: RegionRank) -> None:
        if rank.awaits_time_limit and rank.is_live:
            command = SetTimeLimit(rank.task, rank.token, rank.update.number, time_limit(rank))
            self.pool.send(rank.node, command)

    def _can_decide(self, live: Sequence[RegionRank]) -> bool:
        """Reservations are not stored, so they are unknown until the nodes have reconnected."""
        if not live or any(rank.stop for rank in live):
            return False
        if self.loop.restore.is_restoring(live[0].federation):
            return False
        if self.loop.queue and not self.loop.cluster_state().may_preempt:
            return False
        return all(self.pool.connected(rank.node) for rank in live if rank.node)

    def _refusal(self, live: Sequence[RegionRank], new: RegionRank, request: ChangeRun) -> str:
        """Return why the first live rank cannot become `new`, or an empty string."""
        old = live[0]
        times = (request.timeout_ms, request.deadline_ms, request.remaining_ms, request.budget_ms)
        if not all(0 <= each <= MAX_DURATION_MS for each in times):
            return "a time is out of range"
        used_ms = used_time_ms(old, self.effects.now) if old.has_started else old.run_ms
        if _is_longer(old.timeout_ms, new.timeout_ms) and new.timeout_ms <= used_ms:
            return f"it has already run for {_duration(used_ms)}"
        is_first_budget = request.budget_ms and not old.billing.budget_ms
        if is_first_budget and request.budget_ms <= used_ms + self.notice_ms:
            return f"budget.total does not cover the {_duration(used_ms)} so far and a stop"
        running = self.loop.running.by_key.get(key_of(old.task, old.token.epoch))
        if old.is_guest:
            policy = self.lender.policy
            if old.placement.is_booked or old.request.needs_booking:
                policy = policy_for_holders(policy)
            not_allowed = rejection_reason(policy, new.variant_spec, new.project)
        else:
            not_allowed = run_time_refusal(self.lender.policy, new.spec, at_home=True)
        if not_allowed and _is_longer(new.timeout_ms, old.timeout_ms):
            return not_allowed
        if running is None or not old.node:
            return ""
        return self._outlasted(running, old, new) or self._delayed_reservation(running, new)

    def _outlasted(self, running: RunningJob, old: RegionRank, new: RegionRank) -> str:
        """Return what a longer run would outlast: the lending, a pilot or an unreserved time."""
        if not _is_longer(time_limit(new), time_limit(old)):
            return ""
        now_ms = self.effects.now.utc_ms
        ends = {}
        if old.borrows and (left_ms := open_ms(self.lender.policy.hours, now_ms)) >= 0:
            ends["the region stops lending"] = now_ms + left_ms
        for node_id, _ in running.ranks:
            if (pilot := self.pool.pilots.get(node_id)) is not None and pilot.end_ms:
                ends[f"its pilot {node_id} ends"] = pilot.end_ms
            for each in foreign(self.pool.reservations, running.job, now_ms):
                if node_id in each.nodes and not running.job.checkpoint_ms:
                    last_ms = each.since_ms - running.job.grace_ms - MARGIN_MS
                    ends.setdefault(f"a reservation needs {node_id}", last_ms)
        for what, end_ms in ends.items():
            max_ms = end_ms - running.started_ms
            # An interruptible run that had to move at that time anyway does not get longer.
            moves_anyway = running.job.interruptible and time_limit(old) > max_ms
            if not moves_anyway and not 0 < time_limit(new) <= max_ms:
                return f"{what} in {_duration(end_ms - now_ms)}; {_at_most(max_ms)}"
        return ""

    def _delayed_reservation(self, running: RunningJob, new: RegionRank) -> str:
        old_job = running.job
        job = job_of([new], self.notice_ms)
        is_protected = job.priority < old_job.priority and old_job.is_preemptible
        if not is_protected and not _is_longer(job.timeout_ms, old_job.timeout_ms):
            return ""
        for reservation in self.loop.reservations:
            is_backfill = reservation.job.key in running.backfill_for
            if is_backfill and job.may_use_reservations:
                continue  # It is preempted in time.
            start_by_ms = reservation.start_by_ms
            if is_backfill and not start_by_ms:
                return "it uses resources that are reserved for a waiting task"
            is_in_the_way = is_backfill or old_job.key in reservation.blockers
            max_ms = start_by_ms - running.started_ms - job.grace_ms
            if is_in_the_way and start_by_ms and not 0 < job.timeout_ms <= max_ms:
                wait = _duration(start_by_ms - self.effects.now.utc_ms)
                limit = _at_most(max_ms if is_protected else max(max_ms, old_job.timeout_ms))
                return f"it would delay the reservation of a task that starts in {wait}; {limit}"
        return ""


def _with_run_limits(rank: RegionRank, policy: Lending) -> RegionRank:
    limits = run_limits_of(policy, rank.spec, at_home=rank.request.at_home)
    return changed(rank, request=changed(rank.request, run_limits=limits))


def _with_change(rank: RegionRank, change: ChangeRun, policy: Lending, now_ms: int) -> RegionRank:
    if change.timeout_ms != rank.spec.run.timeout:
        rank = _with_run_limits(rank, policy)
    request = rank.request
    priority = change.queue.priority
    queue = changed(request.queue, priority=priority)
    if change.deadline_ms != rank.spec.tolerance.deadline:
        slack_ms = change.queue.slack_ms
        if slack_ms is not None:
            slack_ms += now_ms - request.queued_ms
        queue = changed(queue, slack_ms=slack_ms)
        request = changed(request, deadline_ms=change.deadline_ms and now_ms + change.remaining_ms)
    settings = UpdateSettings(
        timeout_ms=change.timeout_ms, deadline_ms=change.deadline_ms, priority=priority
    )
    rank = changed(rank, request=changed(request, spec=settings.applied_to(rank.spec), queue=queue))
    return rank.with_billing(budget_ms=rank.billing.budget_ms or change.budget_ms)


def _has_new_limit(old: RegionRank, new: RegionRank) -> bool:
    return bool(old.node) and old.is_live and time_limit(old) != time_limit(new)


def _is_longer(limit_ms: int, other_ms: int) -> bool:
    """Compare two limits, of which 0 is the longest."""
    return other_ms > 0 and not 0 < limit_ms <= other_ms


def _duration(ms: int) -> str:
    return format_millis(max(0, ms) // 1000 * 1000)


def _at_most(max_ms: int) -> str:
    return f"run.timeout can be at most {_duration(max_ms)}"
