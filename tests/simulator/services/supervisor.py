"""Simulated supervisor: the production `RunTable` on simulated processes, disk and clock.

Replaces the supervisor's event loop and the agent's connection to it, and contains no decision
logic. Fencing, deadlines and kills are decided by `edge_agent.supervisor.domain`, and the results
are converted to agent events by `edge_agent.drivers.translate`.
"""

from collections import deque

from edge_agent.domain.events import (
    DeadlinesShortened,
    ExtendDeadline,
    MeasureUsage,
    ObservedProcess,
    ProcessTimeoutSet,
    ProcessUpdated,
    PurgeRun,
    RunKey,
    ScheduleProcessStop,
    SetProcessTimeout,
    ShortenDeadlines,
    StartProcess,
    StopProcess,
    StopTargetMissing,
    SupervisorDown,
    SupervisorUp,
    UsageMeasured,
)
from edge_agent.drivers import translate
from edge_agent.supervisor import protocol
from edge_agent.supervisor.domain.events import (
    AdmittedSpec,
    Drop,
    Effect,
    Event,
    Executed,
    Exited,
    Extend,
    FinalStats,
    Notify,
    PlacementKey,
    Poll,
    Polled,
    Purge,
    Reject,
    Save,
    SendReply,
    Shorten,
    Spawn,
    Spawned,
    StartRequested,
    StopRequested,
    StopScheduled,
    Sweep,
    Swept,
    Terminate,
    TimeoutChanged,
    TimerDue,
)
from edge_agent.supervisor.domain.outcome import mark_lost
from edge_agent.supervisor.domain.record import SupervisedRun
from edge_agent.supervisor.domain.table import RunTable
from edge_agent.supervisor.report import STARTING, RunView, Usage
from edge_agent.supervisor.spec import Limits, read_stop
from intertie.base.values import changed
from serverlib.model.agent_session import StartRun
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS
from tests.simulator.services.processes import Kernel, TaskProcess

SPAWN_MS = 20.0
MESSAGE_MS = 1.0
"""Latency of the socket between the agent and the supervisor."""
RESTART_MS = 300.0
GRACE_MS = 10_000
"""Default time between SIGTERM and SIGKILL, as in the agent's configuration."""
DISK_LIMIT_BYTES = MEMORY_BYTES = 1 << 20
"""The disk limit and the peak memory of every run."""

AnsweredRequest = StartProcess | StopProcess | SetProcessTimeout
Request = (
    StartProcess
    | StopProcess
    | ScheduleProcessStop
    | SetProcessTimeout
    | ExtendDeadline
    | ShortenDeadlines
    | MeasureUsage
    | PurgeRun
)


