"""Schedule snapshots of running tasks: request one, offer it, wait for the verdict, repeat.

The first snapshot is requested when the run starts. Each later one is requested one interval after
the last verdict. The ranks of a gang receive their verdicts together, so they also take their next
snapshots together. `SnapshotWanted` brings the next snapshot forward.

A token bucket protects the region's links and disks. It delays the snapshots of a run that would
otherwise upload more than a fixed multiple of its `resources.disk`.
"""

from dataclasses import dataclass

from edge_agent.domain.events import (
    RunKey,
    SavedCheckpoint,
    SnapshotAnnounced,
    SnapshotBehind,
    SnapshotBlocked,
    SnapshotTaken,
    SnapshotWanted,
    TakeSnapshot,
    checkpoint_offer,
)
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.run import NodeRun, Phase, with_condition
from edge_agent.domain.state import NodeRunStore, Step
from edge_agent.domain.timers import TimerKind, TimerQueue
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.model.run_conditions import ConditionKind
from serverlib.model.agent_session import OUT_OF_STEP, CheckpointVerdict
from serverlib.model.evidence import Evidence

REFILL_NS = 600_000 * NS_PER_MS
"""A run may upload its `resources.disk` once in this time, which is the default interval."""
BURST_NS = 6 * REFILL_NS
RETRY_NS, MAX_RETRIES = 1_000 * NS_PER_MS, 3
"""How soon and how often in a row a gang repeats snapshots that were out of step."""


class ForcedSnapshot(Value, frozen=True, kw_only=True):
    """The result of a forced snapshot. It has no verdict if nothing was uploaded."""

    started_ns: int
    verdict: CheckpointVerdict | None
    is_failing: bool


@dataclass(slots=True)
class SnapshotSchedule:
    """The snapshots of one running run. Times are on the boot clock."""

    due_ns: int = 0
    timer_ns: int = 0
    """The last timer that was set. While it is pending, no later one is needed."""
    refilled_ns: int = 0
    """When the token bucket is full again."""
    out_of_step: int = 0
    """How many offers in a row were rejected as out of step."""
    is_in_progress: bool = False
    is_wanted: bool = False
    must_force: bool = False
    forced_ns: int | None = None
    """When the current snapshot started, if it is forced. It is current until its verdict."""
    last_forced: ForcedSnapshot | None = None

    @property
    def allowed_ns(self) -> int:
        """When the token bucket allows the next snapshot."""
        return self.refilled_ns - BURST_NS

    def finish(self, verdict: CheckpointVerdict | None, *, is_failing: bool = False) -> None:
        """Record the result of the current snapshot, if it was forced."""
        if self.forced_ns is not None:
            self.last_forced = ForcedSnapshot(
                started_ns=self.forced_ns, verdict=verdict, is_failing=is_failing
            )
            self.forced_ns = None


