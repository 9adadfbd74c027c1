"""Timers for runs with a budget: request renewals, and stop a run before its grant is used up.

The federation decides whether a stopped task continues or has exhausted its budget (ADR 12).
"""

import heapq
from collections.abc import Iterator, Mapping

from intertie.model.federation_session import GrantRequest
from intertie.model.states import FailureClass, Outcome
from intertie.model.units import format_millis
from intertie.ports import NS_PER_MS, Now
from regional.domain.runs.commands import grace_ms
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import RegionRun, StopRequest

_MIN_RETRY_MS = 500


class BudgetTimers:
    """One timer for each running rank with a budget.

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

    def watch(self, run: RegionRun, now: Now) -> None:
        """Schedule the next check halfway to the stop, which also repeats lost requests."""
        if not _is_spending(run):
            self._due_ns.pop(run.key, None)
            return
        left_ms = self._left_ms(run, now)
        due_ns = now.boot_ns + min(left_ms, max(left_ms // 2, _MIN_RETRY_MS)) * NS_PER_MS
        if run.key not in self._due_ns or due_ns < self._due_ns[run.key]:
            self._due_ns[run.key] = due_ns
            heapq.heappush(self._heap, (due_ns, run.key))

    def due(
        self, runs: Mapping[str, RegionRun], now: Now
    ) -> Iterator[tuple[RegionRun, GrantRequest | StopRequest]]:
        """Yield each rank whose timer has fired, with the request to send or the stop to apply."""
        while self._heap and self._heap[0][0] <= now.boot_ns:
            due_ns, key = heapq.heappop(self._heap)
            if self._due_ns.get(key) != due_ns:
                continue
            del self._due_ns[key]
            run = runs[key]
            if self._left_ms(run, now):
                self.watch(run, now)
                needed_ms = _used_ms(run, now) + self._grace_ms(run)
                yield run, GrantRequest(task=run.task, epoch=run.token.epoch, needed_ms=needed_ms)
            else:
                yield run, self._stop(run)

    def _stop(self, run: RegionRun) -> StopRequest:
        return StopRequest(
            outcome=Outcome.PREEMPTED,
            failure_class=FailureClass.BUDGET,
            reason=f"the {format_millis(run.billing.budget_ms)} of run time reserved "
            "from a budget or a prepaid balance are running out",
            cause="federation",
            notice_ms=max(self._lead_ms(run), self._default_grace_ms),
        )

    def _grace_ms(self, run: RegionRun) -> int:
        write_ms = run.spec.checkpoint.write_time if run.spec.checkpoint else 0
        return grace_ms(write_ms, self._default_grace_ms)

    def _lead_ms(self, run: RegionRun) -> int:
        """How early SIGTERM is sent. Even the smallest budget spends half of itself on work."""
        return min(self._grace_ms(run), run.billing.budget_ms // 2)

    def _left_ms(self, run: RegionRun, now: Now) -> int:
        return max(0, run.billing.budget_ms - self._lead_ms(run) - _used_ms(run, now))


def _is_spending(run: RegionRun) -> bool:
    return (
        bool(run.billing.budget_ms and run.node)
        and run.has_started
        and run.is_live
        and run.stop is None
    )


def _used_ms(run: RegionRun, now: Now) -> int:
    """Run time so far. Samples arrive only once a minute, so the region's clock fills the gap."""
    return run.billing.earlier_run_ms + max(
        run.placement.run_ms, placement_age_ms(run, now) - run.placement.staging_ms
    )
