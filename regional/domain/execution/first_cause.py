"""Find the rank that caused a gang to fail or hang.

When one rank dies or freezes, the others report connection resets and timeouts, often sooner. Such
a report is held until another rank reports a cause. Nothing here is stored: a node resends the end
of a run until it is acknowledged, and resends a stall in each new session. See
docs/tasks/failures.md, "The first cause in a gang".
"""

from dataclasses import dataclass, field

from intertie.base.interfaces import NS_PER_MS
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.states import Outcome, Party, RunState
from regional.domain.effects import EffectBuffer
from regional.domain.execution.controller import RunController
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.run import RegionRank, StopIntent
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.evidence import Evidence

HOLD_MS = 15_000
"""How long a symptom waits for a cause. A launcher such as torchrun needs seconds to exit."""
MAX_HOLD_MS = 600_000
"""How long a symptom waits if another rank has ended and is still uploading its files."""


@dataclass(frozen=True, slots=True)
class _Report:
    update: AgentRunUpdate
    diagnosis: Diagnosis
    received_ns: int

    @property
    def order(self) -> tuple[bool, float, int]:
        """Sorts the most likely cause first."""
        return self.diagnosis.is_symptom, -self.diagnosis.confidence, self.diagnosis.at_ms


@dataclass(eq=False)
class FirstCause:
    """Keeps the stalls and the held ends of live ranks. A single-node run is a gang of one."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    controller: RunController
    _reports: dict[str, _Report] = field(default_factory=dict)

    def select_end(
        self, run: RegionRank, update: AgentRunUpdate
    ) -> tuple[RegionRank, AgentRunUpdate] | None:
        """Return the rank whose end to apply now, with its report, or None to keep waiting."""
        if update.diagnosis is None or run.stop is not None:
            return run, update
        ranks = self._live_ranks(run)
        # Once a rank is being killed for a fault, any error of its peers may be a consequence.
        has_cause = any(rank.stop is not None and rank.stop.diagnosis for rank in ranks)
        if not (update.diagnosis.is_symptom or has_cause):
            return run, update
        self._record(run, update)
        ended = self._sorted_reports(ranks, RunState.ENDED)
        pending = [rank for rank in ranks if all(rank is not other for other, _ in ended)]
        for rank, report in self._sorted_reports(pending, RunState.RUNNING)[:1]:
            if not report.diagnosis.is_symptom:
                self._stop(rank, report.diagnosis)
                return None
        is_ending = any(rank.state is RunState.STOPPING for rank in pending)
        held_ms = (self.effects.now.boot_ns - self._reports[run.key].received_ns) // NS_PER_MS
        can_report = pending and not any(rank.node in self.pool.unreachable for rank in pending)
        if can_report and held_ms < (MAX_HOLD_MS if is_ending else HOLD_MS):
            return None
        return ended[0][0], ended[0][1].update

    def on_running(self, run: RegionRank, update: AgentRunUpdate) -> None:
        """Record that a rank has stalled, or that it makes progress again."""
        # After a restart of the region, only the stored condition tells of an earlier stall.
        was_warned = find_condition(run.conditions, ConditionKind.POSSIBLE_HANG) is not None
        if update.diagnosis is not None or run.key in self._reports or was_warned:
            self._record(run, update)
            self._review(run)

    def on_ended(self, run: RegionRank) -> None:
        """Check the remaining ranks, which may have waited for this one."""
        if self._reports and self._sorted_reports(self._live_ranks(run), RunState.RUNNING):
            self._review(run)

    def _review(self, run: RegionRank) -> None:
        """Warn about a stall, stop the run after `tolerance.hang_timeout`, or clear the warning.

        A rank that only waits is not blamed while another rank makes progress.
        """
        ranks = self._live_ranks(run)
        stalls = self._sorted_reports(ranks, RunState.RUNNING)
        overdue = [
            rank for rank, report in stalls if Evidence.HANG_TIMEOUT in report.update.evidence
        ]
        warnings = {}
        for rank, report in stalls[:1]:
            is_cause = not report.diagnosis.is_symptom
            if len(overdue) == len(ranks) or (is_cause and rank in overdue):
                self._stop(rank, report.diagnosis)
                return
            if is_cause or len(stalls) == len(ranks):
                warnings[rank.key] = report.diagnosis.message
        now_ms = self.effects.now.utc_ms
        for rank in ranks:
            if rank.key != run.key and rank.key not in self._reports:
                continue  # It may not have reported since the region restarted.
            detail = warnings.get(rank.key, "")
            after = rank.with_condition(ConditionKind.POSSIBLE_HANG, bool(detail), now_ms, detail)
            self.controller.update_conditions(rank, after)

    def _stop(self, rank: RegionRank, stall: Diagnosis) -> None:
        """Kill without notice, which a hung process cannot use. Its end stops the other ranks."""
        request = StopIntent(
            outcome=Outcome.FAILED,
            reason=stall.summary,
            detail=stall.evidence,
            cause=Party.TASK,
            notice_ms=0,
            failure_class=stall.failure_class,
            diagnosis=stall,
        )
        self.controller.stop_rank(rank, request)

    def _record(self, run: RegionRank, update: AgentRunUpdate) -> None:
        self._reports = {k: r for k, r in self._reports.items() if self._is_current(k, r)}
        previous = self._reports.pop(run.key, None)
        if previous is not None and previous.update.state is RunState.ENDED:
            self._reports[run.key] = previous
        elif update.diagnosis is not None:
            self._reports[run.key] = _Report(update, update.diagnosis, self.effects.now.boot_ns)

    def _is_current(self, key: str, report: _Report) -> bool:
        run = self.runs.by_key.get(key)
        if run is None or not run.is_live or not run.node:
            return False
        return run.stop is None and run.token == report.update.token

    def _live_ranks(self, run: RegionRank) -> list[RegionRank]:
        return [rank for rank in self.runs.ranks(run) if rank.is_live]

    def _sorted_reports(
        self, ranks: list[RegionRank], state: RunState
    ) -> list[tuple[RegionRank, _Report]]:
        reports = [(rank, self._reports[rank.key]) for rank in ranks if rank.key in self._reports]
        current = [(rank, report) for rank, report in reports if self._is_current(rank.key, report)]
        in_state = [(rank, report) for rank, report in current if report.update.state is state]
        return sorted(in_state, key=lambda each: each[1].order)
