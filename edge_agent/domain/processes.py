"""Reconcile the runs in the agent's journal with the processes that the supervisor reports.

The journal holds the desired state: the runs that the region assigned to this node. The supervisor
is the authority on the observed state. The two are compared each time the agent connects to a
supervisor.
"""

from edge_agent.domain import usage
from edge_agent.domain.events import (
    ExtendDeadline,
    MeasureUsage,
    ObservedProcess,
    ProcessEnd,
    RunKey,
    ShortenDeadlines,
    StartProcess,
    StartRejected,
    SupervisorUp,
    UsageMeasured,
)
from edge_agent.domain.lease import Lease
from edge_agent.domain.lifecycle import RunLifecycle
from edge_agent.domain.orphans import OrphanRuns
from edge_agent.domain.run import NodeRun, Phase, transition
from edge_agent.domain.state import NodeRunStore, Step
from edge_agent.domain.timers import TimerKind, TimerQueue
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.billing.metering.intervals import INTERVAL_MS
from intertie.model.partners import federation_of_task
from serverlib.model.evidence import Evidence

_STARTED = (Phase.RUNNING, Phase.STOPPING)


class ProcessReconciler:
    """Starts processes when it is safe, and applies the task driver's events to the runs."""

    def __init__(
        self,
        step: Step,
        store: NodeRunStore,
        lease: Lease,
        timers: TimerQueue,
        lifecycle: RunLifecycle,
        orphans: OrphanRuns,
        *,
        retry_ms: int,
        is_pilot: bool = False,
    ) -> None:
        self._step = step
        self._store = store
        self._lease = lease
        self._timers = timers
        self._lifecycle = lifecycle
        self._orphans = orphans
        self._retry_ns = retry_ms * NS_PER_MS
        self._is_pilot = is_pilot
        self._is_up = False
        self._supervisor = ""
        self._down_ns = 0
        self._unassigned: set[RunKey] = set()
        """Runs that were accepted while no supervisor was connected."""
        self._requested: set[RunKey] = set()
        """Runs that were sent to the current supervisor, or that it has reported."""

    def may_have_process(self, run: NodeRun) -> bool:
        """Return whether the supervisor may have a process for a live run.

        Until a supervisor has connected, this includes STARTING runs. An earlier core may have
        started them before it was discarded after a failed commit.
        """
        unconfirmed = not self._is_up and run.phase is Phase.STARTING
        return unconfirmed or run.key in self._requested or run.phase in _STARTED

    def assign_supervisor(self, key: RunKey) -> str:
        """Return the supervisor incarnation for a new run; empty for the next one to connect."""
        if not self._is_up:
            self._unassigned.add(key)
        return self._supervisor if self._is_up else ""

    # --- reconciliation ---------------------------------------------------------------------------

    def reconcile(self, event: SupervisorUp) -> None:
        """Compare all runs with the process list of a supervisor that has just connected."""
        self._is_up, self._supervisor = True, event.incarnation
        self._requested.clear()
        observed = {process.key: process for process in event.processes}
        for run in list(self._store.runs.values()):
            process = observed.pop(run.key, None)
            if process is not None:
                self.on_process(process)
                self._resume(self._store.runs[run.key])
            else:
                self._reconcile_missing(run)
        for process in observed.values():
            self._orphans.add(process)
        self._unassigned.clear()
        self._down_ns = 0

    def on_supervisor_down(self) -> None:
        """Record when the supervisor disconnected. Its runs are reconciled when one connects."""
        if self._is_up:
            self._is_up, self._down_ns = False, self._step.now.boot_ns

    def _resume(self, run: NodeRun) -> None:
        """Repeat a stop or a collection that may have been dropped."""
        if run.is_live and run.stop is not None:
            self._lifecycle.stop_process(run, run.stop)
        elif run.phase is Phase.COLLECTING:
            self._lifecycle.collect(run)

    def _reconcile_missing(self, run: NodeRun) -> None:
        """Handle a run that the supervisor has no record of."""
        if run.key in self._unassigned:
            run = changed(run, supervisor=self._supervisor)
            self._store.put(run)
        match run.phase:
            case Phase.STAGING | Phase.STARTING if run.supervisor != self._supervisor:
                # An operator may have force-fenced the run while the node was down.
                self._end_lost(run)
            case Phase.STAGING:
                self._lifecycle.stage(run)
            case Phase.STARTING:
                self.try_start(run)
            case Phase.RUNNING | Phase.STOPPING:
                self._end_lost(run)
            case Phase.COLLECTING:
                self._lifecycle.collect(run)

    # --- starting ---------------------------------------------------------------------------------

    def try_start(self, run: NodeRun) -> None:
        """Start a staged run if that is safe now. Each heartbeat acknowledgement retries this."""
        if run.needs_launch:
            return
        now_ns = self._step.now.boot_ns
        if not self._lease.has_recent_ack(now_ns):
            # An operator may have seen no process and force-fenced the run in the meantime.
            return
        ready = run.phase is Phase.STARTING and run.key not in self._requested and self._is_up
        command = self._store.commands[run.key]
        has_lease = self._lease.is_valid(now_ns, command)
        if not ready or (run.is_move and not has_lease):
            return
        deadline_ns = self._lease.deadline_ns(command) if run.is_move else None
        if self._lease.is_ending(command, now_ns):
            return  # It would be asked to stop at once.
        if self._is_pilot and not run.is_move:
            deadline_ns = self._lease.pilot_stop_at_ns
            if deadline_ns <= now_ns:
                return
        assert deadline_ns is None or deadline_ns > now_ns, f"{run.key}: the lease has expired"
        self._requested.add(run.key)
        self._step.emit(StartProcess(run.key, command, run.slot, deadline_ns, self._supervisor))

    def on_lease_extended(self) -> None:
        """Extend the deadline of the own federation's `move` runs, and start those that waited."""
        live = (run for run in self._store.runs.values() if run.is_move and run.is_live)
        leased = [run for run in live if not federation_of_task(run.key.task)]
        if runs := tuple((run.key.task, run.n) for run in leased):
            self._step.emit(ExtendDeadline(self._lease.stop_at_ns, runs))
        for run in leased:
            self.try_start(run)

    def on_long_lease_extended(self) -> None:
        """Extend the deadline of the live runs that have a long, a home or a partner's lease."""
        by_deadline: dict[int, list[tuple[str, int]]] = {}
        for run in self._store.runs.values():
            command = self._store.commands[run.key]
            deadline_ns = self._lease.deadline_ns(command)
            has_own_lease = command.long_lease_ms or command.has_home_lease
            is_extended = has_own_lease and deadline_ns > self._lease.stop_at_ns
            if federation_of_task(run.key.task):
                is_extended = run.is_move and deadline_ns > 0
            if is_extended and run.is_live:
                by_deadline.setdefault(deadline_ns, []).append((run.key.task, run.n))
        for deadline_ns, runs in by_deadline.items():
            self._step.emit(ExtendDeadline(deadline_ns, tuple(runs)))

    def apply_extension(self, run: NodeRun) -> None:
        """Give a run at home the extended deadline, if this session has granted one.

        A start request never has that deadline, because it could be delayed until the extension
        has been given up.
        """
        deadline_ns = self._lease.extended_stop_at_ns
        if deadline_ns and run.is_live and self._store.commands[run.key].has_home_lease:
            self._step.emit(ExtendDeadline(deadline_ns, ((run.key.task, run.n),)))

    def end_extension(self, session: int) -> None:
        """Ask the supervisor to enforce the ordinary leases again. The region repeats its request.

        An orphan may have the extended deadline too, so it must first be adopted or stopped.
        """
        if self._lease.extended_stop_at_ns or not self._is_up or self._orphans.inventory:
            return
        deadlines_ns = {
            (run.key.task, run.n): self._lease.deadline_ns(command)
            for run in self._store.runs.values()
            if run.is_live and (command := self._store.commands[run.key]).has_home_lease
        }
        self._step.emit(ShortenDeadlines(session, deadlines_ns))

    def on_pilot_lease_extended(self) -> None:
        """Extend the deadline of the live runs that are not `move` runs."""
        live = (run for run in self._store.runs.values() if run.is_live and not run.is_move)
        if runs := tuple((run.key.task, run.n) for run in live):
            self._step.emit(ExtendDeadline(self._lease.pilot_stop_at_ns, runs))

    def on_start_rejected(self, event: StartRejected) -> None:
        """Schedule a retry if the rejection is temporary. Otherwise end the run."""
        self._requested.discard(event.key)
        run = self._store.runs.get(event.key)
        if run is None or not run.is_live:
            return
        if run.phase is Phase.STOPPING:
            assert run.stop is not None, f"{run.key}: no stop reason"
            self._lifecycle.end_unstarted(run, run.stop.evidence)
        elif event.retry:
            self._timers.add(self._step.now.boot_ns + self._retry_ns, TimerKind.LAUNCH, run.key)
        else:
            self._lifecycle.end_unstarted(run, event.evidence)

    # --- process updates --------------------------------------------------------------------------

    def on_process(self, process: ObservedProcess) -> None:
        """Apply the reported state of a process to its run."""
        run = self._store.runs.get(process.key)
        if run is None:
            self._orphans.on_process(process)
            return
        if not run.is_live:
            return
        self._requested.add(run.key)
        if run.phase is Phase.STAGING:
            run = transition(run, Phase.STARTING)
        is_lost = process.end is not None and process.end.lost
        if process.started_ns is not None and not run.started_ns and not is_lost:
            run = self._with_start(run, process, process.started_ns)
        elif is_lost and not run.boot_id:
            # Its processes may have survived the supervisor, and only a later boot rules that out.
            run = changed(run, boot_id=process.boot_id)
        if process.end is not None:
            self._end(run, process.end)
        elif process.running:
            self.apply_extension(run)
            self._lifecycle.mark_running(run)
            self._timers.add(usage.next_cut_ns(run), TimerKind.SAMPLE, run.key)
        if process.unkillable and process.end is None:
            self._lifecycle.mark_unkillable(run)

    def on_stop_target_missing(self, key: RunKey) -> None:
        """End a run as lost, because the supervisor had no process to stop."""
        run = self._store.runs.get(key)
        if run is not None and run.is_live:
            self._requested.discard(key)
            self._end_lost(run)
        else:
            self._orphans.on_stop_target_missing(key)

    def _with_start(self, run: NodeRun, process: ObservedProcess, started_ns: int) -> NodeRun:
        now = self._step.now
        # An adopted run keeps the region's start time, so that its intervals stay the same.
        recorded_ms = self._store.commands[run.key].started_ms
        return changed(
            run,
            pid=process.pid,
            boot_id=process.boot_id,
            started_ns=started_ns,
            started_ms=recorded_ms or now.utc_ms - max(0, now.boot_ns - started_ns) // NS_PER_MS,
        )

    def _end_lost(self, run: NodeRun) -> None:
        """End a run that the supervisor has no record of. Its exit status is unknown."""
        end = ProcessEnd(at_ns=self._step.now.boot_ns, evidence={Evidence.LOST: "1"}, lost=True)
        if run.started_ns:
            self._end(run, end)
        else:
            evidence = run.stop.evidence if run.stop is not None else end.evidence
            self._lifecycle.end_unstarted(run, evidence)

    def _end(self, run: NodeRun, end: ProcessEnd) -> None:
        self._requested.discard(run.key)
        command = self._store.commands[run.key]
        has_failed = bool(end.exit_code or end.signal) and not end.evidence
        if has_failed and command.nodes > 1 and self._lease.is_ending(command, end.at_ns):
            # The leases of a gang differ by a heartbeat, and a rank fails when its peer stops.
            end = changed(end, evidence={Evidence.DEADLINE: "1"})
        self._lifecycle.end(run, end, self._run_ms(run, end))

    def _run_ms(self, run: NodeRun, end: ProcessEnd) -> int:
        """Return the run time. For a lost run, count only the time when it was known to be live."""
        if not run.started_ns or run.boot_id != self._step.now.boot_id:
            return run.sampled_ms
        if not end.lost:
            return run.ran_ms(end.at_ns)
        return run.ran_ms(min(self._down_ns, end.at_ns)) if self._down_ns else run.sampled_ms

    # --- usage ------------------------------------------------------------------------------------

    def on_sample_due(self, run: NodeRun) -> None:
        """Request a usage measurement if a metering interval has ended, and set the next timer."""
        if run.phase not in _STARTED or not run.started_ns:
            return
        now_ns, due_ns = self._step.now.boot_ns, usage.next_cut_ns(run)
        if due_ns <= now_ns:
            self._step.emit(MeasureUsage(run.key, run.n))
            due_ns = now_ns + INTERVAL_MS * NS_PER_MS
        self._timers.add(due_ns, TimerKind.SAMPLE, run.key)

    def on_usage(self, event: UsageMeasured) -> None:
        """Create a sample for each metering interval that has ended."""
        run = self._store.runs.get(event.key)
        if run is None or run.phase not in _STARTED:
            return
        updated = self._lifecycle.record_usage(run, run.ran_ms(event.at_ns), event, final=False)
        if updated is not run:
            self._lifecycle.update(updated)
        self._timers.add(usage.next_cut_ns(updated), TimerKind.SAMPLE, run.key)
