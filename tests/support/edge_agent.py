"""A core without a shell: rows kept as a store keeps them, effects sorted, time under control."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from edge_agent.domain.core import AgentCore, NodeSettings
from edge_agent.domain.events import (
    HeartbeatSent,
    Process,
    ProcessEnd,
    ProcessUpdated,
    RegionMessage,
    RegionUp,
    RunKey,
    SupervisorUp,
    ToRegion,
)
from edge_agent.domain.lease import LeaseMargin
from intertie.model.agent_session import (
    AckRun,
    AckUsage,
    AgentLease,
    AgentRunUpdate,
    StartRun,
    StopRun,
    UsageSample,
)
from intertie.model.states import Outcome, RunState
from intertie.runtime.effects import Erase, Tick, Write
from intertie.runtime.runtime import LoadedRow
from tests.support.clock import FakeClock
from tests.support.fakes.region_server import start_command

TASK = "projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c3"
BOOT_SUPERVISOR = "k1"
RESERVE = LeaseMargin(kill_ms=2_000, delta_ms=1_000)


@dataclass
class Desk:
    """See the module's text. The region and the supervisor are there unless a test takes them away."""

    site: str = "DE/DE-HE/fra1"
    slots: int = 10
    clock: FakeClock = field(default_factory=FakeClock)
    rows: dict[tuple[str, str], object] = field(default_factory=dict)
    outward: list[object] = field(default_factory=list)
    said: list[Any] = field(default_factory=list)
    link: int = 0

    def __post_init__(self) -> None:
        self.core = self._make()

    def _make(self) -> AgentCore:
        node = NodeSettings(site=self.site, slots=self.slots, margin=RESERVE)
        loaded = [LoadedRow(kind, key, value) for (kind, key), value in self.rows.items()]
        return AgentCore(loaded, self.clock.now(), node=node)

    def tell(self, event: object) -> list[object]:
        """One event; returns its outward effects."""
        fresh: list[object] = []
        for effect in self.core.handle(event, self.clock.now()):
            match effect:
                case Write(kind=kind, key=key, value=value):
                    self.rows[kind, key] = value
                case Erase(kind=kind, key=key):
                    self.rows.pop((kind, key), None)
                case ToRegion(session=link, message=message):
                    assert link == self.link, "a message by a link that is no more"
                    self.said.append(message)
                    fresh.append(message)
                case _:
                    self.outward.append(effect)
                    fresh.append(effect)
        return fresh

    def attach(self) -> list[object]:
        """The region welcomes us, and answers the first heartbeat."""
        return self.welcome() + self.heartbeat()

    def heartbeat(self) -> list[object]:
        """A heartbeat is answered, without a lease."""
        self.tell(HeartbeatSent(seq=0, sent_ns=self.clock.now().boot_ns))
        return self.lease(0, 0)

    def welcome(self) -> list[object]:
        """The region welcomes us on a new link."""
        self.link += 1
        return self.tell(
            RegionUp(
                session=self.link, jurisdiction="DE/DE-HE/fra1", margin=RESERVE, heartbeat_ms=2_000
            )
        )

    def supervisor(self, *processes: Process, incarnation: str = BOOT_SUPERVISOR) -> list[object]:
        """A supervisor answers."""
        return self.tell(SupervisorUp(incarnation=incarnation, processes=processes))

    def ready(self) -> "Desk":
        """Supervisor and region are there."""
        self.supervisor()
        self.attach()
        return self

    def restart(self) -> None:
        """The process dies and starts again with its rows."""
        self.core = self._make()

    def hear(self, message: Any) -> list[object]:
        """The region says something."""
        return self.tell(RegionMessage(session=self.link, message=message))

    def start(self, **changes: Any) -> StartRun:
        """The region orders a run."""
        order = self.order(**changes)
        self.hear(order)
        return order

    def order(self, task: str = TASK, **changes: Any) -> StartRun:
        """An order."""
        return start_command(task, ["true"], **changes)

    def lease(self, seq: int, lease_ms: int) -> list[object]:
        """The region answers a heartbeat."""
        return self.hear(AgentLease(seq=seq, lease_ms=lease_ms))

    def stop(
        self, order: StartRun, outcome: Outcome = Outcome.CANCELLED, notice_ms: int = 1_000
    ) -> list[object]:
        """The region stops a run."""
        return self.hear(
            StopRun(
                task=order.task,
                token=order.token,
                outcome=outcome,
                reason="asked",
                notice_ms=notice_ms,
            )
        )

    def process(self, order: StartRun, **changes: Any) -> Process:
        """What the supervisor says of a run."""
        fields: dict[str, Any] = {
            "key": key_of(order),
            "n": order.run,
            "boot_id": self.clock.now().boot_id,
            "pid": 4711,
            "started_ns": self.clock.now().boot_ns,
            **changes,
        }
        return Process(**fields)

    def runs(self, order: StartRun) -> Process:
        """The program runs, from now on."""
        process = self.process(order, running=True)
        self.tell(ProcessUpdated(process))
        return process

    def exits(self, process: Process, **changes: Any) -> list[object]:
        """The processes of a run are dead."""
        end = ProcessEnd(at_ns=self.clock.now().boot_ns, **{"exit_code": 0, **changes})
        ended = Process(
            key=process.key,
            n=process.n,
            boot_id=process.boot_id,
            pid=process.pid,
            started_ns=process.started_ns,
            end=end,
        )
        return self.tell(ProcessUpdated(ended))

    def tick(self, seconds: float) -> list[object]:
        """Time passes; what is due happens."""
        self.clock.advance(seconds)
        fresh: list[object] = []
        while self.core.deadline is not None and self.core.deadline <= self.clock.now().boot_ns:
            fresh += self.tell(Tick())
        return fresh

    def ack_all(self, order: StartRun) -> None:
        """The region acknowledges everything that it was told of a run."""
        samples = self.samples(order)
        if samples:
            ack = AckUsage(task=order.task, token=order.token, interval=samples[-1].interval)
            self.hear(ack)
        if any(u.state is RunState.ENDED for u in self.updates(order)):
            self.hear(AckRun(task=order.task, token=order.token))

    def updates(self, order: StartRun) -> list[AgentRunUpdate]:
        """What was said of the states of a run."""
        return [m for m in self.said if isinstance(m, AgentRunUpdate) and m.token == order.token]

    def end(self, order: StartRun) -> AgentRunUpdate:
        """The end of a run as it was told."""
        return next(u for u in self.updates(order) if u.state is RunState.ENDED)

    def samples(self, order: StartRun) -> Sequence[UsageSample]:
        """Distinct samples of a run, by number; a repeated one is the same."""
        found: dict[int, UsageSample] = {}
        for message in self.said:
            if isinstance(message, UsageSample) and message.token == order.token:
                assert found.setdefault(message.interval, message) == message
        assert list(found) == list(range(1, len(found) + 1))
        return list(found.values())


def key_of(order: StartRun) -> RunKey:
    return RunKey(order.task, order.token)
