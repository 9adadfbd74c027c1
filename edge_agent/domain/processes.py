"""What the supervisor does and tells: starts, ends, measurements, and its own death.

The supervisor's word is the truth about processes; the rows here are the truth about what the
region was promised. Whenever a supervisor answers again, the two are compared.
"""

from typing import TYPE_CHECKING

from edge_agent.domain import usage
from edge_agent.domain.commands import evidence_of
from edge_agent.domain.events import (
    Collect,
    Collected,
    MeasureUsage,
    Process,
    ProcessEnd,
    PurgeRun,
    RunKey,
    StartProcess,
    StartRejected,
    StopProcess,
    SupervisorDown,
    SupervisorUp,
    UsageMeasured,
)
from edge_agent.domain.run import MS, End, NodeRun, Phase, Stop, after_boot, transition
from edge_agent.domain.snapshot import Exit
from edge_agent.domain.timers import TimerKind
from intertie.metering.intervals import INTERVAL_MS
from intertie.model.agent_session import AgentRun
from intertie.model.states import Outcome, RunState
from intertie.values import changed

if TYPE_CHECKING:
    from edge_agent.domain.core import AgentCore

_STARTED = (Phase.RUNNING, Phase.STOPPING)


class ProcessReconciler:
    """See the module's text."""

    def __init__(self, core: "AgentCore") -> None:
        self._core = core
        self._is_up = False
        self._supervisor = ""
        self._for_next: set[RunKey] = set()
        self._down_ns = 0
        self._launched: set[RunKey] = set()
        self._collecting: set[RunKey] = set()
        self.found: dict[RunKey, Process] = {}
        """Runs of the supervisor that our journal lacks: it was lost. The next hello names them,
        and the region sends the order again, or stops them.
        """
        self._halted: set[RunKey] = set()
        """Those of them that the region stops; it is told of their end."""

    def may_exist(self, run: NodeRun) -> bool:
        """Whether the supervisor may have a process of a live run.

        Until a supervisor has answered this core, one that was to start may have been launched by
        the core before it, which a failed commit discarded.
        """
        unasked = not self._is_up and run.phase is Phase.STARTING
        return unasked or run.key in self._launched or run.phase in _STARTED

    # --- the supervisor
    # ------------------------------------------------------------------------------

    def supervisor_for(self, key: RunKey) -> str:
        """The life of the supervisor that is to start a new run; empty = the next one that answers."""
        if not self._is_up:
            self._for_next.add(key)
        return self._supervisor if self._is_up else ""

    def supervisor_up(self, event: SupervisorUp) -> None:
        """Compare what the supervisor has with what should be."""
        core = self._core
        self._is_up, self._supervisor = True, event.incarnation
        self._launched.clear()
        present = {process.key: process for process in event.processes}
        for run in list(core.runs.values()):
            process = present.pop(run.key, None)
            if process is not None:
                self.seen(process)
                self._stop_again(run.key)
            else:
                self._absent(run)
        for process in present.values():
            self._unknown(process)
        self._for_next.clear()
        self._down_ns = 0

    def supervisor_down(self, _: SupervisorDown) -> None:
        """Its tasks die with it; their end is told when a supervisor answers again."""
        if self._is_up:
            self._is_up, self._down_ns = False, self._core.now.boot_ns

    def _absent(self, run: NodeRun) -> None:
        """The supervisor has nothing of this run."""
        if run.key in self._for_next:
            run = changed(run, supervisor=self._supervisor)
            self._core.put(run)
        match run.phase:
            case Phase.STAGING | Phase.STARTING if run.supervisor != self._supervisor:
                self._gone(run)  # while the node was dead, somebody may have vouched for its death
            case Phase.STAGING:
                self._core.order_book.stage(run)
            case Phase.STARTING:
                self.launch(run)
            case Phase.RUNNING | Phase.STOPPING:
                self._gone(run)
            case Phase.COLLECTING:
                self._collect(run)

    def _gone(self, run: NodeRun) -> None:
        """The supervisor's record of a started run is gone: all that is known is that it is over."""
        end = ProcessEnd(at_ns=self._core.now.boot_ns, evidence={"lost": "1"}, lost=True)
        if run.started_ns:
            self._died(run, end)
        else:
            evidence = evidence_of(run.stop) if run.stop is not None else end.evidence
            self._core.order_book.end_unstarted(run, evidence)

    def _stop_again(self, key: RunKey) -> None:
        run = self._core.runs[key]
        if run.is_live and run.stop is not None:
            self._core.order_book.halt(run, run.stop)
        elif run.phase is Phase.COLLECTING:
            self._collect(run)

    # --- runs that the journal lacks -------------------------------------------------------------

    def _unknown(self, process: Process) -> None:
        """A run that nobody here answers for. Whoever is attached already cannot be asked."""
        if process.key in self.found:
            self.found[process.key] = changed(process, slot=self.found[process.key].slot)
            return
        slot = self._core.slots.claim(process.slot) if not self._core.telling.link else None
        if slot is not None:
            self.found[process.key] = changed(process, slot=slot)
        elif process.end is not None:
            self._core.emit(PurgeRun(process.key, process.n))
        else:
            reason = "this agent has no order for it"
            self._core.emit(StopProcess(key=process.key, n=process.n, reason=reason, notice_ms=0))

    @property
    def lacking_orders(self) -> tuple[AgentRun, ...]:
        """What a hello names beside the runs of the journal."""
        return tuple(
            AgentRun(
                task=key.task,
                token=key.token,
                state=RunState.RUNNING if process.end is None else RunState.ENDED,
                needs_start_command=True,
            )
            for key, process in self.found.items()
        )

    def halt_found(self, key: RunKey, reason: str) -> bool:
        """The region stops a run that we have no order for; False if there is nothing to stop."""
        process = self.found.get(key)
        if process is None or process.end is not None:
            self.forget_found(key)
            return False
        self._halted.add(key)
        self._core.emit(StopProcess(key=key, n=process.n, reason=reason[:200] or "1", notice_ms=0))
        return True

    def forget_found(self, key: RunKey) -> None:
        """Nobody needs it any longer."""
        process = self.found.pop(key, None)
        if process is not None:
            assert process.slot is not None, f"{key} has no slot"
            self._halted.discard(key)
            self._core.slots.release(process.slot)
            self._core.emit(PurgeRun(key, process.n))

    # --- starting --------------------------------------------------------------------------------

    def launch(self, run: NodeRun) -> None:
        """Start a staged run; a `move` run only under a lease. Each answered heartbeat tries again."""
        core = self._core
        if not core.lease.has_recent_ack(core.now.boot_ns):
            return  # somebody may have seen no process, and vouched for its death (safety.md)
        ready = run.phase is Phase.STARTING and run.key not in self._launched and self._is_up
        if not ready or (run.is_move and not core.lease.is_valid(core.now.boot_ns)):
            return
        deadline = core.lease.stop_at_ns if run.is_move else None
        assert deadline is None or deadline > core.now.boot_ns, f"{run.key}: no lease"
        self._launched.add(run.key)
        core.emit(StartProcess(run.key, core.orders[run.key], run.slot, deadline, self._supervisor))

    def launch_refused(self, event: StartRejected) -> None:
        """The supervisor did not take it."""
        core = self._core
        self._launched.discard(event.key)
        run = core.runs.get(event.key)
        if run is None or not run.is_live:
            return
        if run.phase is Phase.STOPPING:
            assert run.stop is not None, f"{run.key} stops without an order"
            core.order_book.end_unstarted(run, evidence_of(run.stop))
        elif event.retry:
            core.agenda.add(core.now.boot_ns + core.node.retry_ms * MS, TimerKind.LAUNCH, run.key)
        else:
            core.order_book.end_unstarted(run, event.evidence)

    def halt_missed(self, key: RunKey) -> None:
        """There was nothing to stop."""
        run = self._core.runs.get(key)
        if run is not None and run.is_live:
            self._launched.discard(key)
            self._gone(run)
        elif key in self._halted:
            self.forget_found(key)
            self._core.order_book.refuse(key, {"lost": "1"})

    # --- what is seen ----------------------------------------------------------------------------

    def seen(self, process: Process) -> None:
        """The present state of a run's process."""
        run = self._core.runs.get(process.key)
        if run is None:
            self._unknown_seen(process)
            return
        if not run.is_live:
            return
        self._launched.add(run.key)
        if run.phase is Phase.STAGING:
            run = transition(run, Phase.STARTING)
        unseen_end = process.end is not None and process.end.lost
        if process.started_ns is not None and not run.started_ns and not unseen_end:
            run = self._with_start(run, process)
        if process.end is not None:
            self._died(run, process.end)
        elif process.running:
            self._running(run)
        if process.unkillable and process.end is None:
            self._core.telling.unkillable(run)

    def _unknown_seen(self, process: Process) -> None:
        key = process.key
        if key in self.found:
            self.found[key] = changed(process, slot=self.found[key].slot)
            if process.end is not None and key in self._halted:
                self.forget_found(key)
                self._core.order_book.refuse(key, process.end.evidence)
        elif process.end is not None:
            self._core.emit(PurgeRun(process.key, process.n))

    def _with_start(self, run: NodeRun, process: Process) -> NodeRun:
        now = self._core.now
        started_ns = process.started_ns
        assert started_ns is not None, f"{run.key} has no start"
        assert process.key == run.key, f"{process.key} is not {run.key}"
        told_ms = self._core.orders[run.key].started_ms  # samples go on where they were cut before
        return changed(
            run,
            pid=process.pid,
            boot_id=process.boot_id,
            started_ns=started_ns,
            started_ms=told_ms or now.utc_ms - max(0, now.boot_ns - started_ns) // MS,
        )

    def _running(self, run: NodeRun) -> None:
        core = self._core
        if run.phase is Phase.STARTING:
            run = transition(run, Phase.RUNNING)
        core.put(run)
        core.telling.flush(run)
        core.agenda.add(usage.next_cut_ns(run), TimerKind.SAMPLE, run.key)
        if run.phase is Phase.RUNNING:
            core.saving.begin(run)

    # --- time ------------------------------------------------------------------------------------

    def due(self, due: TimerKind, run: NodeRun) -> None:
        """Something of a run is due."""
        core = self._core
        if due is TimerKind.LAUNCH:
            self.launch(run)
        elif due is TimerKind.CHECKPOINT:
            core.saving.due(run)
        elif run.phase in _STARTED and run.started_ns:
            cut_ns = usage.next_cut_ns(run)
            if cut_ns <= core.now.boot_ns:
                core.emit(MeasureUsage(run.key, run.n))
                cut_ns = core.now.boot_ns + INTERVAL_MS * MS
            core.agenda.add(cut_ns, TimerKind.SAMPLE, run.key)

    def measured(self, event: UsageMeasured) -> None:
        """Cut the intervals that are over."""
        run = self._core.runs.get(event.key)
        if run is None or run.phase not in _STARTED:
            return
        after = self._core.cut(
            run, run.ran_ms(event.at_ns), event.cpu_ms, event.memory_peak, final=False
        )
        if after is not run:
            self._core.put(after)
            self._core.telling.flush(after)
        self._core.agenda.add(usage.next_cut_ns(after), TimerKind.SAMPLE, run.key)

    # --- ends ------------------------------------------------------------------------------------

    def _died(self, run: NodeRun, end: ProcessEnd) -> None:
        """Every process is dead, and that is verified: close the books, then collect."""
        core = self._core
        self._launched.discard(run.key)
        core.saving.over(run.key)
        if not run.started_ns:
            evidence = self._evidence(run.stop, end)
            core.order_book.end_unstarted(run, evidence, end.message)
            return
        assert run.end is None, f"{run.key} ends twice"
        run_ms = max(run.sampled_ms, self._run_ms(run, end))
        cpu_ms = max(run.sampled_cpu_ms, end.cpu_ms)
        run = core.cut(run, run_ms, cpu_ms, end.memory_peak, final=True)
        assert run.sampled_ms == run_ms, f"{run.key}: samples of {run.sampled_ms} ms of {run_ms}"
        over = End(
            at_ms=run.started_ms + run_ms,
            run_ms=run_ms,
            exit_code=end.exit_code,
            signal=end.signal,
            evidence=self._evidence(run.stop, end),
            message=end.message,
        )
        collects = self._leaves_something(run, over, end)
        after = transition(run, Phase.COLLECTING if collects else Phase.ENDED, end=over)
        after = after_boot(after, core.now.boot_id)
        core.put(after)
        if collects:
            self._collect(after)
        core.telling.flush(after)

    def _run_ms(self, run: NodeRun, end: ProcessEnd) -> int:
        """Run time. An end that nobody saw counts up to the last evidence of life."""
        if run.boot_id != self._core.now.boot_id:
            return run.sampled_ms
        if not end.lost:
            return run.ran_ms(end.at_ns)
        return run.ran_ms(min(self._down_ns, end.at_ns)) if self._down_ns else run.sampled_ms

    def _evidence(self, stop: Stop | None, end: ProcessEnd) -> dict[str, str]:
        replaced = stop is not None and stop.outcome is Outcome.SUPERSEDED
        return {**end.evidence, **({"superseded": "1"} if replaced else {})}

    def _leaves_something(self, run: NodeRun, over: End, end: ProcessEnd) -> bool:
        if "superseded" in over.evidence:
            return False
        order = self._core.orders[run.key]
        # Even with an empty directory: a gang needs every rank, and a failed restore is reported.
        saves = order.nodes > 1 or order.checkpoint is not None
        return bool(order.outputs or end.has_outputs or end.log_bytes or saves or end.lost)

    def _collect(self, run: NodeRun) -> None:
        assert run.end is not None, f"{run.key} is collected before its end"
        assert run.phase is Phase.COLLECTING, f"{run.key} is {run.phase}"
        if run.key in self._collecting:
            return
        self._collecting.add(run.key)
        core, end = self._core, run.end
        forced = not end.evidence.keys().isdisjoint({"oom", "disk", "lost", "unkillable"})
        how = Exit(at_ms=end.at_ms, code=end.exit_code, signal=end.signal, forced=forced)
        core.emit(Collect(run.key, core.orders[run.key], run.slot, core.saving.request(run), how))

    def collected(self, event: Collected) -> None:
        """Outputs and logs are safe: now the end may be told."""
        core = self._core
        self._collecting.discard(event.key)
        run = core.runs.get(event.key)
        if run is None or run.phase is not Phase.COLLECTING:
            return
        assert run.end is not None, f"{run.key} is collected before its end"
        if event.saved is not None and event.saved.step > run.saved_step:
            run = core.saving.with_offer(run, event.saved)
        assert run.end is not None, f"{run.key} is collected before its end"
        missing = {"output": event.output_error} if event.output_error and run.end.succeeded else {}
        if event.warning:
            missing["output_warning"] = event.warning
        words = {"tail": event.tail} if event.tail and not run.end.succeeded else {}
        end = changed(
            run.end,
            outputs=event.outputs,
            logs=event.logs,
            evidence={**run.end.evidence, **missing, **words},
        )
        ended = transition(run, Phase.ENDED, end=end)
        core.put(ended)
        core.telling.flush(ended)
