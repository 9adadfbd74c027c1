"""A scripted node without real processes, for the single-region test harness."""

from dataclasses import dataclass, field

from intertie.model.features import declared_features
from intertie.model.pool import NodeCapability
from intertie.model.states import RunState
from intertie.model.token import Token
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.agent_session import AgentHello, AgentRun, StartRun

SMALL = NodeCapability(
    cpu=2000, memory=4 << 30, disk=10 << 30, architecture="x86_64", features=declared_features()
)


@dataclass
class ScriptedNode:
    """A node that obeys start commands, and ends runs when the test requests it.

    Attributes:
        is_mute: Drop all messages from the node.
        cannot_kill: A stop command leaves the process running, and the node reports that.
        reports_unknown_runs: Answer a stop command for a run that it does not have.
        stop_takes_ms: Time that a run needs to write a checkpoint, limited by the notice period.
        processes: Every process that the node has started.
        stopping: Time in ns at which each stopping run will end.
    """

    id: str
    incarnation: str = "a1"
    supervisor: int = 1
    capability: NodeCapability = SMALL
    runs: dict[str, StartRun] = field(default_factory=dict)
    is_up: bool = True
    session: int = 0
    lease_end_ns: int = 0
    received: list[object] = field(default_factory=list)
    is_mute: bool = False
    cannot_kill: bool = False
    reports_unknown_runs: bool = False
    stop_takes_ms: int = 0
    fence: dict[str, Token] = field(default_factory=dict)
    processes: list[tuple[str, Token]] = field(default_factory=list)
    started_ns: dict[str, int] = field(default_factory=dict)
    stopping: dict[str, int] = field(default_factory=dict)

    def start(self, command: StartRun, now_ns: int) -> bool:
        """Start a process unless its token is fenced. Return whether it was started."""
        fence = self.fence.get(command.task)
        if fence is not None and command.token <= fence:
            return False
        self.fence[command.task] = command.token
        self.runs[command.task] = command
        self.started_ns[command.task] = now_ns
        self.processes.append((command.task, command.token))
        return True

    def hello(self, *, lists_runs: bool = True) -> AgentHello:
        """Return the hello message. Without `lists_runs`, it predates the start commands."""
        runs = tuple(
            AgentRun(task=o.task, token=o.token, state=RunState.RUNNING)
            for o in self.runs.values()
            if lists_runs
        )
        return AgentHello(
            node=self.id,
            incarnation=self.incarnation,
            boot_id="b",
            site="CN/CN-JS/park",
            software="1",
            protocol_min=PROTOCOL_MAX,
            protocol_max=PROTOCOL_MAX,
            capability=self.capability,
            runs=runs,
            supervisor_incarnation=f"k{self.supervisor}",
        )
