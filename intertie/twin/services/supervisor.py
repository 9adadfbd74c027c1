"""A node's supervisor, modelled: it parents the processes, holds fences and deadlines, and kills.

Follows `edge_agent.supervisor`: one process per task at a time, an older token is refused for ever,
the deadline of a `move` run counts on the boot clock, and what is found overdue is killed at once.
When it dies its processes die with it, unless they cannot be killed. What it knows is on disk.
"""

from collections.abc import Callable
from dataclasses import dataclass

from edge_agent.domain.events import (
    MeasureUsage,
    Process,
    ProcessEnd,
    ProcessUpdated,
    RunKey,
    SavedCheckpoint,
    StartProcess,
    StartRejected,
    StopProcess,
    StopTargetMissing,
    SupervisorDown,
    SupervisorUp,
    UsageMeasured,
)
from intertie.model.agent_session import StartRun
from intertie.model.token import Token
from intertie.twin.engine.history import ProcessEvent
from intertie.twin.engine.host import Host
from intertie.twin.engine.loop import MS, Loop
from intertie.twin.engine.recorder import Recorder
from intertie.twin.services.workload import Behaviour

STARTS_MS = 20.0
SAYS_MS = 1.0
BACK_MS = 300.0
KILLS_MS = 50.0
SICK = Behaviour(duration_ms=300, exit_code=1, evidence="disk")


@dataclass(slots=True)
class _Proc:
    """One run. Instants of `boot_id`'s boot clock."""

    key: RunKey
    order: StartRun
    behaviour: Behaviour
    boot_id: str
    deadline_ns: int | None
    started_ns: int | None = None
    stopping: str = ""
    stop_at_ns: int = 0
    unkillable: bool = False
    end: ProcessEnd | None = None

    @property
    def lives(self) -> bool:
        """Whether there is a process."""
        return self.started_ns is not None and self.end is None