class CheckpointScheduler:
    """Keeps at most one snapshot per run in progress or waiting for the region's verdict."""

    def __init__(
        self, step: Step, store: NodeRunStore, outbox: AgentOutbox, timers: TimerQueue
    ) -> None:
        self._step = step
        self._store = store
        self._outbox = outbox
        self._timers = timers
        self.schedules: dict[RunKey, SnapshotSchedule] = {}

    def on_running(self, run: NodeRun) -> None:
        """Request the first snapshot if the run uses checkpoints."""
        self._request_if_due(run)

    def on_exit(self, key: RunKey) -> None:
        """Stop tracking a run. Its final snapshot is collected with its outputs."""
        self.schedules.pop(key, None)

    def on_wanted(self, event: SnapshotWanted) -> None:
        """Request one more snapshot as soon as the current one and the token bucket allow it."""
        run = self._store.runs.get(event.key)
        if run is not None and run.phase is Phase.RUNNING:
            schedule = self._schedule(run)
            schedule.is_wanted = True
            schedule.must_force |= event.is_forced
            self._request_if_due(run)

    def on_timer(self, run: NodeRun) -> None:
        """Request a snapshot if one is due."""
        self._request_if_due(run)

    def _schedule(self, run: NodeRun) -> SnapshotSchedule:
        return self.schedules.setdefault(run.key, SnapshotSchedule())

    def _request_if_due(self, run: NodeRun) -> None:
        if run.phase is not Phase.RUNNING or not run.checkpoint_interval_ms:
            return
        schedule = self._schedule(run)
        # An ordinary request can wait for a change forever, so a forced one replaces it.
        may_replace = schedule.must_force and schedule.forced_ns is None
        if self._outbox.awaits_verdict(run.key) or (schedule.is_in_progress and not may_replace):
            return
        now_ns = self._step.now.boot_ns
        due_ns = schedule.due_ns
        if schedule.is_wanted:
            due_ns = min(due_ns, schedule.allowed_ns)
        if due_ns > now_ns:
            if not now_ns < schedule.timer_ns <= due_ns:
                schedule.timer_ns = due_ns
                self._timers.add(due_ns, TimerKind.CHECKPOINT, run.key)
            return
        self._step.emit(changed(self.next_request(run), is_forced=schedule.must_force))
        schedule.forced_ns = now_ns if schedule.must_force else None
        schedule.is_in_progress = True
        schedule.is_wanted = False
        schedule.must_force = False

    def next_request(self, run: NodeRun) -> TakeSnapshot:
        """Return the request for the next snapshot of a run."""
        command, offered = self._store.commands[run.key], run.offer.manifest if run.offer else ""
        return TakeSnapshot(run.key, run.slot, run.saved_step, command, offered)

    def on_blocked(self, event: SnapshotBlocked) -> None:
        """Report why a running run's snapshot cannot be uploaded."""
        self._set_condition(event.key, ConditionKind.CHECKPOINT_FAILING, event.reason)

    def on_behind(self, event: SnapshotBehind) -> None:
        """Report that snapshots are rarer than requested, to limit their pauses."""
        self._set_condition(event.key, ConditionKind.CHECKPOINT_BEHIND, event.detail)

    def _set_condition(self, key: RunKey, kind: ConditionKind, reason: str) -> None:
        run = self._store.runs.get(key)
        if run is None or run.phase is Phase.ENDED:
            return
        after = with_condition(run, kind, bool(reason), reason)
        if after != run:
            self._store.put(after)
            self._outbox.flush(after, resend=True)

    def on_snapshot(self, event: SnapshotTaken) -> None:
        """Offer a new snapshot to the region, or schedule another attempt."""
        schedule = self.schedules.get(event.key, SnapshotSchedule())
        if schedule.forced_ns is not None and not event.is_forced:
            return  # Its request was replaced, and the forced snapshot has the same step.
        schedule.is_in_progress = False
        self._set_condition(event.key, ConditionKind.CHECKPOINT_FAILING, event.problem)
        run = self._store.runs.get(event.key)
        if run is None or run.phase is Phase.ENDED or run.is_live == event.is_final:
            return
        if event.is_final:
            if event.saved is not None and event.saved.step > run.saved_step:
                self._store.put(updated := self.with_offer(run, event.saved))
                self._outbox.flush(updated)
            return
        if event.saved is None or event.saved.step <= run.saved_step:
            # An old step can be the answer to an earlier core, discarded after a failed commit.
            schedule.finish(None, is_failing=bool(event.problem))
            if not event.is_forced:
                schedule.due_ns = self._next_due_ns(run)
            self._request_if_due(run)
            return
        is_new = run.offer is None or run.offer.manifest != event.saved.manifest
        if is_new and (disk := self._store.commands[run.key].disk):
            start_ns = max(schedule.refilled_ns, self._step.now.boot_ns)
            schedule.refilled_ns = start_ns + REFILL_NS * min(event.saved.size, disk) // disk
        updated = self.with_offer(run, event.saved)
        if schedule.out_of_step and updated.offer is not None:
            # The region has not committed the changes before this snapshot.
            updated = changed(updated, offer=changed(updated.offer, logs_only=False))
        self._store.put(updated)
        self._outbox.send_offer(updated)

    def on_announced(self, event: SnapshotAnnounced) -> None:
        """Report the snapshot that a run is uploading, unless its program had ended by itself."""
        run = self._store.runs.get(event.key)
        if run is None or run.phase is not Phase.COLLECTING or run.end is None:
            return
        if Evidence.STOPPED in run.end.evidence and event.saved.step > run.saved_step:
            written_ms = run.ran_ms(event.saved.written_ns)
            offer = checkpoint_offer(run.key, event.saved, written_ms, final=True)
            self._outbox.announce(changed(offer, is_announcement=True, is_pinned=event.is_pinned))

    def on_verdict(self, verdict: CheckpointVerdict) -> None:
        """Schedule the next snapshot after the region committed or rejected the last one."""
        run = self._store.runs.get(RunKey(verdict.task, verdict.token))
        if run is None or not self._outbox.on_verdict(run, verdict.step):
            return
        if run.phase is not Phase.RUNNING:
            return
        schedule = self._schedule(run)
        schedule.finish(verdict)
        schedule.out_of_step = schedule.out_of_step + 1 if verdict.reason == OUT_OF_STEP else 0
        if schedule.out_of_step % (MAX_RETRIES + 1):
            schedule.due_ns = self._step.now.boot_ns + RETRY_NS
        else:
            schedule.due_ns = self._next_due_ns(run)
        self._request_if_due(run)

    def with_offer(self, run: NodeRun, saved: SavedCheckpoint) -> NodeRun:
        """Return the run with an offer for a newer checkpoint."""
        assert saved.step > run.saved_step, f"{run.key}: step {saved.step} is not new"
        written_ms = run.ran_ms(saved.written_ns)
        offer = checkpoint_offer(run.key, saved, written_ms, final=not run.is_live)
        if run.offer is not None:
            offer = changed(
                offer,
                write_ms=max(offer.write_ms, run.offer.write_ms),
                upload_ms=max(offer.upload_ms, run.offer.upload_ms),
            )
        return changed(run, offer=offer)

    def _next_due_ns(self, run: NodeRun) -> int:
        due_ns = self._step.now.boot_ns + run.checkpoint_interval_ms * NS_PER_MS
        return max(due_ns, self._schedule(run).allowed_ns)