class Supervisor:
    """The supervisor of one node.

    Args:
        agent: The agent's process, which receives the events.
        kernel: Runs the task processes.
        kill_ms: Time within which a kill must be verified (T_kill).
    """

    def __init__(self, agent: Host, kernel: Kernel, *, kill_ms: int) -> None:
        self.is_up = True
        self.needs_reboot = False
        """Whether a process outlived its supervisor. Only a reboot proves that it is dead."""
        self._agent = agent
        self.kernel = kernel
        self._kill_ms = kill_ms
        self._table = RunTable(agent.clock.boot_id, t_kill_ms=kill_ms)
        self._events: deque[Event] = deque()
        self._commands: dict[PlacementKey, StartRun] = {}
        self._processes: dict[PlacementKey, TaskProcess] = {}
        self._journal: dict[PlacementKey, SupervisedRun] = {}
        self._unsynced: dict[PlacementKey, SupervisedRun] = {}
        self._incarnation = 1
        self._connection = 0
        self._timer_ns: int | None = None
        kernel.on_exit = self._on_exit

    @property
    def incarnation(self) -> str:
        """ID of the current supervisor process."""
        return f"{self._agent.clock.boot_id}/k{self._incarnation}"

    # --- Connection to the agent -----------------------------------------------------------------

    def connect(self) -> None:
        """Connect the agent, and send it the list of runs."""
        self._connection += 1
        self.kernel.call_later(5, self._on_connected, self._connection)

    def disconnect(self) -> None:
        """Close the agent's connection. Messages in flight are lost."""
        self._connection += 1

    def request(self, request: Request) -> None:
        """Send a request from the agent."""
        self.kernel.call_later(MESSAGE_MS, self._on_request, self._connection, request)

    def _on_connected(self, connection: int) -> None:
        if connection == self._connection and self.is_up:
            table = self._table
            processes = tuple(self._to_process(r.view(table.boot_id)) for r in table.runs.values())
            event = SupervisorUp(incarnation=self.incarnation, processes=processes)
            self._agent.call(self._agent.push, event)

    def _send(self, event: object) -> None:
        self.kernel.call_later(MESSAGE_MS, self._deliver, self._connection, event)

    def _deliver(self, connection: int, event: object) -> None:
        if connection == self._connection:
            self._agent.call(self._agent.push, event)

    def _to_process(self, view: RunView) -> ObservedProcess:
        process = translate.to_process(view)
        task_process = self.kernel.processes.get(process.key)
        if process.end is None or task_process is None or not task_process.behaviour.step_ms:
            return process
        return changed(process, end=changed(process.end, has_outputs=True))

    def _on_request(self, connection: int, request: Request) -> None:
        if connection != self._connection or not self.is_up:
            return
        match request:
            case StartProcess(supervisor=self.incarnation):
                admission = _admission(request)
                self._commands[admission.key] = request.command
                self._handle(StartRequested(admission, tag=0), request)
            case StopProcess():
                self._handle(
                    StopRequested(read_stop(translate.stop_fields(request)), tag=0), request
                )
            case ScheduleProcessStop():
                key = _table_key(request.key, request.n)
                self._handle(StopScheduled(key, request.term_at_ns, request.kill_at_ns, tag=0))
            case SetProcessTimeout():
                key = _table_key(request.key, request.n)
                self._handle(TimeoutChanged(key, request.timeout_ms, tag=0), request)
            case ExtendDeadline():
                runs = frozenset(translate.run_name(*run) for run in request.runs)
                self._handle(Extend(request.deadline_ns, self._table.boot_id, runs, tag=0))
            case ShortenDeadlines():
                by_name = {translate.run_name(*run): ns for run, ns in request.deadlines_ns.items()}
                self._handle(Shorten(by_name, tag=0))
                self._send(DeadlinesShortened(request.session))
            case PurgeRun():
                self._handle(Purge(_table_key(request.key, request.n), tag=0))
                process = self.kernel.processes.get(request.key)
                if process is not None and not process.is_running:
                    del self.kernel.processes[request.key]
            case MeasureUsage():
                self._measure(request.key)

    def _respond(self, request: AnsweredRequest, response: SendReply | Reject) -> None:
        if isinstance(request, SetProcessTimeout):
            if isinstance(response, SendReply) and response.result["changed"]:
                self._send(ProcessTimeoutSet(request.key, request.number))
        elif isinstance(response, SendReply):
            self._send(ProcessUpdated(self._to_process(RunView.from_body(response.result))))
        elif isinstance(request, StartProcess):
            self._send(translate.to_start_rejected(request.key, response.error))
        elif response.error.reason == protocol.NOT_FOUND:
            self._send(StopTargetMissing(request.key))

    def _measure(self, key: RunKey) -> None:
        process = self.kernel.processes.get(key)
        if process is not None and process.is_running:
            at_ns, cpu_ms = self._agent.clock.boot_ns, self.kernel.cpu_ns(process) // MS
            self._send(UsageMeasured(key=key, at_ns=at_ns, cpu_ms=cpu_ms, memory_peak=MEMORY_BYTES))

    # --- Event loop ------------------------------------------------------------------------------

    def _handle(self, event: Event, request: AnsweredRequest | None = None) -> None:
        """Pass an event and all follow-up events to the table, and execute the effects."""
        now_ns = self._agent.clock.boot_ns
        self._events.append(event)
        while self._events:
            for effect in self._table.handle(self._events.popleft(), now_ns):
                if not isinstance(effect, SendReply | Reject):
                    self._execute(effect)
                elif request is not None:
                    self._respond(request, effect)
        due_ns = self._table.next_due()
        if due_ns is not None and (self._timer_ns is None or due_ns < self._timer_ns):
            self._timer_ns = due_ns
            self.kernel.call_at(due_ns, self._on_timer, self._incarnation, due_ns)

    def _on_timer(self, incarnation: int, due_ns: int) -> None:
        if incarnation == self._incarnation and due_ns == self._timer_ns:
            self._tick()

    def _tick(self) -> None:
        if self.is_up:
            self._timer_ns = None
            self._handle(TimerDue())

    def _execute(self, effect: Effect) -> None:
        """Execute an effect. `Notice` and `Release` have no simulated counterpart."""
        match effect:
            case Save(key=key):
                self._save(self._table.runs[key], durable=effect.durable)
            case Notify(key=key):
                view = self._table.runs[key].view(self._table.boot_id)
                self._send(ProcessUpdated(self._to_process(view)))
            case Spawn(key=key):
                self.kernel.call_later(SPAWN_MS, self._spawn, self._incarnation, key)
            case Terminate(key=key):
                self.kernel.terminate(self._processes[key])
            case Poll(key=key):
                self._events.append(Polled(key, busy=self._processes[key].is_running))
            case Sweep(key=key):
                self._events.append(self._sweep(key))
            case Drop(key=key):
                for records in (self._journal, self._unsynced, self._commands, self._processes):
                    records.pop(key, None)

    def _save(self, run: SupervisedRun, *, durable: bool) -> None:
        self._unsynced[run.key] = run
        if durable:
            self._journal |= self._unsynced
            self._unsynced.clear()
        if run.key in self._processes:
            self._processes[run.key].deadline_ns = run.deadline_at

    def _spawn(self, incarnation: int, key: PlacementKey) -> None:
        run = self._table.runs.get(key)
        if incarnation != self._incarnation or run is None or run.state != STARTING:
            return
        command = self._commands[key]
        run_key = RunKey(command.task, command.token)
        self.kernel.spawn(run_key, command, run.deadline_at)
        self._processes[key] = self.kernel.processes[run_key]
        self._events.append(Spawned(key, pid=100, pid_ticks=0))
        self._handle(Executed(key))

    def _sweep(self, key: PlacementKey) -> Swept:
        process = self._processes[key]
        if process.is_running:
            self.kernel.kill(process)
            return Swept(key, 1, 0, None)
        filled_disk = process.behaviour.evidence == "disk"
        usage = Usage(disk_bytes=DISK_LIMIT_BYTES + 1 if filled_disk else 0)
        logged = int(process.behaviour.diagnosis is not None)  # Only a log is diagnosed.
        return Swept(key, 0, 0, FinalStats(usage, stdout_bytes=0, stderr_bytes=logged))

    def _on_exit(self, process: TaskProcess) -> None:
        key = _table_key(process.key, process.command.run)
        if key in self._processes:  # Otherwise it is an orphan of an earlier supervisor.
            code = None if process.signal else process.behaviour.exit_code
            cpu_ns = self.kernel.cpu_ns(process)
            self._handle(Exited(key, code, process.signal or None, cpu_ns, MEMORY_BYTES))

    # --- Faults ----------------------------------------------------------------------------------

    def crash(self) -> None:
        """Kill the supervisor. Its watchdog kills the tasks, and the agent starts a new one."""
        if self.kernel.is_suspended:
            self.kernel.call(self.crash)
            return
        if not self.is_up:
            return
        self._stop()
        for process in self.kernel.running:
            self.kernel.kill(process)
        self.kernel.finish_signalled()
        self._agent.call(self._agent.push, SupervisorDown())
        # The watchdog and then the new supervisor each wait up to T_kill for hung processes.
        wait_ms = 2 * self._kill_ms if self.kernel.running else 0
        self.kernel.call_later(RESTART_MS + wait_ms, self._recover, self._incarnation)

    def power_off(self) -> None:
        """End the supervisor and all task processes without any notification."""
        self._stop()
        self.needs_reboot = False
        self.kernel.power_off()

    def power_on(self) -> None:
        """Start the supervisor after a reboot."""
        self._recover(self._incarnation)

    def resume(self) -> None:
        """Resume a suspended host. As in the real event loop, deadlines are checked first."""
        self.kernel.resume(self._tick)

    def _stop(self) -> None:
        self.is_up = False
        self._incarnation += 1
        self._connection += 1
        self._timer_ns = None
        self._processes.clear()
        if self._unsynced and self._agent.rng.random() < 0.5:
            self._journal |= self._unsynced
        self._unsynced.clear()

    def _recover(self, incarnation: int) -> None:
        """Start from the journal, and report all runs that had not ended as lost."""
        if incarnation != self._incarnation or self.is_up:
            return
        clock, has_survivors = self._agent.clock, bool(self.kernel.running)
        for key, saved in self._journal.items():
            run = SupervisedRun.from_body(saved.to_body())  # Drops the fields that are not stored.
            if run.live:
                run = mark_lost(run, Usage(), clock.boot_ns, unkillable=has_survivors)
                self.needs_reboot |= has_survivors
            self._journal[key] = run
        # A fence is committed with its run, before the run starts, so none can be lost.
        runs, fences = tuple(self._journal.values()), self._table.fences
        self._table = RunTable(clock.boot_id, t_kill_ms=self._kill_ms, runs=runs, fences=fences)
        self.is_up = True
        if self._agent.is_up:
            self.connect()


def _table_key(key: RunKey, n: int) -> PlacementKey:
    return PlacementKey(translate.run_name(key.task, n), translate.supervisor_token(key.token))


def _admission(request: StartProcess) -> AdmittedSpec:
    return AdmittedSpec(
        key=_table_key(request.key, request.command.run),
        mark=str(request.key),
        grace_ms=GRACE_MS,
        limits=Limits(disk_bytes=DISK_LIMIT_BYTES),
        timeout_ms=request.command.execution.timeout or None,
        deadline_boot_ns=request.deadline_ns,
        save_ms=request.command.save_ms,
    )
