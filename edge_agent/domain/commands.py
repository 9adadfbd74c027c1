"""Handle the region's commands: start a run, stop a run, and acknowledge its end.

A command is written to the journal before the agent acts on it. Tokens fence the runs of a task
(invariant I4): a start with an older token is rejected, and a start with a newer token stops the
older run. The node also checks the task's residency constraints itself, although the federation
and the region have already done so.
"""

from collections import deque

from edge_agent.domain.events import (
    ConditionChanged,
    DeviceMemoryExceeded,
    DiskReserveUsed,
    IdleChanged,
    ImageResolved,
    InternalErrorRaised,
    RunKey,
    SetProcessTimeout,
    Staged,
    StagingFailed,
)
from edge_agent.domain.lease import Lease
from edge_agent.domain.lifecycle import RunLifecycle
from edge_agent.domain.orphans import OrphanRuns
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.processes import ProcessReconciler
from edge_agent.domain.run import NodeRun, Phase, Stop, new_run, transition, with_condition
from edge_agent.domain.slots import Slots
from edge_agent.domain.state import NodeRunStore, Step
from edge_agent.domain.timers import TimerKind, TimerQueue
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.run_conditions import ConditionKind
from intertie.model.states import Outcome
from intertie.model.telemetry import DiskProblem, NodeTelemetry, reclaim_reason
from intertie.model.workspaces import SetIdleTimeout
from intertie.rules.residency.paths import check_path_bounds
from serverlib.model.agent_session import ScheduleStop, SetTimeLimit, StartRun, StopRun
from serverlib.model.evidence import Evidence

_SUPERSEDED = Stop(outcome=Outcome.SUPERSEDED, reason="a newer run replaced it", notice_ms=0)
_NO_SUCH_RUN = {Evidence.LOST: "the node has no such run"}
_MAX_REPORTED_UNKNOWN = 256
_INTERNAL_NOTICE_MS = 10_000
_IDLE = Stop(outcome=Outcome.CANCELLED, reason="it was idle", notice_ms=10_000, limit=Evidence.IDLE)


