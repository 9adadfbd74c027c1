"""Keep a run within the time that can be billed: its grant, and its `run.timeout`.

A run with a budget needs renewals, and is stopped before its grant is used up. The federation then
decides whether the task continues or has exhausted its budget (ADR 12). The node enforces the
timeout by itself, but it knows nothing of billed staging, and it ignores the timeout during a grace
period. The region covers these two cases. It also stops a task with `checkpoint.max_requeues`
shortly before its node would, so that the task gets the time to save that an evicted one gets.
"""

import heapq
from collections.abc import Iterator, Mapping

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.states import FailureClass, Outcome, Party
from intertie.model.units import format_millis
from regional.domain.runs.classify import timeout_reason
from regional.domain.runs.commands import save_grace_ms, stop_command
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import RegionRank, StopIntent
from serverlib.model.federation_session import GrantRequest

_MIN_RETRY_MS = 500
_AHEAD_OF_NODE_MS = 2_000
"""A stop command must reach the node before the node's own timeout fires."""
_RENEW_WITHIN_MS = 60_000
"""A staging run asks for a renewal when its grant has less than this left."""


class BudgetTimers:
    """One timer for each started rank whose time is limited.

    Args:
        notice_ms: the region's default time between SIGTERM and SIGKILL.
    """

    def __init__(self, notice_ms: int) -> None:
        self._default_grace_ms = notice_ms
        self._heap: list[tuple[int, str]] = []
        self._due_ns: dict[str, int] = {}

    @property
    def deadline(self) -> int | None:
        """When the next timer fires, as boot_ns."""
        return self._heap[0][0] if self._heap else None

    def watch(self, run: RegionRank, now: Now) -> None:
        """Schedule the next check halfway to the stop, which also repeats lost requests."""
        if not (run.node and run.has_started and run.is_live and self._limits(run)):
            self._due_ns.pop(run.key, None)
            return
        left_ms = max(0, min(self._limits(run).values()) - used_time_ms(run, now))
        due_ns = now.boot_ns + min(left_ms, max(left_ms // 2, _MIN_RETRY_MS)) * NS_PER_MS
        if run.key not in self._due_ns or due_ns < self._due_ns[run.key]:
            self._due_ns[run.key] = due_ns
            heapq.heappush(self._heap, (due_ns, run.key))

    def due(
        self, runs: Mapping[str, RegionRank], now: Now
    ) -> Iterator[tuple[RegionRank, GrantRequest | StopIntent]]:
        """Yield each rank whose timer has fired, with the request to send or the stop to apply."""
        while self._heap and self._heap[0][0] <= now.boot_ns:
            due_ns, key = heapq.heappop(self._heap)
            if self._due_ns.get(key) != due_ns:
                continue
            del self._due_ns[key]
            run = runs[key]
            used_ms = used_time_ms(run, now)
            if (stop := self._stop(run, used_ms)) is not None:
                yield run, stop
                continue
            self.watch(run, now)
            if run.billing.budget_ms:
                yield run, self._renewal(run, used_ms)

    def check_staging(
        self, run: RegionRank, unrecorded_ms: int
    ) -> GrantRequest | StopIntent | None:
        """Return the stop or renewal that is due for a rank whose staging is being billed."""
        if run.has_started or run.stop is not None:
            return None
        used_ms = run.run_ms + unrecorded_ms
        if (stop := self._stop(run, used_ms)) is not None:
            return stop
        needs_renewal = 0 < run.billing.budget_ms < used_ms + self._lead_ms(run) + _RENEW_WITHIN_MS
        return self._renewal(run, used_ms) if needs_renewal else None

    def _limits(self, run: RegionRank) -> dict[FailureClass, int]:
        """Return the run times at which a placed rank must be stopped, by the reason."""
        limits: dict[FailureClass, int] = {}
        is_stopping = run.stop is not None
        if is_stopping and not self._has_long_grace(run):
            return limits
        if run.billing.budget_ms:
            lead_ms = self._default_grace_ms if is_stopping else self._lead_ms(run)
            limits[FailureClass.BUDGET] = run.billing.budget_ms - lead_ms
        is_node_late = is_stopping or run.placement.overhead_ms
        early_ms = 0 if is_stopping else self._requeue_lead_ms(run)
        if run.timeout_ms and (is_node_late or early_ms) and not run.placement.usage_complete:
            limits[FailureClass.TIME_LIMIT] = run.billing.earlier_run_ms + run.timeout_ms - early_ms
        return limits

    def _requeue_lead_ms(self, run: RegionRank) -> int:
        """How long before its time limit a task that continues later gets SIGTERM, or 0.

        Only the default grace period may follow the limit, so the rest of a longer one precedes it.
        """
        if not run.spec.max_requeues:
            return 0
        needed_ms = max(self._grace_ms(run) - self._default_grace_ms, _AHEAD_OF_NODE_MS)
        return min(needed_ms, run.timeout_ms // 2)

    def _has_long_grace(self, run: RegionRank) -> bool:
        """Return whether a stop can exceed the default grace period, as a replica's drain does."""
        if run.native or run.placement.usage_complete or run.placement.unkillable:
            return False
        notice_ms = stop_command(run, self._default_grace_ms).notice_ms
        return notice_ms > self._default_grace_ms or run.spec.service is not None

    def _stop(self, run: RegionRank, used_ms: int) -> StopIntent | None:
        """Return the stop of a rank that has reached a limit. A stopping one keeps its outcome."""
        reached = {reason for reason, limit_ms in self._limits(run).items() if used_ms >= limit_ms}
        if not reached:
            return None
        if run.stop is not None:
            return changed(run.stop, notice_ms=self._default_grace_ms)
        if FailureClass.TIME_LIMIT in reached:
            has_billed_staging = run.placement.overhead_ms > 0 or not run.has_started
            reason = timeout_reason(run, includes_staging=has_billed_staging)
            return StopIntent(outcome=Outcome.TIMED_OUT, reason=reason, cause=Party.TASK)
        return StopIntent(
            outcome=Outcome.PREEMPTED,
            failure_class=FailureClass.BUDGET,
            reason=f"the {format_millis(run.billing.budget_ms)} of run time reserved "
            "from a budget or a prepaid balance are running out",
            cause=Party.FEDERATION,
            notice_ms=max(self._lead_ms(run), self._default_grace_ms),
        )

    def _renewal(self, run: RegionRank, used_ms: int) -> GrantRequest:
        needed_ms = used_ms + self._grace_ms(run)
        return GrantRequest(task=run.task, epoch=run.token.epoch, needed_ms=needed_ms)

    def _grace_ms(self, run: RegionRank) -> int:
        return save_grace_ms(run, self._default_grace_ms)

    def _lead_ms(self, run: RegionRank) -> int:
        """How early SIGTERM is sent. Even the smallest budget spends half of itself on work."""
        return min(self._grace_ms(run), run.billing.budget_ms // 2)


def used_time_ms(run: RegionRank, now: Now) -> int:
    """Run time so far. Samples arrive only once a minute, so the region's clock fills the gap."""
    return run.billing.earlier_run_ms + max(
        run.placement.run_ms, placement_age_ms(run, now) - run.placement.staging_ms
    )
