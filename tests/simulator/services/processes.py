"""The operating system of a simulated node: task processes, signals and their checkpoints."""

from collections.abc import Callable
from dataclasses import dataclass

from edge_agent.domain.events import RunKey, SavedCheckpoint
from intertie.base.values import changed
from intertie.model.token import Token
from serverlib.model.agent_session import StartRun
from tests.simulator.engine.history import ProcessEvent
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS, Callback
from tests.simulator.engine.recorder import Recorder
from tests.simulator.services.workload import Behaviour

SIGKILL, SIGTERM = 9, 15
MAX_EXIT_MS = 50.0
"""Maximum time between a fatal signal and the exit of a process."""
IDLE_CHECK_MS = 5_000
ON_FAULTY_NODE = Behaviour(duration_ms=300, exit_code=1, evidence="disk")


@dataclass(slots=True)
class TaskProcess:
    """The process of one run. Times are on the boot clock of the boot that started it."""

    key: RunKey
    command: StartRun
    behaviour: Behaviour
    started_ns: int
    deadline_ns: int | None
    """The lease deadline. It is only recorded for the checkers; the supervisor enforces it."""
    signal: int = 0
    """The fatal signal that is pending or that ended the process, or 0."""
    exited_ns: int | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process still exists."""
        return self.exited_ns is None


def _manifest(token: Token, step: int) -> str:
    """Return a digest that differs between the snapshots of a task, and is readable in a trace."""
    return f"{token.epoch.generation}{token.epoch.n:02}{token.sub:02}{step:04}".zfill(64)


class Kernel:
    """Runs the task processes of one node and records their lifetimes in the history.

    Args:
        host: Provides the node's name, clock and random numbers.
        region: The node's region.
        behaviour_of: Returns the behaviour of a run.
        recorder: Receives the process events.
    """

    def __init__(
        self,
        host: Host,
        region: str,
        behaviour_of: Callable[[str, Token], Behaviour],
        recorder: Recorder,
    ) -> None:
        self.processes: dict[RunKey, TaskProcess] = {}
        """Includes exited processes until the agent purges their run."""
        self.on_exit: Callable[[TaskProcess], None] = lambda _: None
        self.on_stall: Callable[[TaskProcess], None] = lambda _: None
        self.on_idle: Callable[[TaskProcess], None] = lambda _: None
        self.is_hung = False
        """Whether signalled processes hang instead of exiting (breaks assumption C3)."""
        self.is_faulty = False
        """Whether every new process fails quickly."""
        self.is_suspended = False
        self._host = host
        self._region = region
        self.behaviour_of = behaviour_of
        self._recorder = recorder
        self._deferred: list[tuple[Callback, tuple[object, ...]]] = []

    @property
    def running(self) -> list[TaskProcess]:
        """The processes that have not exited."""
        return [process for process in self.processes.values() if process.is_running]

    # --- Processes -------------------------------------------------------------------------------

    def spawn(self, key: RunKey, command: StartRun, deadline_ns: int | None) -> None:
        """Start the process of a run."""
        behaviour = ON_FAULTY_NODE if self.is_faulty else self.behaviour_of(key.task, key.token)
        process = TaskProcess(key, command, behaviour, self._host.clock.boot_ns, deadline_ns)
        self.processes[key] = process
        self._record("start", process)
        self.call_at(process.started_ns + behaviour.duration_ms * MS, self._finish, process)
        if behaviour.stalls:
            self.call_later(behaviour.duration_ms / 2, self.on_stall, process)

    def terminate(self, process: TaskProcess) -> None:
        """Send SIGTERM. The process exits after it has written its checkpoint."""
        self.call_later(process.behaviour.term_ms, self._deliver, process, SIGTERM)

    def kill(self, process: TaskProcess) -> None:
        """Send SIGKILL. The process exits shortly afterwards, unless the kernel hangs."""
        self._deliver(process, SIGKILL)

    def finish_signalled(self) -> None:
        """End all processes with a pending fatal signal now, unless the kernel hangs."""
        if not self.is_hung:
            for process in self.running:
                if process.signal:
                    self._exit(process)

    def cpu_ns(self, process: TaskProcess) -> int:
        """Return the CPU time of a process. Every process uses half a core."""
        return (self._last_running_ns(process) - process.started_ns) // 2

    def newest_checkpoint(self, key: RunKey, above_step: int) -> SavedCheckpoint | None:
        """Return the newest checkpoint of a run if its step is greater than `above_step`."""
        process = self.processes.get(key)
        if process is None or not process.behaviour.step_ms:
            return None
        step_ns, resumed = process.behaviour.step_ms * MS, process.command.checkpoint
        steps = (self._last_running_ns(process) - process.started_ns) // step_ns
        step = steps + (resumed.step if resumed is not None else 0)
        if step <= above_step:
            return None
        written_ns = process.started_ns + steps * step_ns
        return SavedCheckpoint(
            step=step,
            manifest=_manifest(key.token, step),
            size=1,
            written_ns=written_ns,
        )

    def final_snapshot(self, key: RunKey, above_step: int) -> SavedCheckpoint | None:
        """Return the disk of an ended run: a checkpoint, a torn save, or files without a save."""
        saved = self.newest_checkpoint(key, above_step)
        process = self.processes.get(key)
        if process is None or not process.behaviour.leaves_files or process.command.workspace:
            return saved
        if saved is not None:
            return changed(saved, is_torn=bool(process.signal) and process.behaviour.tears_save)
        if above_step or process.command.has_checkpoint_section:
            return None
        return SavedCheckpoint(
            step=1,
            manifest=_manifest(key.token, 1),
            size=1,
            written_ns=self._last_running_ns(process),
            starts_clean=True,
        )

    def _last_running_ns(self, process: TaskProcess) -> int:
        return self._host.clock.boot_ns if process.exited_ns is None else process.exited_ns

    def _deliver(self, process: TaskProcess, signal: int) -> None:
        if not process.is_running or process.signal in (signal, SIGKILL):
            return
        process.signal = signal
        if not self.is_hung:
            self.call_later(MAX_EXIT_MS * self._host.rng.random(), self._exit, process)
        elif signal == SIGKILL:
            self._record("unkillable", process)

    def _finish(self, process: TaskProcess) -> None:
        """End the work of a process. A workspace stays idle until it is stopped."""
        if process.signal or not process.is_running:
            return
        if process.command.workspace is None or process.behaviour.exit_code:
            self._exit(process)
        else:
            self.on_idle(process)
            self.call_later(IDLE_CHECK_MS, self._finish, process)

    def _exit(self, process: TaskProcess) -> None:
        if process.is_running:
            process.exited_ns = self._host.clock.boot_ns
            self._record("end", process)
            self.on_exit(process)

    def _record(self, kind: str, process: TaskProcess) -> None:
        command, deadline_ns = process.command, process.deadline_ns
        newest = self.newest_checkpoint(process.key, 0) or command.checkpoint
        self._recorder.add(
            ProcessEvent(
                at_ms=self._recorder.now_ms,
                kind=kind,
                region=self._region,
                node=self._host.name,
                task=command.task,
                token=command.token,
                is_move=command.is_move,
                has_home_lease=command.has_home_lease,
                rank=command.rank,
                until_ms=0 if deadline_ns is None else self._host.clock.true_ns(deadline_ns) // MS,
                cpu=command.cpu,
                memory=command.memory,
                devices=command.devices,
                device_share=command.device_share,
                has_checkpoint=command.checkpoint is not None,
                step=newest.step if newest else 0,
            )
        )

    # --- Faults ----------------------------------------------------------------------------------

    def end_hang(self) -> None:
        """Deliver the signals that were stuck."""
        self.is_hung = False
        self.finish_signalled()

    def power_off(self) -> None:
        """End all processes, including hung ones."""
        self.is_hung = False
        for process in self.running:
            self._exit(process)

    def suspend(self) -> None:
        """Suspend the host. Time passes, but timers are deferred."""
        self.is_suspended = True
        for process in self.running:
            self._record("suspend", process)

    def resume(self, first: Callable[[], None]) -> None:
        """Resume the host. `first` runs before any task process or deferred timer does."""
        self.is_suspended = False
        for process in self.running:
            self._record("resume", process)
        first()
        self.finish_signalled()
        deferred, self._deferred = self._deferred, []
        for callback, arguments in deferred:
            callback(*arguments)

    # --- Timers ----------------------------------------------------------------------------------

    def call_later(self, delay_ms: float, callback: Callback, *arguments: object) -> None:
        """Schedule a callback after a delay."""
        self._host.loop.after(delay_ms, self.call, callback, *arguments)

    def call_at(self, boot_ns: int, callback: Callback, *arguments: object) -> None:
        """Schedule a callback at a time on the boot clock."""
        self._host.loop.at(self._host.clock.true_ns(boot_ns), self.call, callback, *arguments)

    def call(self, callback: Callback, *arguments: object) -> None:
        """Run a callback now, or when the host resumes if it is suspended."""
        if self.is_suspended:
            self._deferred.append((callback, arguments))
        else:
            callback(*arguments)
