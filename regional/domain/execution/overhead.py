"""Bill overhead: the time that a guest holds resources while it has no process.

That is staging before the start, and the time after the end until the node reports that the
resources are free. The node has no process to measure then, so the region measures the time between
the node's messages. An outage of either is therefore never billed. Time is kept in memory until it
is recorded, so a restart can lose a little of it, but cannot bill it twice. See
docs/billing/run-costs.md.
"""

from dataclasses import dataclass, field

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.billing.metering.intervals import split_intervals
from intertie.model.run_conditions import CHECKPOINT_FIELD, ProgressStep
from intertie.model.states import RunState
from intertie.model.token import Token
from intertie.model.units import GIB
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.runs import usage
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.credits import (
    RUNS_WITH_ALLOWANCE,
    RUNS_WITH_RECLAIM_ALLOWANCE,
    has_allowance,
)
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.model.agent_session import UsageSample

_START_MS = 1_000
"""Enough to start and end a run that has nothing to stage."""
_RECORD_EVERY_MS = 10_000
_FREE_RESTORE_MS_PER_GIB = 120_000
"""Enough for a link of 100 Mbit/s. It is not measured, so that no other party changes a bill."""


@dataclass(slots=True)
class _Timer:
    """The overhead of a rank. `counted` is None while the rank has none."""

    free_ms: int
    free_restore_ms: int
    resumes: int
    counted: Now | None = None
    unrecorded_ms: int = 0