class CommandHandler:
    """Admits or rejects runs, and stops and purges them on the region's command."""

    def __init__(
        self,
        step: Step,
        timers: TimerQueue,
        store: NodeRunStore,
        slots: Slots,
        lease: Lease,
        outbox: AgentOutbox,
        lifecycle: RunLifecycle,
        orphans: OrphanRuns,
        processes: ProcessReconciler,
        *,
        site: str,
    ) -> None:
        self._step = step
        self._timers = timers
        self._store = store
        self._slots = slots
        self._lease = lease
        self._outbox = outbox
        self._lifecycle = lifecycle
        self._orphans = orphans
        self._processes = processes
        self._site = site
        self._reported_unknown = deque[RunKey](maxlen=_MAX_REPORTED_UNKNOWN)
        """Runs that were reported as ended before their start command, which may still arrive."""
        self.region_jurisdiction = ""
        """Used for the residency check if the node has no site of its own."""

    def on_start(self, command: StartRun) -> None:
        """Accept a run, then stage or start it. A duplicate command only resends the status."""
        key = RunKey(command.task, command.token)
        existing = self._store.runs.get(key)
        if existing is not None:
            self._outbox.flush(existing, resend=True)
            return
        if key in self._reported_unknown:  # The region has given its resources to other runs.
            self._outbox.send_rejection(key, _NO_SUCH_RUN)
            return
        others = [run for run in self._store.runs.values() if run.key.task == command.task]
        if any(run.key.token > command.token for run in others):
            self._outbox.send_rejection(key, {Evidence.SUPERSEDED: "the node has a newer run"})
            return
        for run in others:
            self._stop(run, _SUPERSEDED)
        if command.is_move and self._lease.on_start_command(command.lease_ms):
            self._processes.on_lease_extended()
        self._accept(key, command)

    def on_start_failed(self, key: RunKey, refusal: str) -> None:
        """Reject a run whose start command cannot be applied, unless it was accepted before."""
        message = "the node could not accept the run because of an internal error"
        evidence = Evidence.INTERNAL
        if refusal:  # Another node may have a newer agent.
            message = f"the node refused the run: {refusal}"
            evidence = Evidence.STAGING
        if key not in self._store.runs and not self._orphans.stop(key, message):
            self._reported_unknown.append(key)
            self._outbox.send_rejection(key, {evidence: message})

    def _accept(self, key: RunKey, command: StartRun) -> None:
        orphan = self._orphans.adopt(key)
        slot = self._slots.allocate() if orphan is None else orphan.slot
        if slot is None:
            self._outbox.send_rejection(key, {Evidence.NO_SLOT: "1"})
            return
        run = new_run(command, slot, self._processes.assign_supervisor(key))
        self._store.add(command, run)
        if orphan is not None:
            self._processes.on_process(orphan)
            return
        site = self._site or self.region_jurisdiction
        decision = check_path_bounds(site, command.within, command.not_within)
        if not decision.allowed:
            message = f"the node's site: {decision.reason}"
            self._lifecycle.end_unstarted(
                run, {Evidence.RESIDENCY: message, Evidence.STAGING: message}
            )
        elif run.phase is Phase.STAGING:
            self._outbox.flush(run)
            self._lifecycle.stage(run)
        else:
            self._outbox.flush(run)
            self._processes.try_start(run)

    def on_image_resolved(self, event: ImageResolved) -> None:
        """Store and report the digest at once, because the other ranks of a gang wait for it."""
        run = self._store.runs.get(event.key)
        if run is not None and run.phase is Phase.STAGING and not run.image_digest:
            run = changed(run, image_digest=event.digest)
            self._store.put(run)
            self._outbox.flush(run, resend=True)

    def on_staged(self, event: Staged) -> None:
        """Start a run whose files and checkpoint are in place."""
        run = self._lifecycle.finish_staging(event.key)
        if run is not None:
            run = transition(run, Phase.STARTING, resumed_step=event.resumed_step)
            run = changed(
                run,
                restore_bytes_per_s=event.restore_bytes_per_s,
                fetch_rates=event.fetch_rates,
                pins=event.pins,
                software=event.software,
            )
            self._lifecycle.update(run)
            self._processes.try_start(run)

    def on_launch(self, key: RunKey) -> None:
        """Start a rank that has waited for the other ranks of its gang."""
        run = self._store.runs.get(key)
        if run is not None and run.awaits_launch:
            run = changed(run, needs_launch=False)
            self._store.put(run)
            self._outbox.flush(run, resend=True)
            self._processes.try_start(run)

    def on_staging_failed(self, event: StagingFailed) -> None:
        """End a run whose files or checkpoint could not be staged."""
        run = self._lifecycle.finish_staging(event.key)
        if run is not None:
            needs = {Evidence.RUNTIME: event.runtime} if event.runtime else {}
            if event.build_ms:
                needs[Evidence.BUILD_MS] = str(event.build_ms)
            self._lifecycle.end_unstarted(run, {event.evidence: event.message, **needs})

    def on_device_memory_exceeded(self, event: DeviceMemoryExceeded) -> None:
        """Kill a run without notice, because it is taking memory from the device's other runs."""
        if (run := self._store.runs.get(event.key)) is not None:
            reason, limit = event.message, Evidence.DEVICE_MEMORY
            self._stop(run, Stop(outcome=Outcome.FAILED, reason=reason, notice_ms=0, limit=limit))

    def on_time_limit(self, message: SetTimeLimit) -> None:
        """Store a new time limit. If the run may have a process, its supervisor must confirm it."""
        run = self._store.runs.get(RunKey(message.task, message.token))
        if run is None or not run.is_live or message.number < run.update_number:
            return
        if message.number > run.update_number:
            self._store.set_timeout(run.key, message.limit_ms)
            self._store.put(changed(run, update_number=message.number))
        if self._processes.may_have_process(run):
            self._step.emit(SetProcessTimeout(run.key, run.n, message.number, message.limit_ms))
        else:
            self._outbox.confirm_time_limit(run.key, message.number)

    def on_idle_timeout(self, message: SetIdleTimeout) -> None:
        """Store a workspace's new idle timeout."""
        run = self._store.runs.get(RunKey(message.task, message.token))
        if run is not None and run.idle_timeout_ms != message.timeout_ms:
            self._store.put(changed(run, idle_timeout_ms=message.timeout_ms))

    def on_idle_changed(self, event: IdleChanged) -> None:
        """Report or stop an idle workspace."""
        run = self._store.runs.get(event.key)
        if run is None or run.phase is not Phase.RUNNING:
            return
        if event.is_overdue:
            self._stop(run, _IDLE)
        elif (after := with_condition(run, ConditionKind.IDLE, event.is_idle)) != run:
            self._store.put(after)
            self._outbox.flush(after, resend=True)

    def on_condition_changed(self, event: ConditionChanged) -> None:
        """Set or clear a condition that a monitor has observed."""
        run = self._store.runs.get(event.key)
        if run is None or run.phase is not Phase.RUNNING:
            return
        after = with_condition(run, event.kind, bool(event.detail), event.detail)
        if event.kind is ConditionKind.RESTORE_UNUSED:
            # Its files mix two attempts at the same work, so more time on it would be wasted.
            stop = Stop(
                outcome=Outcome.FAILED, reason=event.detail, notice_ms=0, limit=Evidence.OUTPUT
            )
            self._stop(after, stop)
        elif after != run:
            self._store.put(after)
            self._outbox.flush(after, resend=True)

    def on_internal_error(self, event: InternalErrorRaised) -> None:
        """Fail a run. One that is already stopping keeps its reason and its time to save."""
        run = self._store.runs.get(event.key)
        if run is not None and run.stop is None:
            stop = Stop(
                outcome=Outcome.FAILED,
                reason=event.message,
                notice_ms=_INTERNAL_NOTICE_MS,
                limit=Evidence.INTERNAL,
            )
            self._stop(run, stop)

    def preempt_all(self, notice_ms: int) -> None:
        """Stop the runs that are not stopping yet, because the node is shutting down."""
        reason = "its node is shutting down"
        stop = Stop(outcome=Outcome.PREEMPTED, reason=reason, notice_ms=notice_ms, by_node=True)
        for run in list(self._store.runs.values()):
            if run.stop is None:
                self._stop(run, stop)

    def yield_to_owner(self, telemetry: NodeTelemetry) -> None:
        """Stop the guests that the region would reclaim if it were reachable."""
        for run in list(self._store.runs.values()):
            command = self._store.commands[run.key]
            reason = reclaim_reason(telemetry, command.devices)
            if reason and command.is_guest and run.stop is None:
                stop = Stop(
                    outcome=Outcome.PREEMPTED,
                    reason=reason,
                    notice_ms=command.reclaim_notice_ms,
                    by_node=True,
                )
                self._stop(run, stop)

    def on_disk_reserve_used(self, event: DiskReserveUsed) -> None:
        """Fail a guest as a full disk would, but with time to save."""
        run = self._store.runs.get(event.key)
        if run is None or run.stop is not None:
            return
        stop = Stop(
            outcome=Outcome.FAILED,
            reason=DiskProblem.NO_SPACE.value,
            notice_ms=self._store.commands[run.key].reclaim_notice_ms,
            limit=Evidence.NODE_DISK,
        )
        if event.is_blamed:
            stop = changed(stop, reason="tasks have filled the disk", limit=Evidence.STAGING_SPACE)
        self._stop(run, stop)

    def on_schedule_stop(self, command: ScheduleStop) -> None:
        """Set, replace or withdraw the time at which the node preempts a run by itself."""
        run = self._store.runs.get(RunKey(command.task, command.token))
        if run is None or not run.is_live:
            return
        if command.is_withdrawn:
            run = changed(run, term_at_ns=0, kill_at_ns=0)
        else:
            term_at_ns = self._step.now.boot_ns + max(0, command.delay_ms) * NS_PER_MS
            kill_at_ns = term_at_ns + max(0, command.notice_ms) * NS_PER_MS
            run = changed(run, term_at_ns=term_at_ns, kill_at_ns=kill_at_ns)
            self._timers.add(term_at_ns, TimerKind.STOP, run.key)
        self._store.put(run)
        self._lifecycle.schedule_stop(run)

    def on_stop_due(self, run: NodeRun) -> None:
        """Carry out a scheduled stop. If the agent is late, the notice is shorter."""
        now_ns = self._step.now.boot_ns
        if run.term_at_ns and run.term_at_ns <= now_ns:
            stop = Stop(
                outcome=Outcome.PREEMPTED,
                reason="its notice period is ending",
                notice_ms=max(0, run.kill_at_ns - now_ns) // NS_PER_MS,
                by_node=True,
            )
            self._stop(run, stop)

    def on_stop(self, command: StopRun) -> None:
        """Stop a run. A run that is being collected is reported when the collection finishes."""
        key = RunKey(command.task, command.token)
        stop = Stop(outcome=command.outcome, reason=command.reason, notice_ms=command.notice_ms)
        run = self._store.runs.get(key)
        if run is None:
            if not self._orphans.stop(key, command.reason):
                self._reported_unknown.append(key)
                self._outbox.send_rejection(key, _NO_SUCH_RUN)
        elif run.is_live:
            self._stop(run, stop)
        elif run.phase is Phase.ENDED:
            self._outbox.flush(run, resend=True)
        else:
            self._lifecycle.limit_uploads(run)

    def _stop(self, run: NodeRun, stop: Stop) -> None:
        """Stop a live run in any phase. The first stop determines the recorded reason."""
        if not run.is_live:
            return
        if run.phase is Phase.STAGING or not self._processes.may_have_process(run):
            is_timed_out = stop.outcome is Outcome.TIMED_OUT
            self._lifecycle.end_unstarted(run, stop.evidence, is_timed_out=is_timed_out)
            return
        if run.phase is not Phase.STOPPING:
            run = transition(run, Phase.STOPPING, stop=stop)
            self._lifecycle.update(run)
        self._lifecycle.stop_process(run, stop)

    def on_ack(self, key: RunKey) -> None:
        """Purge a run after the region has stored its end and all of its samples.

        A region can end a run that still uploads, if the node's owner needs the disk.
        """
        run = self._store.runs.get(key)
        if run is None:
            self._orphans.purge(key)
        elif run.phase in (Phase.COLLECTING, Phase.ENDED):
            self._lifecycle.purge(run)
            self._slots.release(run.slot)
