"""Property: after any sequence of commands and failures, each run ends once and is purged.

The supervisor and the file transfers are models that can reply late, out of order or not at all. A
restart keeps only the journal rows.
"""

from collections import Counter
from typing import Any, TypeVar

from hypothesis import given, settings
from hypothesis import strategies as st

from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    ObservedProcess,
    ProcessEnd,
    ProcessUpdated,
    PurgeRun,
    RegionDown,
    RunKey,
    Stage,
    Staged,
    StartProcess,
    StopProcess,
    StopTargetMissing,
    SupervisorDown,
)
from intertie.base.values import changed
from intertie.model.spec import FileRef
from intertie.model.states import Outcome, RunState
from intertie.model.task import OutputTree
from serverlib.model.agent_session import AckRun, AckUsage, AgentRunUpdate, StartRun, UsageSample
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import CoreHarness
from tests.support.properties import examples

T = TypeVar("T")
FILE = OutputTree(sha256="ab" * 32, size=3)
KINDS = (
    *("start", "start", "start", "stop", "staged", "launched", "exit", "collected", "restart"),
    *("supervisor_dies", "supervisor_back", "away", "back", "time", "ack", "ack"),
)


class World:
    """The core under test, with models of the supervisor and of file transfers."""

    def __init__(self, agent: CoreHarness) -> None:
        self.agent = agent
        self.commands: dict[RunKey, StartRun] = {}
        self.processes: dict[RunKey, ObservedProcess] = {}
        self.supervisor_is_up = True
        self.transfers: list[object] = []
        self.launches: Counter[RunKey] = Counter()
        self.newest: dict[str, int] = {}

    def apply_effects(self) -> None:
        """Apply the process effects immediately, and queue file transfers for a later step."""
        effects, self.agent.effects = self.agent.effects, []
        for effect in effects:
            match effect:
                case StartProcess(key=key) if self.supervisor_is_up:
                    self._launched(key)
                case StopProcess(key=key) if self.supervisor_is_up:
                    self._on_stop_process(key)
                case PurgeRun(key=key) if self.supervisor_is_up:
                    self.processes.pop(key, None)
                case CancelStaging(key=key):
                    self.transfers = [w for w in self.transfers if getattr(w, "key", None) != key]
                case Stage() | Collect():
                    self.transfers.append(effect)
        if self.agent.effects:
            self.apply_effects()

    def _launched(self, key: RunKey) -> None:
        """Start a process. As in the supervisor, a duplicate start has no effect."""
        if key not in self.processes:
            self.launches[key] += 1
            self.processes[key] = self.agent.process(self.commands[key])
        self.agent.handle(ProcessUpdated(self.processes[key]))

    def _on_stop_process(self, key: RunKey) -> None:
        process = self.processes.get(key)
        if process is None:
            self.agent.handle(StopTargetMissing(key))
        elif process.end is None:
            self._end(key, evidence={Evidence.STOPPED: "asked"}, exit_code=None, signal=15)

    def _end(self, key: RunKey, **changes: Any) -> None:
        end = ProcessEnd(at_ns=self.agent.clock.now().boot_ns, **changes)
        self.processes[key] = changed(self.processes[key], running=False, end=end)
        if self.supervisor_is_up:
            self.agent.handle(ProcessUpdated(self.processes[key]))

    # --- steps -----------------------------------------------------------------------------------

    def step(self, kind: str, pick: int) -> None:
        getattr(self, f"_{kind}")(pick)
        self.apply_effects()

    def _start(self, pick: int) -> None:
        if not self.agent.core.outbox.session:
            return
        task = f"projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c{pick % 3}"
        sub = self.newest.get(task, 0) + 1
        self.newest[task] = sub
        files = {"files": (FileRef(path="a", sha256="a" * 64, size=1),)} if pick % 2 else {}
        outputs = ("out",) if pick % 5 == 0 else ()
        command = self.agent.command(task=task, sub=sub, outputs=outputs, **files)
        self.commands[RunKey(command.task, command.token)] = command
        self.agent.receive(command)

    def _stop(self, pick: int) -> None:
        if self.commands and self.agent.core.outbox.session:
            command = self._pick(list(self.commands.values()), pick)
            if RunKey(command.task, command.token) in self.agent.core.store.runs:
                self.agent.stop(command, Outcome.CANCELLED)

    def _staged(self, pick: int) -> None:
        stages = [w for w in self.transfers if isinstance(w, Stage)]
        if stages:
            stage = self._pick(stages, pick)
            self.transfers.remove(stage)
            self.agent.handle(Staged(key=stage.key, resumed_step=0))

    def _launched_step(self, pick: int) -> None:
        waiting = [k for k, p in self.processes.items() if not p.running and p.end is None]
        if waiting and self.supervisor_is_up:
            key = self._pick(waiting, pick)
            self.processes[key] = changed(self.processes[key], running=True)
            self.agent.handle(ProcessUpdated(self.processes[key]))

    def _exit(self, pick: int) -> None:
        alive = [k for k, p in self.processes.items() if p.end is None]
        if alive and self.supervisor_is_up:
            self._end(self._pick(alive, pick), exit_code=pick % 3, cpu_ms=pick % 100)

    def _collected(self, pick: int) -> None:
        collects = [w for w in self.transfers if isinstance(w, Collect)]
        if collects:
            collect = self._pick(collects, pick)
            self.transfers.remove(collect)
            self.agent.handle(Collected(key=collect.key, outputs=(FILE,)))

    def _restart(self, _: int) -> None:
        self.transfers.clear()
        self.agent.restart()
        if self.supervisor_is_up:
            self.agent.connect_supervisor(*self.processes.values())

    def _supervisor_dies(self, pick: int) -> None:
        """Kill the supervisor. The core may not notice, and then its requests are dropped."""
        if self.supervisor_is_up:
            self.supervisor_is_up = False
            if pick % 2:
                self.agent.handle(SupervisorDown())

    def _supervisor_back(self, _: int) -> None:
        """Start a new supervisor, which reports the previous one's runs as lost."""
        if self.supervisor_is_up:
            return
        for key in [k for k, p in self.processes.items() if p.end is None]:
            self._end(key, evidence={Evidence.LOST: "1"}, exit_code=None, lost=True)
        self.supervisor_is_up = True
        self.agent.handle(SupervisorDown())
        self.agent.connect_supervisor(*self.processes.values())

    def _away(self, _: int) -> None:
        if self.agent.core.outbox.session:
            self.agent.handle(RegionDown(session=self.agent.session))

    def _back(self, _: int) -> None:
        if not self.agent.core.outbox.session:
            self.agent.attach()

    def _time(self, pick: int) -> None:
        self.agent.tick(pick % 100)

    def _ack(self, _: int) -> None:
        """Acknowledge all sent messages, in order."""
        if not self.agent.core.outbox.session:
            return
        for message in list(self.agent.sent):
            match message:
                case UsageSample(task=task, token=token, interval=interval):
                    self.agent.receive(AckUsage(task=task, token=token, interval=interval))
        for command in self.commands.values():
            ended = [u for u in self._updates(command) if u.state is RunState.ENDED]
            if ended:
                self.agent.receive(AckRun(task=command.task, token=command.token))

    def _updates(self, command: StartRun) -> list[AgentRunUpdate]:
        return [u for u in self.agent.updates(command) if u.task == command.task]

    @staticmethod
    def _pick(options: list[T], pick: int) -> T:
        return options[pick % len(options)]

    # --- the end ---------------------------------------------------------------------------------

    def heal(self) -> None:
        """Restore all connections and let every run finish."""
        for kind in ("supervisor_back", "back"):
            self.step(kind, 0)
        for _ in range(200):
            self.agent.heartbeat()
            for kind in ("staged", "launched_step", "exit", "collected", "ack", "time"):
                self.step(kind, 3)
            if not self.agent.core.store.runs:
                return
        raise AssertionError(f"these never end: {self.agent.core.store.runs}")

    def check(self) -> None:
        for key, command in self.commands.items():
            updates = self._updates(command)
            ends = {u.boot_ms: u for u in updates if u.state is RunState.ENDED}
            if not updates:
                continue  # The command was lost with its session. The region detects that.
            assert len(ends) == 1, f"{key} reported {len(ends)} ends"
            first = next(i for i, u in enumerate(updates) if u.state is RunState.ENDED)
            assert all(u.state is RunState.ENDED for u in updates[first:]), (
                f"{key} was live after its end"
            )
            samples = {
                m.interval: m
                for m in self.agent.sent
                if isinstance(m, UsageSample) and (m.task, m.token) == (key.task, key.token)
            }
            assert sorted(samples) == list(range(1, len(samples) + 1)), f"{key} has gaps"
            assert samples[len(samples)].final, f"{key} has no last sample"
            assert sum(s.boot_ms for s in samples.values()) == updates[-1].boot_ms
            assert self.launches[key] <= 1, f"{key} was started twice"
        assert self.agent.rows == {}


@settings(max_examples=examples(300), deadline=None)
@given(steps=st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 1_000)), max_size=60))
def test_every_run_ends_once_and_is_purged(steps: list[tuple[str, int]]) -> None:
    world = World(CoreHarness().ready())
    for kind, pick in steps:
        world.step("launched_step" if kind == "launched" else kind, pick)
    world.heal()
    world.check()