@dataclass(eq=False)
class OverheadMeter:
    """Counts the overhead of each guest rank, and records what exceeds the allowance."""

    region: str
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    restore: RestoreStatus
    _timers: dict[str, _Timer] = field(default_factory=dict)

    def on_run_change(self, run: RegionRank) -> None:
        """Start or stop the timer of a rank."""
        if not run.is_live or run.native:
            self._timers.pop(run.key, None)
            return
        resumes = run.attempts.resumes
        if run.key not in self._timers:
            restore_ms = _restore_allowance_ms(run)
            self._timers[run.key] = _Timer(self._allowance_ms(run), restore_ms, resumes)
        elif self._timers[run.key].resumes != resumes:  # It pays no more than a new run would.
            free_ms = self.timing.staging_allowance_ms
            self._timers[run.key] = _Timer(free_ms, _restore_allowance_ms(run), resumes)
        timer = self._timers[run.key]
        if _has_overhead(run):
            timer.counted = timer.counted or self.effects.now
        else:
            timer.counted, timer.unrecorded_ms = None, 0

    def on_connect(self, node: PoolNode) -> None:
        """Record what was counted in the node's previous session, and skip the time since."""
        for run in self.pool.runs_on(node.id):
            if (timer := self._running_timer(run)) is not None:
                self._record(run, timer, node)
                timer.counted = self.effects.now

    def on_heartbeat(self, node: PoolNode) -> list[tuple[RegionRank, int]]:
        """Count the node's ranks. Return those that are being billed, and their unrecorded ms."""
        billed = []
        for run in self.pool.runs_on(node.id):
            if (timer := self._running_timer(run)) is None:
                continue
            self._count(run, timer, node)
            if not timer.unrecorded_ms:
                continue
            # The first record also stores that the allowance is used up.
            if timer.unrecorded_ms >= _RECORD_EVERY_MS or not run.billing.overhead_intervals:
                self._record(run, timer, node)
            billed.append((self.runs.by_key[run.key], timer.unrecorded_ms))
        return billed

    def before_report(self, node: PoolNode, task: str, token: Token) -> None:
        """Record a rank's overhead before a report of its node that may end it."""
        run = self.runs.find_on_node(node.id, task, token)
        if run is not None and (timer := self._running_timer(run)) is not None:
            self._count(run, timer, node)
            self._record(self.runs.by_key[run.key], timer, node)

    def _allowance_ms(self, run: RegionRank) -> int:
        if run.billing.overhead_intervals:
            return 0
        if not (has_allowance(run) or _has_renewed_allowance(run)):
            return min(_START_MS, self.timing.staging_allowance_ms)
        return self.timing.staging_allowance_ms

    def _running_timer(self, run: RegionRank) -> _Timer | None:
        timer = self._timers.get(run.key)
        return timer if timer is not None and timer.counted is not None else None

    def _count(self, run: RegionRank, timer: _Timer, node: PoolNode) -> None:
        assert timer.counted is not None, "the timer is running"
        now = self.effects.now
        elapsed_ms = (now.boot_ns - timer.counted.boot_ns) // NS_PER_MS
        if elapsed_ms > self.timing.agent_lease_ms or self._waits_for_region(run):
            self._record(run, timer, node)
        elif _has_renewed_allowance(run) and _is_building(run):
            timer.unrecorded_ms += elapsed_ms  # A build runs the tenant's code.
        elif timer.free_restore_ms >= elapsed_ms and self._is_restoring(run):
            timer.free_restore_ms -= elapsed_ms
            self._record(run, timer, node)
        else:
            free_ms = min(elapsed_ms, timer.free_ms)
            timer.free_ms -= free_ms
            timer.unrecorded_ms += elapsed_ms - free_ms
        timer.counted = now

    def _is_restoring(self, run: RegionRank) -> bool:
        """Return whether a rank restores its snapshot, or is ready and waits for one that does."""
        ranks = self.runs.ranks(run) if run.placement.awaits_launch else (run,)
        fields = (rank.progress.field for rank in ranks if rank.progress)
        return not run.has_started and CHECKPOINT_FIELD in fields

    def _waits_for_region(self, run: RegionRank) -> bool:
        """Return whether the rank waits for a restore, lease, import, node or input."""
        if self.restore.is_restoring(run.federation) or self.restore.is_unconfirmed(run):
            return True
        if run.has_started:
            return False
        if run.is_import_ending and needs_import([run], self.region) and self._is_restoring(run):
            return True
        steps = [rank.progress.step for rank in self.runs.ranks(run) if rank.progress]
        if ProgressStep.WAITING_FOR_INPUT in steps:
            return True
        is_peer_down = any(rank.node in self.pool.unreachable for rank in self.runs.ranks(run))
        return is_peer_down or not self.sessions.of(run).has_lease_for(run)

    def _record(self, run: RegionRank, timer: _Timer, node: PoolNode) -> None:
        """Write usage records under the token `EPOCH.0`, whose intervals no node numbers."""
        assert timer.counted is not None, "the timer is running"
        now, until_ms = self.effects.now, timer.counted.utc_ms
        intervals = split_intervals(until_ms - timer.unrecorded_ms, until_ms)
        timer.unrecorded_ms = 0
        for start_ms, end_ms in intervals:
            counted = UsageSample(
                task=run.task,
                token=Token(run.token.epoch, 0),
                interval=run.billing.overhead_intervals + 1,
                start_ms=start_ms,
                end_ms=end_ms,
                boot_ms=end_ms - start_ms,
                cpu_used_ms=0,
                memory_peak=0,
            )
            sample = usage.clamp_sample(run, counted, now, self.timing, node.hello.capability)
            if not sample.boot_ms:
                return
            interval, billed = usage.meter_sample(run, sample, now.utc_ms)
            bodies = usage.usage_bodies(changed(run, token=sample.token), interval, self.region)
            after = run.revised(
                placement=run.placement.with_overhead(sample.boot_ms),
                billing=changed(
                    run.billing,
                    overhead_intervals=sample.interval,
                    metered_until_ms=sample.end_ms,
                    billed=billed,
                ),
            )
            self.runs.save(run, after, bodies)
            run = after


def _has_renewed_allowance(run: RegionRank) -> bool:
    """Return whether a run has an allowance only because an owner made it stage again."""
    is_in_range = RUNS_WITH_ALLOWANCE < run.token.epoch.n <= RUNS_WITH_RECLAIM_ALLOWANCE
    return is_in_range and run.request.follows_reclaim


def _restore_allowance_ms(run: RegionRank) -> int:
    """Return the free time for a restore that an owner has caused."""
    checkpoint = run.checkpoint if run.request.follows_reclaim else None
    if run.placement.pinned is not None:
        checkpoint = run.placement.pinned.checkpoint
    if checkpoint is None or run.token.epoch.n > RUNS_WITH_RECLAIM_ALLOWANCE:
        return 0
    # Another region has reported the size.
    size = min(checkpoint.size, run.resources.disk * run.resources.nodes)
    return size * _FREE_RESTORE_MS_PER_GIB // GIB


def _is_building(run: RegionRank) -> bool:
    return run.progress is not None and run.progress.step is ProgressStep.BUILDING


def _has_overhead(run: RegionRank) -> bool:
    """Return whether a rank stages or uploads. A STARTING rank only waits for its node."""
    if not run.node or run.placement.unkillable or run.holds_only_disk:
        return False
    is_staging = not run.has_started and run.state is not RunState.STARTING
    return is_staging or run.placement.usage_complete
