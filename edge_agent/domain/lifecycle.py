"""Move a run through its phases: store each change, report it, and request the work it needs.

`commands` and `processes` decide when a transition happens. This module carries it out.
"""

from collections.abc import Mapping

from edge_agent.domain import usage
from edge_agent.domain.checkpointing import CheckpointScheduler
from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    LimitUploads,
    ProcessEnd,
    ProgressChanged,
    PurgeRun,
    RunKey,
    ScheduleProcessStop,
    Stage,
    StopProcess,
    UsageMeasured,
)
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.run import (
    End,
    NodeRun,
    Phase,
    Stop,
    after_boot,
    needs_pip,
    transition,
    with_condition,
    with_end,
)
from edge_agent.domain.snapshot import RunEnding
from edge_agent.domain.state import NodeRunStore, Step
from intertie.base.values import changed
from intertie.model.images import pinned_image
from intertie.model.states import Outcome
from serverlib.model.evidence import Evidence

_EVICTIONS = frozenset({Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED})


class RunLifecycle:
    """Applies phase transitions, and tracks which runs are being staged or collected."""

    def __init__(
        self,
        step: Step,
        store: NodeRunStore,
        outbox: AgentOutbox,
        checkpoints: CheckpointScheduler,
        meter: usage.DeviceMeter,
    ) -> None:
        self._meter = meter
        self._step = step
        self._store = store
        self._outbox = outbox
        self._checkpoints = checkpoints
        self._staging: set[RunKey] = set()
        self._collecting: set[RunKey] = set()

    def update(self, run: NodeRun) -> None:
        """Store the new state of a run and report it to the region."""
        self._store.put(run)
        self._outbox.flush(run)

    def stage(self, run: NodeRun) -> None:
        """Request the download of the run's files and checkpoint, unless it is in progress."""
        assert run.phase is Phase.STAGING, f"{run.key} is {run.phase}"
        if run.key not in self._staging:
            self._staging.add(run.key)
            command = self._store.commands[run.key]
            if run.image_digest:  # The tag may have moved while the agent restarted.
                image = pinned_image(command.execution.image, run.image_digest)
                command = changed(command, execution=changed(command.execution, image=image))
            self._step.emit(Stage(run.key, command, run.slot))

    def finish_staging(self, key: RunKey) -> NodeRun | None:
        """Record that staging is over. Return the run if it is still waiting for the result."""
        self._staging.discard(key)
        run = self._store.runs.get(key)
        return run if run is not None and run.phase is Phase.STAGING else None

    def mark_running(self, run: NodeRun) -> None:
        """Record that the program is running, and start taking checkpoints."""
        if run.phase is Phase.STARTING:
            run = transition(run, Phase.RUNNING)
        self.update(run)
        if run.phase is Phase.RUNNING:
            self._checkpoints.on_running(run)
        if run.term_at_ns is not None:  # The process is new, or the supervisor has reconnected.
            self.schedule_stop(run)

    def on_progress_changed(self, event: ProgressChanged) -> None:
        """Report that a running run has stalled, or that it makes progress again."""
        run = self._store.runs.get(event.key)
        if run is not None and run.phase is Phase.RUNNING and (run.stall or event.stall):
            run = changed(run, stall=event.stall, is_overdue=event.is_overdue)
            self._store.put(run)
            self._outbox.flush(run, resend=True)

    def mark_unkillable(self, run: NodeRun) -> None:
        """Report that the run's processes survived SIGKILL."""
        self._outbox.send_unkillable(run)

    def stop_process(self, run: NodeRun, stop: Stop) -> None:
        """Ask the task driver to stop a run. A shorter notice speeds up a stop in progress."""
        moves = stop.outcome in (Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED)
        self._step.emit(
            StopProcess(
                key=run.key, n=run.n, reason=stop.reason, notice_ms=stop.notice_ms, may_wait=moves
            )
        )

    def schedule_stop(self, run: NodeRun) -> None:
        """Give the task driver the run's scheduled stop, or its withdrawal."""
        self._step.emit(ScheduleProcessStop(run.key, run.n, run.term_at_ns or 0, run.kill_at_ns))

    def limit_uploads(self, run: NodeRun) -> None:
        """Make a run that is being collected give up its resources in time."""
        self._step.emit(LimitUploads(run.key))

    def record_usage(
        self, run: NodeRun, run_ms: int, measured: UsageMeasured | ProcessEnd, *, final: bool
    ) -> NodeRun:
        """Store new usage samples (see `usage.cut`). The caller must store the returned run."""
        updated, samples = usage.cut(
            run, run_ms, measured.cpu_ms, measured.memory_peak, final=final
        )
        command = self._store.commands[run.key]
        counters = {"disk_bytes": measured.disk_bytes, "egress_total_bytes": measured.egress_bytes}
        if isinstance(measured, UsageMeasured):
            counters["memory"] = measured.memory
        self._outbox.add_samples(
            tuple(self._meter(command, changed(each, **counters)) for each in samples)
        )
        return updated

    def end_unstarted(
        self,
        run: NodeRun,
        evidence: Mapping[Evidence, str],
        message: str = "",
        *,
        is_timed_out: bool = False,
    ) -> None:
        """End a run that never had a process, with zero run time and an empty final sample."""
        now_ms = self._step.now.utc_ms
        assert not run.sampled_ms, f"{run.key} has samples"
        assert run.end is None, f"{run.key} has already ended"
        if run.key in self._staging:
            self._staging.remove(run.key)
            self._step.emit(CancelStaging(run.key, is_timed_out))
        run = transition(run, Phase.ENDED, started_ms=now_ms)
        run = self.record_usage(run, 0, ProcessEnd(at_ns=0), final=True)
        end = End(at_ms=now_ms, run_ms=0, evidence=evidence, message=message)
        self.update(with_end(changed(run, started_ms=0), end))

    def end(self, run: NodeRun, process_end: ProcessEnd, run_ms: int) -> None:
        """End a run whose processes are verified dead: record its final usage, then collect."""
        self._checkpoints.on_exit(run.key)
        evidence = dict(process_end.evidence)
        if run.stop is not None and run.stop.outcome is Outcome.SUPERSEDED:
            evidence[Evidence.SUPERSEDED] = "1"
        if run.stop is not None and run.stop.limit:
            evidence[run.stop.limit] = run.stop.reason
        # Without `stopped`, the process had ended by itself, and its own result counts.
        if run.stop is not None and run.stop.by_node and Evidence.STOPPED in evidence:
            evidence[Evidence.PREEMPTED] = run.stop.reason
        if not run.started_ns:
            self.end_unstarted(run, evidence, process_end.message)
            return
        assert run.end is None, f"{run.key} has already ended"
        run_ms = max(run.sampled_ms, run_ms)
        run = self.record_usage(run, run_ms, process_end, final=True)
        assert run.sampled_ms == run_ms, f"{run.key}: sampled {run.sampled_ms} of {run_ms} ms"
        end = End(
            at_ms=run.started_ms + run_ms,
            run_ms=run_ms,
            exit_code=process_end.exit_code,
            signal=process_end.signal,
            evidence=evidence,
            message=process_end.message,
            log_bytes=process_end.log_bytes,
        )
        collects = Evidence.SUPERSEDED not in evidence and self._may_have_files(run, process_end)
        run = with_end(transition(run, Phase.COLLECTING if collects else Phase.ENDED), end)
        run = after_boot(run, self._step.now.boot_id)
        self._store.put(run)
        if collects:
            self.collect(run)
        self._outbox.flush(run)

    def _may_have_files(self, run: NodeRun, end: ProcessEnd) -> bool:
        command = self._store.commands[run.key]
        if command.links:  # Collecting also delivers the last bytes of its connections.
            return True
        if needs_pip(command):  # Collecting lists the packages that it has installed.
            return True
        # These are collected even if the directory is empty: a gang needs a snapshot from every
        # rank, and a failed restore must be reported.
        needs_snapshot = command.nodes > 1 or command.checkpoint is not None
        needs_snapshot |= command.workspace is not None
        # Collecting includes the diagnosis. A device or the disk can explain a run without output.
        is_explained = Evidence.STOPPED in end.evidence if command.devices else bool(end.evidence)
        if (end.exit_code or end.signal) and not is_explained:
            return True
        return bool(
            command.outputs or end.has_outputs or end.log_bytes or needs_snapshot or end.lost
        )

    def collect(self, run: NodeRun) -> None:
        """Request the upload of outputs, logs and the final snapshot, unless it is in progress."""
        end = run.end
        assert end is not None, f"{run.key} has not ended"
        assert run.phase is Phase.COLLECTING, f"{run.key} is {run.phase}"
        if run.key in self._collecting:
            return
        self._collecting.add(run.key)
        forced = not end.succeeded and not end.evidence.keys().isdisjoint(
            {Evidence.OOM, Evidence.DISK, Evidence.LOST, Evidence.UNKILLABLE}
        )
        exit_ = RunEnding(at_ms=end.at_ms, code=end.exit_code, signal=end.signal, forced=forced)
        exit_ = changed(exit_, has_leftovers=Evidence.LEFTOVERS in end.evidence)
        command, snapshot = self._store.commands[run.key], self._checkpoints.next_request(run)
        request = Collect(run.key, command, run.slot, snapshot, exit_, _has_results(run))
        request = changed(request, is_moving=bool(run.term_at_ns), log_bytes=end.log_bytes)
        is_evicted = run.stop is not None and run.stop.outcome in _EVICTIONS
        self._step.emit(
            changed(
                request, started_ms=run.started_ms, evidence=end.evidence, is_evicted=is_evicted
            )
        )

    def on_collected(self, event: Collected) -> None:
        """Report the end of a run, now that its outputs and logs are stored in the region."""
        self._collecting.discard(event.key)
        run = self._store.runs.get(event.key)
        if run is None or run.phase is not Phase.COLLECTING:
            return
        end = run.end
        assert end is not None, f"{run.key} has not ended"
        if event.saved is not None and event.saved.step > run.saved_step:
            run = self._checkpoints.with_offer(run, event.saved)
        run = changed(run, software=event.software or run.software)
        for condition in event.conditions:
            run = with_condition(run, condition.kind, True, condition.detail)
        evidence = dict(end.evidence)
        if event.output_error and _has_results(run):
            evidence[Evidence.OUTPUT] = event.output_error
        if event.internal_error:
            evidence.setdefault(Evidence.INTERNAL, event.internal_error)
        if event.disk_problem is not None:
            evidence[Evidence.NODE_DISK] = event.disk_problem.value
        if event.site_outage and not (event.diagnosis and event.diagnosis.device):
            evidence[Evidence.SITE_NETWORK] = event.site_outage
        if event.host_fault:
            evidence[Evidence.SELF_TEST] = event.host_fault
        if event.warning:
            evidence[Evidence.OUTPUT_WARNING] = event.warning
        if event.tail and not end.succeeded:
            evidence[Evidence.TAIL] = event.tail
        end = changed(end, outputs=event.outputs, evidence=evidence)
        end = changed(end, unmatched_outputs=event.unmatched_outputs, diagnosis=event.diagnosis)
        self.update(with_end(transition(run, Phase.ENDED), end))

    def purge(self, run: NodeRun) -> None:
        """Delete an ended run from the journal, the supervisor and the disk."""
        if run.phase is Phase.COLLECTING:  # The region has given its files up.
            self._collecting.discard(run.key)
            run = transition(run, Phase.ENDED)
            self._store.put(run)
        self._store.erase(run)
        self._outbox.purge(run.key)
        self._step.emit(PurgeRun(run.key, run.n))


def _has_results(run: NodeRun) -> bool:
    """Return whether a run has succeeded, or was stopped because its rank 0 has."""
    ends_with_rank0 = run.stop is not None and run.stop.outcome is Outcome.SUCCEEDED
    return ends_with_rank0 or (run.end is not None and run.end.succeeded)
