"""Messages between an agent and its region (AgentSessionService.Attach). Durations in ms."""

from collections.abc import Mapping, Sequence

from intertie.model.pool import NodeCapability
from intertie.model.spec import RunSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointRef, StoredFile
from intertie.model.token import Token
from intertie.values import Value, field

MAX_OUTPUT_FILES = 10_000
MAX_OUTPUT_PATH_BYTES = 1_000_000


def output_list_error(paths: Sequence[str]) -> str:
    """Why the end of a run cannot name these files, empty if it can: it is one message."""
    if len(paths) > MAX_OUTPUT_FILES:
        return f"{len(paths)} files; the limit is {MAX_OUTPUT_FILES}"
    size = sum(len(path.encode()) for path in paths)
    if size > MAX_OUTPUT_PATH_BYTES:
        return f"their paths have {size} bytes; the limit is {MAX_OUTPUT_PATH_BYTES}"
    return ""


# --- agent -> region -----------------------------------------------------------------------------


class AgentRun(Value, frozen=True, kw_only=True):
    """One run that the agent still has, live or ended and not yet acknowledged."""

    task: str
    token: Token
    state: RunState
    needs_start_command: bool = False


class AgentHello(Value, frozen=True, kw_only=True):
    """First message: which node, since when, what it has, which runs it holds.

    `address` is a host name or IP address by which the other nodes of the region reach it.
    `machine` is the same over all boots of one machine, and another on another one.
    """

    node: str
    incarnation: str
    boot_id: str
    site: str
    software: str
    protocol_min: int
    protocol_max: int
    capability: NodeCapability
    runs: tuple[AgentRun, ...] = ()
    supervisor_incarnation: str = ""
    features: tuple[str, ...] = ()
    address: str = ""
    machine: str = ""


class Heartbeat(Value, frozen=True, kw_only=True):
    """The node lives and asks for its lease; `seq` comes back in the AgentLease."""

    seq: int
    free_disk: int = 0
    pressure: float = 0.0


class AgentRunUpdate(Value, frozen=True, kw_only=True):
    """The state of a run on the node; sent again until AckRun (for ENDED) answers.

    `started_ms`/`ended_ms` are UTC; `boot_ms` is the run time by the boot clock. `evidence` holds
    what the supervisor saw (oom, timeout, deadline, disk, stop reason, errno), for classification
    by the region.
    """

    task: str
    token: Token
    state: RunState
    pid: int = 0
    started_ms: int = 0
    ended_ms: int = 0
    boot_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    outcome: Outcome | None = None
    failure_class: FailureClass | None = None
    evidence: Mapping[str, str] = field(default_factory=dict)
    message: str = ""
    resumed_step: int = 0
    outputs: tuple[StoredFile, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    staged_bytes: int = 0
    total_bytes: int = 0


class UsageSample(Value, frozen=True, kw_only=True):
    """What a run used in one interval. Numbered from 1 without gaps per (task, token).

    [start_ms, end_ms) is UTC, `boot_ms` the same duration by the boot clock. `final` = the run's
    last.
    """

    task: str
    token: Token
    interval: int
    start_ms: int
    end_ms: int
    boot_ms: int
    cpu_used_ms: int
    memory_peak: int
    final: bool = False


class CheckpointOffer(Value, frozen=True, kw_only=True):
    """A complete checkpoint is in the region's blob root; commit it if the token still holds."""

    task: str
    token: Token
    step: int
    manifest: str
    size: int
    written_boot_ms: int = 0
    final: bool = False
    """Whether the snapshot was taken after the processes ended."""
    logs_only: bool = False
    """Only log files differ from the snapshot before, so the fallback stays as it is."""


class AgentByteChunk(Value, frozen=True, kw_only=True):
    """A chunk of a live log; see `intertie.model.federation_session.Bytes`."""

    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str = ""
    error_message: str = ""


# --- region -> agent -----------------------------------------------------------------------------


class AgentWelcome(Value, frozen=True, kw_only=True):
    """Answer to AgentHello: the session, and the intervals to keep.

    `kill_ms` is within which the region counts on a kill being verified (0 = it does not say),
    `delta_ms` the margin of every lease.
    """

    region: str
    incarnation: str
    software: str
    protocol: int
    heartbeat_ms: int
    jurisdiction: str
    features: tuple[str, ...] = ()
    kill_ms: int = 0
    delta_ms: int = 0


class AgentLease(Value, frozen=True, kw_only=True):
    """Answer to a Heartbeat: from when heartbeat `seq` was sent, `move` runs may go on for
    `lease_ms`.

    It is min(agent lease, what remains of the federation's), see safety.md; 0 = no lease now.
    """

    seq: int
    lease_ms: int


class StartRun(Value, frozen=True, kw_only=True):
    """Start a run. Everything that the agent needs; sizes in bytes, `cpu` in thousandths.

    `master` is host:port at which the ranks of a gang meet, empty where there is one rank.
    """

    task: str
    run: int
    token: Token
    index: int
    rank: int
    nodes: int
    execution: RunSpec
    """The task's `run` section, resolved by the region and passed unchanged to the task driver.

    The chosen variant is applied. `env` includes the region's variables, `files` includes the
    inputs, and `timeout` is the time limit of this run (0 for none).
    """
    outputs: tuple[str, ...]
    cpu: int
    memory: int
    disk: int
    devices: tuple[int, ...]
    is_move: bool
    lease_ms: int
    checkpoint_interval_ms: int
    checkpoint: CheckpointRef | None
    checkpoint_settle_ms: int = 0
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    master: str = ""
    started_ms: int = 0


class StopRun(Value, frozen=True, kw_only=True):
    """Stop a run: notice, then kill. `outcome` is what the end will count as."""

    task: str
    token: Token
    outcome: Outcome
    reason: str
    notice_ms: int


class AckRun(Value, frozen=True, kw_only=True):
    """The end of a run and all of its samples are durable at the region: forget it."""

    task: str
    token: Token


class AckUsage(Value, frozen=True, kw_only=True):
    """Samples up to `interval` are durable as pending usage."""

    task: str
    token: Token
    interval: int


class CheckpointVerdict(Value, frozen=True, kw_only=True):
    """Whether a checkpoint was committed, or refused (an older token or step)."""

    task: str
    token: Token
    step: int
    committed: bool
    reason: str = ""


class AgentRead(Value, frozen=True, kw_only=True):
    """Ask for a chunk of a live log. A negative offset counts from the end."""

    id: int
    task: str
    run: int
    stream: str
    offset: int
    limit: int
    wait_ms: int


FromAgent = AgentHello | Heartbeat | AgentRunUpdate | UsageSample | CheckpointOffer | AgentByteChunk
FromRegionToAgent = (
    AgentWelcome
    | AgentLease
    | StartRun
    | StopRun
    | AckRun
    | AckUsage
    | CheckpointVerdict
    | AgentRead
)