class Supervisor:
    """See the module's text.

    Args:
        agent: the process that it speaks with.
        region: where the node belongs.
        behave: how a run behaves.
        kill_ms: T_kill, within which a kill is verified or known to have failed.
    """

    def __init__(
        self,
        agent: Host,
        region: str,
        behave: Callable[[str, Token], Behaviour],
        recorder: Recorder,
        *,
        kill_ms: int,
    ) -> None:
        self.agent = agent
        self.kill_ms = kill_ms
        self.is_up = True
        self.is_stuck = False
        """Kills do not get through: processes hang in the kernel (C3 is broken)."""
        self.is_sick = False
        """Every run that begins here fails."""
        self.needs_boot = False
        """A process outlived the supervisor that had started it: only another boot proves its
        death, and the region waits for that though this supervisor has long forgotten the run.
        """
        self._region = region
        self._behave = behave
        self._recorder = recorder
        self._loop: Loop = agent.loop
        self._life = 1
        self._connection = 0
        self._is_frozen = False
        self._late: list[tuple[Callable[..., None], tuple[object, ...]]] = []
        self._procs: dict[RunKey, _Proc] = {}
        self._fences: dict[str, Token] = {}

    @property
    def incarnation(self) -> str:
        """Names this life of the supervisor."""
        return f"{self.agent.clock.boot_id}/k{self._life}"

    @property
    def living(self) -> list[RunKey]:
        """Runs that have a process."""
        return [proc.key for proc in self._procs.values() if proc.lives]

    # --- the agent's connection ------------------------------------------------------------------

    def connect(self) -> None:
        """The agent connects, or connects again."""
        self._connection += 1
        self._after(5, self._connected, self._connection)

    def disconnect(self) -> None:
        """The agent is gone."""
        self._connection += 1

    def _connected(self, connection: int) -> None:
        if connection != self._connection:
            return
        if not self.is_up:
            self._loop.after(20, self._connected, connection)
            return
        processes = tuple(self._view(proc) for proc in self._procs.values())
        self.agent.call(
            self.agent.push, SupervisorUp(incarnation=self.incarnation, processes=processes)
        )

    def _tell(self, event: object) -> None:
        connection = self._connection

        def say() -> None:
            if connection == self._connection:
                self.agent.call(self.agent.push, event)

        self._after(SAYS_MS, say)

    def _seen(self, proc: _Proc) -> None:
        self._tell(ProcessUpdated(self._view(proc)))

    def _view(self, proc: _Proc) -> Process:
        return Process(
            key=proc.key,
            n=proc.order.run,
            boot_id=proc.boot_id,
            pid=100 if proc.started_ns is not None else 0,
            started_ns=proc.started_ns,
            running=proc.lives,
            unkillable=proc.unkillable,
            end=proc.end,
        )

    # --- requests --------------------------------------------------------------------------------

    def request(self, effect: object) -> None:
        """A request of the agent; lost if the supervisor or the connection is gone meanwhile."""
        self._after(SAYS_MS, self._asked, self._connection, effect)

    def _asked(self, connection: int, effect: object) -> None:
        if connection != self._connection or not self.is_up:
            return
        match effect:
            case StartProcess(supervisor=self.incarnation):
                self._launch(effect)
            case StopProcess():
                self._halt(effect)
            case MeasureUsage(key=key):
                self._measure(key)

    def extend(self, deadline_ns: int) -> None:
        """The deadline of all `move` runs that live is now this."""
        for proc in self._procs.values():
            if proc.end is None and proc.deadline_ns is not None:
                proc.deadline_ns = max(proc.deadline_ns, deadline_ns)

    def forget(self, key: RunKey) -> None:
        """The record of an ended run is needed no more; its fence is."""
        proc = self._procs.get(key)
        if proc is not None and proc.end is not None:
            del self._procs[key]

    def newest_step(self, key: RunKey, above: int) -> SavedCheckpoint | None:
        """The newest checkpoint that a run has written, if it is above a step."""
        proc = self._procs.get(key)
        if proc is None or proc.started_ns is None or not proc.behaviour.step_ms:
            return None
        until_ns = proc.end.at_ns if proc.end is not None else self.agent.clock.boot_ns
        base = proc.order.checkpoint.step if proc.order.checkpoint is not None else 0
        steps = max(0, until_ns - proc.started_ns) // (proc.behaviour.step_ms * MS)
        if base + steps <= above:
            return None
        written_ns = proc.started_ns + steps * proc.behaviour.step_ms * MS
        step = base + steps
        return SavedCheckpoint(step=step, manifest=f"{step:064x}", size=1, written_ns=written_ns)

    def _launch(self, launch: StartProcess) -> None:
        key, now_ns = launch.key, self.agent.clock.boot_ns
        known = self._procs.get(key)
        if known is not None:
            self._seen(known)
            return
        fence = self._fences.get(key.task)
        if fence is not None and key.token <= fence:
            stale = {"superseded": f"{key.token} is not above {fence}"}
            self._tell(StartRejected(key=key, retry=False, evidence=stale))
            return
        if launch.deadline_ns is not None and launch.deadline_ns <= now_ns:
            self._tell(StartRejected(key=key, retry=True))
            return
        self._fences[key.task] = key.token
        proc = _Proc(
            key,
            launch.command,
            SICK if self.is_sick else self._behave(key.task, key.token),
            self.agent.clock.boot_id,
            launch.deadline_ns,
        )
        self._procs[key] = proc
        for other in list(self._procs.values()):
            if other.key.task == key.task and other.key != key and other.lives:
                self._stop(other, "superseded", 0)
        self._seen(proc)
        self._after(STARTS_MS, self._begin, proc, self._life)

    def _begin(self, proc: _Proc, life: int) -> None:
        if life != self._life or proc.end is not None:
            return
        if any(o.lives for o in self._procs.values() if o.key.task == proc.key.task):
            self._after(STARTS_MS, self._begin, proc, life)  # the one before is still dying
            return
        now_ns = self.agent.clock.boot_ns
        if proc.deadline_ns is not None and proc.deadline_ns <= now_ns:
            self._end(proc, by="deadline")
            return
        proc.started_ns = now_ns
        self._record("start", proc)
        self._seen(proc)
        self._at(now_ns + proc.behaviour.duration_ms * MS, self._finish, proc)
        if proc.order.execution.timeout:
            self._at(now_ns + proc.order.execution.timeout * MS, self._out_of_time, proc)
        if proc.deadline_ns is not None:
            self._watch(proc)

    def _measure(self, key: RunKey) -> None:
        proc = self._procs.get(key)
        if proc is not None and proc.lives and proc.started_ns is not None:
            now_ns = self.agent.clock.boot_ns
            ran_ms = (now_ns - proc.started_ns) // MS
            self._tell(
                UsageMeasured(key=key, at_ns=now_ns, cpu_ms=ran_ms // 2, memory_peak=1 << 20)
            )

    # --- ends ------------------------------------------------------------------------------------

    def _finish(self, proc: _Proc) -> None:
        if proc.lives and not (self.is_stuck and proc.stopping):
            self._end(proc, by="self")

    def _out_of_time(self, proc: _Proc) -> None:
        if proc.lives:
            self._stop(proc, "timeout", 0)

    def _watch(self, proc: _Proc) -> None:
        """The lease of a `move` run: the kill is under way by its end, and at once if late."""
        if not proc.lives or proc.deadline_ns is None:
            return
        if proc.deadline_ns > self.agent.clock.boot_ns:
            self._at(proc.deadline_ns, self._watch, proc)
            return
        late_ms = (self.agent.clock.boot_ns - proc.deadline_ns) / MS
        self._stop(proc, "deadline", max(0, self.kill_ms / 2 - late_ms))

    def _halt(self, halt: StopProcess) -> None:
        proc = self._procs.get(halt.key)
        if proc is None:
            self._tell(StopTargetMissing(halt.key))
            return
        if proc.end is None and proc.started_ns is None:
            self._end(proc, by="stopped")
        elif proc.lives:
            self._stop(proc, "stopped", halt.notice_ms)
        self._seen(proc)

    def _stop(self, proc: _Proc, by: str, grace_ms: float) -> None:
        proc.stopping = proc.stopping or by
        takes_ms = min(float(proc.behaviour.term_ms), grace_ms)
        self._after(takes_ms, self._kill, proc)

    def _kill(self, proc: _Proc) -> None:
        if not proc.lives:
            return
        if not self.is_stuck:
            self._after(KILLS_MS * self.agent.rng.random(), self._killed, proc)
        elif not proc.unkillable:
            self._record("unkillable", proc)
            self._after(self.kill_ms, self._not_killed, proc)

    def _killed(self, proc: _Proc) -> None:
        if proc.lives:
            self._end(proc, by=proc.stopping or "lost", signal=9)

    def _not_killed(self, proc: _Proc) -> None:
        if not proc.lives:
            return
        if not self.is_stuck:
            self._killed(proc)
        elif not proc.unkillable:
            proc.unkillable = True
            self._seen(proc)

    def unstick(self) -> None:
        """Kills get through again: what was to die dies."""
        self.is_stuck = False
        for proc in list(self._procs.values()):
            if proc.lives and proc.stopping:
                self._killed(proc)

    def _end(self, proc: _Proc, *, by: str, signal: int = 0) -> None:
        had_process = proc.started_ns is not None
        evidence = {} if by == "self" else {by: "1"}
        code = None if by != "self" else proc.behaviour.exit_code
        if by == "self" and proc.behaviour.evidence:
            evidence = {proc.behaviour.evidence: "1"}
        if proc.unkillable:
            evidence["unkillable"] = "1"
        ran_ns = self.agent.clock.boot_ns - (proc.started_ns or self.agent.clock.boot_ns)
        proc.end = ProcessEnd(
            at_ns=self.agent.clock.boot_ns,
            exit_code=code,
            signal=signal,
            evidence=evidence,
            cpu_ms=ran_ns // MS // 2,
            memory_peak=1 << 20,
            has_outputs=bool(proc.behaviour.step_ms),
            lost=by == "lost",
        )
        self.needs_boot = self.needs_boot or (proc.end.lost and proc.unkillable)
        if had_process:
            self._record("end", proc)
        if self.is_up:
            self._seen(proc)

    # --- faults ----------------------------------------------------------------------------------

    def die(self) -> None:
        """The supervisor is killed: its processes go with it; another one is started by the agent.

        On a host that is suspended this happens when it goes on.
        """
        if not self.is_up:
            return
        if self._is_frozen:
            self._late.append((self.die, ()))
            return
        self.is_up = False
        self._life += 1
        self._connection += 1
        for proc in list(self._procs.values()):
            if proc.end is None and not (proc.lives and self.is_stuck):
                self._end(proc, by="lost", signal=9)
        self.agent.call(self.agent.push, SupervisorDown())
        self._loop.after(BACK_MS, self._come_back)

    def _come_back(self) -> None:
        if self.is_up:
            return
        self.is_up = True
        for proc in list(self._procs.values()):
            if proc.lives:
                proc.stopping = proc.stopping or "lost"
                self._kill(proc)
        if self.agent.is_up:
            self.connect()

    def power_off(self) -> None:
        """The node loses power: every process is gone, stuck or not."""
        self.is_up = self.is_stuck = self.needs_boot = False
        self._life += 1
        self._connection += 1
        for proc in list(self._procs.values()):
            if proc.lives:
                self._record("end", proc)
            if proc.end is None:
                proc.end = ProcessEnd(
                    at_ns=self.agent.clock.boot_ns, evidence={"lost": "1"}, lost=True
                )

    def power_on(self) -> None:
        """It is back, under another boot."""
        self._come_back()

    def freeze(self) -> None:
        """The host is suspended: nothing runs, not even what is overdue."""
        self._is_frozen = True
        for proc in self._procs.values():
            if proc.lives:
                self._record("suspend", proc)

    def thaw(self) -> None:
        """The host goes on: what is overdue is killed before anything else happens."""
        self._is_frozen = False
        late, self._late = self._late, []
        now_ns = self.agent.clock.boot_ns
        for proc in list(self._procs.values()):
            if not proc.lives:
                continue
            self._record("resume", proc)
            overdue_ns = now_ns - (proc.deadline_ns if proc.deadline_ns is not None else now_ns)
            if overdue_ns > self.kill_ms * MS // 2 and not self.is_stuck:
                self._end(proc, by="deadline", signal=9)
        for callback, arguments in late:
            callback(*arguments)

    # --- time ------------------------------------------------------------------------------------

    def _after(self, ms: float, callback: Callable[..., None], *arguments: object) -> None:
        self._loop.after(ms, self._do, callback, arguments)

    def _at(self, boot_ns: int, callback: Callable[..., None], *arguments: object) -> None:
        self._loop.at(self.agent.clock.true_ns(boot_ns), self._do, callback, arguments)

    def _do(self, callback: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if self._is_frozen:
            self._late.append((callback, arguments))
        else:
            callback(*arguments)

    def _record(self, what: str, proc: _Proc) -> None:
        until_ms = 0
        if proc.deadline_ns is not None:
            until_ms = self.agent.clock.true_ns(proc.deadline_ns) // MS
        self._recorder.add(
            ProcessEvent(
                at_ms=self._recorder.now_ms,
                kind=what,
                region=self._region,
                node=self.agent.name,
                task=proc.key.task,
                token=proc.key.token,
                is_move=proc.order.is_move,
                rank=proc.order.rank,
                until_ms=until_ms,
                cpu=proc.order.cpu,
                memory=proc.order.memory,
                devices=proc.order.devices,
            )
        )
