"""Drive the agent's core without I/O, using an in-memory journal and a fake clock."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from edge_agent.domain.core import AgentCore, NodeSettings
from edge_agent.domain.events import (
    Event,
    ExternalEffect,
    HeartbeatSent,
    ObservedProcess,
    ProcessEnd,
    ProcessUpdated,
    RegionMessage,
    RegionUp,
    RunKey,
    SupervisorUp,
    ToRegion,
)
from edge_agent.domain.lease import LeaseMargin
from intertie.model.states import Outcome, RunState
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentLease,
    AgentRunUpdate,
    FromAgent,
    FromRegionToAgent,
    StartRun,
    StopRun,
    UsageSample,
)
from serverlib.runtime.effects import Erase, Tick, Write
from serverlib.runtime.runtime import LoadedRow
from tests.support.clock import FakeClock
from tests.support.fakes.region_server import start_command

TASK = "projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c3"
FIRST_SUPERVISOR = "k1"
MARGIN = LeaseMargin(kill_ms=2_000, delta_ms=1_000)


@dataclass
class CoreHarness:
    """A core with its journal rows, its messages to the region, and its other external effects."""

    site: str = "DE/DE-HE/fra1"
    slots: int = 10
    clock: FakeClock = field(default_factory=FakeClock)
    rows: dict[tuple[str, str], object] = field(default_factory=dict)
    effects: list[ExternalEffect] = field(default_factory=list)
    sent: list[FromAgent] = field(default_factory=list)
    session: int = 0

    def __post_init__(self) -> None:
        self.core = self._load()

    def _load(self) -> AgentCore:
        node = NodeSettings(site=self.site, slots=self.slots, margin=MARGIN)
        loaded = [LoadedRow(kind, key, value) for (kind, key), value in self.rows.items()]
        return AgentCore(loaded, self.clock.now(), node=node)

    def handle(self, event: Event | Tick) -> list[object]:
        """Handle an event. Return its messages and other external effects, in order."""
        emitted: list[object] = []
        for effect in self.core.handle(event, self.clock.now()):
            match effect:
                case Write(kind=kind, key=key, value=value):
                    self.rows[kind, key] = value
                case Erase(kind=kind, key=key):
                    self.rows.pop((kind, key), None)
                case ToRegion(session=session, message=message):
                    assert session == self.session, "message for a closed session"
                    self.sent.append(message)
                    emitted.append(message)
                case _:
                    self.effects.append(effect)
                    emitted.append(effect)
        return emitted

    def attach(self) -> list[object]:
        """Open a region session and acknowledge its first heartbeat."""
        return self.welcome() + self.heartbeat()

    def heartbeat(self) -> list[object]:
        """Send a heartbeat and acknowledge it without a lease."""
        self.handle(HeartbeatSent(seq=0, sent_ns=self.clock.now().boot_ns))
        return self.lease(0, 0)

    def welcome(self) -> list[object]:
        """Open a new region session."""
        self.session += 1
        return self.handle(
            RegionUp(
                session=self.session,
                jurisdiction="DE/DE-HE/fra1",
                margin=MARGIN,
                heartbeat_ms=2_000,
            )
        )

    def connect_supervisor(
        self, *processes: ObservedProcess, incarnation: str = FIRST_SUPERVISOR
    ) -> list[object]:
        """Connect a supervisor that has these processes."""
        return self.handle(SupervisorUp(incarnation=incarnation, processes=processes))

    def ready(self) -> "CoreHarness":
        """Connect a supervisor and the region."""
        self.connect_supervisor()
        self.attach()
        return self

    def restart(self) -> None:
        """Replace the core with one that is loaded from the rows."""
        self.core = self._load()

    def receive(self, message: FromRegionToAgent) -> list[object]:
        """Deliver a message from the region."""
        return self.handle(RegionMessage(session=self.session, message=message))

    def start(self, **changes: Any) -> StartRun:
        """Deliver a start command and return it."""
        command = self.command(**changes)
        self.receive(command)
        return command

    def command(self, task: str = TASK, **changes: Any) -> StartRun:
        """Build a start command."""
        return start_command(task, ["true"], **changes)

    def lease(self, seq: int, lease_ms: int) -> list[object]:
        """Acknowledge a heartbeat."""
        return self.receive(AgentLease(seq=seq, lease_ms=lease_ms))

    def stop(
        self, command: StartRun, outcome: Outcome = Outcome.CANCELLED, notice_ms: int = 1_000
    ) -> list[object]:
        """Deliver a stop command."""
        return self.receive(
            StopRun(
                task=command.task,
                token=command.token,
                outcome=outcome,
                reason="asked",
                notice_ms=notice_ms,
            )
        )

    def process(self, command: StartRun, **changes: Any) -> ObservedProcess:
        """Build the supervisor's view of a run."""
        fields: dict[str, Any] = {
            "key": key_of(command),
            "n": command.run,
            "boot_id": self.clock.now().boot_id,
            "pid": 4711,
            "started_ns": self.clock.now().boot_ns,
            **changes,
        }
        return ObservedProcess(**fields)

    def report_running(self, command: StartRun) -> ObservedProcess:
        """Report that the run's program started now."""
        process = self.process(command, running=True)
        self.handle(ProcessUpdated(process))
        return process

    def report_exit(self, process: ObservedProcess, **changes: Any) -> list[object]:
        """Report that the run's processes died now."""
        end = ProcessEnd(at_ns=self.clock.now().boot_ns, **{"exit_code": 0, **changes})
        ended = ObservedProcess(
            key=process.key,
            n=process.n,
            boot_id=process.boot_id,
            pid=process.pid,
            started_ns=process.started_ns,
            end=end,
        )
        return self.handle(ProcessUpdated(ended))

    def tick(self, seconds: float) -> list[object]:
        """Advance the clock and fire the timers that are due."""
        self.clock.advance(seconds)
        emitted: list[object] = []
        while self.core.deadline is not None and self.core.deadline <= self.clock.now().boot_ns:
            emitted += self.handle(Tick())
        return emitted

    def ack_all(self, command: StartRun) -> None:
        """Acknowledge all sent samples of a run, and its end if that was sent."""
        samples = self.samples(command)
        if samples:
            ack = AckUsage(task=command.task, token=command.token, interval=samples[-1].interval)
            self.receive(ack)
        if any(u.state is RunState.ENDED for u in self.updates(command)):
            self.receive(AckRun(task=command.task, token=command.token))

    def updates(self, command: StartRun) -> list[AgentRunUpdate]:
        """Return the status updates that were sent for a run."""
        return [m for m in self.sent if isinstance(m, AgentRunUpdate) and m.token == command.token]

    def end(self, command: StartRun) -> AgentRunUpdate:
        """Return the final update of a run."""
        return next(u for u in self.updates(command) if u.state is RunState.ENDED)

    def samples(self, command: StartRun) -> Sequence[UsageSample]:
        """Return a run's distinct samples. Assert that there are no gaps and resends match."""
        by_interval: dict[int, UsageSample] = {}
        for message in self.sent:
            if isinstance(message, UsageSample) and message.token == command.token:
                assert by_interval.setdefault(message.interval, message) == message
        assert list(by_interval) == list(range(1, len(by_interval) + 1))
        return list(by_interval.values())


def key_of(command: StartRun) -> RunKey:
    return RunKey(command.task, command.token)
