"""Schedule snapshots of running tasks: request one, offer it, wait for the verdict, repeat.

The first snapshot is requested when the run starts. Each later one is requested one interval after
the last verdict. The ranks of a gang receive their verdicts together, so they also take their next
snapshots together.

The region keeps superseded snapshots for hours. So a token bucket delays the snapshots of a run
that would otherwise store more than a fixed multiple of its `resources.disk`.
"""

from collections import Counter

from edge_agent.domain.events import (
    RunKey,
    SavedCheckpoint,
    SnapshotBlocked,
    SnapshotTaken,
    TakeSnapshot,
    checkpoint_offer,
)
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.region_clock import RegionClock
from edge_agent.domain.run import NodeRun, Phase, with_condition
from edge_agent.domain.state import NodeRunStore, Step
from edge_agent.domain.timers import TimerKind, TimerQueue
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.agent_session import OUT_OF_STEP, CheckpointVerdict
from intertie.model.run_conditions import ConditionKind

REFILL_NS = 600_000 * NS_PER_MS
"""A run may upload its `resources.disk` once in this time, which is the default interval."""
BURST_NS = 6 * REFILL_NS
RETRY_NS, MAX_RETRIES = 1_000 * NS_PER_MS, 3
"""How soon and how often in a row a gang repeats snapshots that were out of step."""


class CheckpointScheduler:
    """Keeps at most one snapshot per run in progress or waiting for the region's verdict."""

    def __init__(
        self, step: Step, store: NodeRunStore, outbox: AgentOutbox, timers: TimerQueue
    ) -> None:
        self._step = step
        self._store = store
        self._outbox = outbox
        self._timers = timers
        self._region_clock = RegionClock()
        self._in_progress: set[RunKey] = set()
        self._refilled_ns: dict[RunKey, int] = {}
        """When the token bucket of each run is full again (boot_ns)."""
        self._out_of_step = Counter[RunKey]()
        """How many offers of each run in a row were rejected as out of step."""

    def on_running(self, run: NodeRun) -> None:
        """Request the first snapshot if the run uses checkpoints."""
        if run.checkpoint_interval_ms:
            self.request_snapshot(run)

    def on_exit(self, key: RunKey) -> None:
        """Stop tracking a run. Its final snapshot is collected with its outputs."""
        self._in_progress.discard(key)
        self._refilled_ns.pop(key, None)
        self._out_of_step.pop(key, None)

    def request_snapshot(self, run: NodeRun) -> None:
        """Request a snapshot, unless one is in progress or waits for its verdict."""
        if run.phase is not Phase.RUNNING or run.key in self._in_progress:
            return
        if not self._outbox.awaits_verdict(run.key):
            self._in_progress.add(run.key)
            self._step.emit(self.next_request(run))

    def next_request(self, run: NodeRun) -> TakeSnapshot:
        """Return the request for the next snapshot of a run."""
        command, offered = self._store.commands[run.key], run.offer.manifest if run.offer else ""
        return TakeSnapshot(run.key, run.slot, run.saved_step, command, offered)

    def on_blocked(self, event: SnapshotBlocked) -> None:
        """Report why a running run's snapshot cannot be uploaded."""
        self._set_error(event.key, event.reason)

    def _set_error(self, key: RunKey, reason: str) -> None:
        run = self._store.runs.get(key)
        if run is None or run.phase is Phase.ENDED:
            return
        after = with_condition(run, ConditionKind.CHECKPOINT_FAILING, bool(reason), reason)
        if after != run:
            self._store.put(after)
            self._outbox.flush(after, resend=True)

    def on_snapshot(self, event: SnapshotTaken) -> None:
        """Offer a new snapshot to the region, or schedule another attempt."""
        self._in_progress.discard(event.key)
        self._set_error(event.key, event.problem)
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
            self._schedule_next(run)
            return
        if run.phase is Phase.RUNNING and (disk := self._store.commands[run.key].disk):
            start_ns = max(self._refilled_ns.get(run.key, 0), self._step.now.boot_ns)
            self._refilled_ns[run.key] = start_ns + REFILL_NS * min(event.saved.size, disk) // disk
        updated = self.with_offer(run, event.saved)
        if run.key in self._out_of_step and updated.offer is not None:
            # The region has not committed the changes before this snapshot.
            updated = changed(updated, offer=changed(updated.offer, logs_only=False))
        self._store.put(updated)
        self._outbox.send_offer(updated)

    def on_verdict(self, verdict: CheckpointVerdict) -> None:
        """Schedule the next snapshot after the region committed or rejected the last one."""
        run = self._store.runs.get(RunKey(verdict.task, verdict.token))
        if run is None or not self._outbox.on_verdict(run, verdict.step):
            return
        if run.phase is not Phase.RUNNING:
            return
        if verdict.reason == OUT_OF_STEP:
            self._out_of_step[run.key] += 1
        else:
            self._out_of_step.pop(run.key, None)
        if self._out_of_step[run.key] % (MAX_RETRIES + 1):
            self._timers.add(self._step.now.boot_ns + RETRY_NS, TimerKind.CHECKPOINT, run.key)
        else:
            self._schedule_next(run)

    def on_region_time(self, sent_ns: int, region_ms: int) -> None:
        """Record the region's time from its answer to a heartbeat that was sent at `sent_ns`."""
        self._region_clock.on_round_trip(sent_ns, region_ms, self._step.now.boot_ns)

    def with_offer(self, run: NodeRun, saved: SavedCheckpoint) -> NodeRun:
        """Return the run with an offer for a newer checkpoint."""
        assert saved.step > run.saved_step, f"{run.key}: step {saved.step} is not new"
        written_ms = run.ran_ms(saved.written_ns)
        offer = checkpoint_offer(run.key, saved, written_ms, final=not run.is_live)
        from_ns = 0 if saved.logs_only else saved.valid_from_ns
        until_ns = saved.valid_until_ns if run.is_live else 0
        from_ms, until_ms = self._region_clock.period(from_ns, until_ns, self._step.now)
        return changed(run, offer=changed(offer, valid_from_ms=from_ms, valid_until_ms=until_ms))

    def _schedule_next(self, run: NodeRun) -> None:
        assert run.checkpoint_interval_ms > 0, f"{run.key} has no checkpoint interval"
        due_ns = self._step.now.boot_ns + run.checkpoint_interval_ms * NS_PER_MS
        due_ns = max(due_ns, self._refilled_ns.get(run.key, 0) - BURST_NS)
        self._timers.add(due_ns, TimerKind.CHECKPOINT, run.key)
