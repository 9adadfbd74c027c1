"""Messages between an agent and its region (AgentSessionService.Attach).

proto/intertie/api/agent/v1/session.proto documents every field.
"""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.debug import DialBack
from intertie.model.failure import Diagnosis
from intertie.model.health import CheckDevices, DeviceReport
from intertie.model.pool import NodeCapability
from intertie.model.run_conditions import RunCondition, StagingProgress
from intertie.model.run_record import InstalledSoftware
from intertie.model.sharing import GangSharing
from intertie.model.site_network import SiteNetwork
from intertie.model.spec import DataItem, Link, OutputSpec, RunSpec, ServiceSpec, WorkspaceSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointRef, KeepSnapshots, OutputTree, StoredFile
from intertie.model.telemetry import NodeTelemetry
from intertie.model.token import Token
from intertie.model.unix_accounts import RegionVolume
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.evidence import Evidence
from serverlib.model.pilots import PilotStatus

UNCHANGED = "UNCHANGED"
"""The reason of a verdict on snapshots that add nothing to the checkpoint."""
OUT_OF_STEP = "OUT_OF_STEP"
"""The verdict on snapshots between which the ranks of a gang have saved again."""


# --- agent -> region -----------------------------------------------------------------------------


class AgentRun(Value, frozen=True, kw_only=True):
    """A run that is active on the node, or that has ended and is not acknowledged yet."""

    task: str
    token: Token
    state: RunState
    needs_start_command: bool = False


class AgentHello(Value, frozen=True, kw_only=True):
    """First message of a session. Identifies the node and lists its resources and runs.

    `address` is the host name or IP address at which other nodes of the region reach this one.
    `machine` identifies the machine across reboots.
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
    address: str = ""
    machine: str = ""
    service_port: int = 0
    telemetry: NodeTelemetry | None = None
    pilot: PilotStatus | None = None
    changes_time_limits: bool = True
    """Always set, because a region of 0.7 requires it. Add no flags (ADR 71)."""


class Heartbeat(Value, frozen=True, kw_only=True):
    """Reports that the node is alive and requests a lease. AgentLease echoes `seq`."""

    seq: int
    telemetry: NodeTelemetry | None = None
    cached: Mapping[str, int] = field(default_factory=dict)
    has_cached: bool = False


class HomeLeaseStatus(Value, frozen=True, kw_only=True):
    """Acknowledges ExtendHomeLease, or reports that the supervisor has given it up."""

    is_extended: bool


class TimeLimitSet(Value, frozen=True):
    """Confirms that the node enforces the limit of a SetTimeLimit."""

    task: str
    token: Token
    number: int


class AgentRunUpdate(Value, frozen=True, kw_only=True):
    """State of a run on the node. The agent resends an ENDED update until it receives AckRun.

    `started_ms` and `ended_ms` are UTC. `boot_ms` is the run time measured with the boot clock.
    `evidence` holds the supervisor's observations (out of memory, timeout, deadline, disk, stop
    reason, errno), for classifying the failure.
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
    evidence: Mapping[Evidence, str] = field(default_factory=dict)
    message: str = ""
    resumed_step: int = 0
    image_digest: str = ""
    pins: Mapping[str, str] = field(default_factory=dict)
    outputs: tuple[OutputTree, ...] = ()
    unmatched_outputs: tuple[int, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    diagnosis: Diagnosis | None = None
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None
    restore_bytes_per_s: int = 0
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    software: InstalledSoftware | None = None


class UsageSample(Value, frozen=True, kw_only=True):
    """Resource usage of a run in one interval, numbered from 1 without gaps per task and token.

    The interval is [start_ms, end_ms) in UTC, and `boot_ms` is its length measured with the boot
    clock. `final` marks the last sample of the run. `egress_total_bytes` counts from the start of
    the process. `energy_mj` is for the whole devices, even if the run has a fraction of one.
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
    disk_bytes: int = 0
    egress_total_bytes: int = 0
    energy_mj: int = 0
    memory: int = 0
    device_utilization: float | None = None
    device_memory: int | None = None


class CheckpointOffer(Value, frozen=True, kw_only=True):
    """Asks the region to commit a fully uploaded snapshot, if the token is still current."""

    task: str
    token: Token
    step: int
    manifest: str
    size: int
    written_boot_ms: int = 0
    final: bool = False
    """Whether the snapshot was taken after the processes ended."""
    logs_only: bool = False
    """Whether the program has only appended. The fallback is then kept."""
    instant_ms: int = 0
    """The instant that the ranks of a running gang have agreed on."""
    is_torn: bool = False
    """Whether the run ended within a save, and should resume from the snapshot before."""
    has_cut_save: bool = False
    """Whether a save in the snapshot is cut off."""
    is_on_trial: bool = False
    """Whether the run has restored a torn snapshot, and has completed no save since."""
    going_back_ms: int = 0
    """The work that returning to the last whole snapshot discards, with earlier returns to it."""
    has_failed_early: bool = False
    """Whether the run has failed at once, or before it completed a save."""
    is_partial: bool = False
    """Whether a part of the disk was left out, so that it is restored only on request."""
    starts_clean: bool = False
    """Whether the task has no checkpoint, so that this is only its last disk."""
    own_saves_checksum: int = 0
    has_shared_save: bool = False
    old_saves_bytes: int = 0
    """The part of `size` that looks like saves which a newer one has replaced."""
    final_save_ms: int = 0
    """The time from SIGTERM until the program last saved."""
    write_ms: int = 0
    upload_ms: int = 0
    """How long the rank's saves took to write, and to upload. 0 is unknown."""
    upload_bytes_per_s: int = 0
    is_announcement: bool = False
    """Whether the snapshot is still uploading, so that nothing is committed."""
    is_pinned: bool = False
    """In an announcement, whether the node can restore the snapshot from its own disk."""


class PreparationUpdate(Value, frozen=True, kw_only=True):
    """Progress of a PrepareRun. `build_cpu_ms` counts from its start."""

    task: str
    token: Token
    build_cpu_ms: int = 0
    is_done: bool = False
    has_failed: bool = False


class AgentByteChunk(Value, frozen=True, kw_only=True):
    """Response to AgentRead: a chunk of the log of an active run."""

    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str = ""
    error_message: str = ""
    end_offset: int = 0
    """Where the file ends at present, or 0 if that is unknown."""


# --- region -> agent -----------------------------------------------------------------------------


class AgentWelcome(Value, frozen=True, kw_only=True):
    """Response to AgentHello, with the timing settings of the session.

    `kill_ms` is the time within which the region expects a kill to be verified (0 if not
    specified). `delta_ms` is the safety margin of every lease.
    """

    region: str
    incarnation: str
    software: str
    protocol: int
    heartbeat_ms: int
    jurisdiction: str
    kill_ms: int = 0
    delta_ms: int = 0
    network: SiteNetwork | None = None
    volumes: tuple[RegionVolume, ...] = ()


class PartnerLease(Value, frozen=True, kw_only=True):
    """The two leases of an `AgentLease`, for the runs of one partner of the region."""

    partner: str
    lease_ms: int = 0
    long_lease_ms: int = 0


class AgentLease(Value, frozen=True, kw_only=True):
    """Response to Heartbeat: `move` runs may continue for `lease_ms` after heartbeat `seq` was
    sent.

    The lease never exceeds the rest of the region's own lease (docs/internals/guarantees.md). 0
    means no lease. `pilot_lease_ms` applies to the other runs of a pilot, and does not depend on
    the federation.
    """

    seq: int
    lease_ms: int
    pilot_lease_ms: int = 0
    long_lease_ms: int = 0
    """The lease of the runs that have a `StartRun.long_lease_ms`."""
    home_lease_ms: int = 0
    long_home_lease_ms: int = 0
    """The same two leases for runs at home. They do not depend on the federation."""
    ends_extension: bool = False
    partners: tuple[PartnerLease, ...] = ()
    """The only leases of the partners' runs."""


class ExtendHomeLease(Value, frozen=True, kw_only=True):
    """Extends the home lease before a planned stop, from the last acknowledged heartbeat."""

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
    device_share: int = 0
    is_move: bool
    lease_ms: int
    long_lease_ms: int = 0
    has_home_lease: bool = False
    save_ms: int = 0
    checkpoint_interval_ms: int
    checkpoint: CheckpointRef | None
    checkpoint_settle_ms: int = 0
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    master: str = ""
    endpoints: tuple[str, ...] = ()
    """A `RankEndpoint` for each rank, or empty if all ranks use the host's network."""
    addresses: tuple[str, ...] = ()
    gang_key: str = ""
    awaits_launch: bool = False
    shm: int = 0
    data: tuple[DataItem, ...] = ()
    model_weights: tuple[DataItem, ...] = ()
    exports: tuple[OutputSpec, ...] = ()
    checkpoint_uri: str = ""
    cache_keys: Mapping[str, str] = field(default_factory=dict)
    service: ServiceSpec | None = None
    started_ms: int = 0
    hang_timeout_ms: int = 0
    has_other_copy: bool = False
    may_idle: bool = False
    sharing: GangSharing | None = None
    """None for a single node, and if `is_merged_gang`."""
    workspace: WorkspaceSpec | None = None
    checkpoint_ignore: tuple[str, ...] = ()
    """Normalized patterns for `OutputPatterns`. The path `.` is the work directory."""
    has_checkpoint_section: bool = False
    always_restore: bool = False
    skips_driver_check: bool = False
    is_guest: bool = False
    at_home: bool = False
    asks_for_nvlink: bool = False
    reclaim_notice_ms: int = 0
    links: tuple[Link, ...] = ()
    principal: str = ""
    is_preparation: bool = False
    allow_submit: bool = False
    needs_rdma: bool = False
    announces_snapshot: bool = False
    pinned_token: Token | None = None
    account: str = ""
    pins: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_merged_gang(self) -> bool:
        """Whether it is a rank of a stored gang that this version cannot start (`is_merged`)."""
        return self.nodes > 1 and self.sharing is None


class PrepareRun(Value, frozen=True, kw_only=True):
    """Fills the node's caches for a command, for at most `limit_ms`. It starts nothing."""

    command: StartRun
    limit_ms: int


class CancelPreparation(Value, frozen=True, kw_only=True):
    """Stops a PrepareRun. Finished cache entries stay."""

    task: str
    token: Token


class ScheduleStop(Value, frozen=True, kw_only=True):
    """Announces a StopRun, so that the node stops the run in time even without its region."""

    task: str
    token: Token
    delay_ms: int = 0
    notice_ms: int = 0
    is_withdrawn: bool = False


class SetTimeLimit(Value, frozen=True):
    """Replaces `execution.timeout` of a run, unless the node has seen a higher `number`."""

    task: str
    token: Token
    number: int
    limit_ms: int


class LaunchRun(Value, frozen=True, kw_only=True):
    """Lets a rank start its process, because all ranks of its gang have staged."""

    task: str
    token: Token


class StopRun(Value, frozen=True, kw_only=True):
    """Stops a run, with a grace period of `notice_ms`. The run then ends with `outcome`."""

    task: str
    token: Token
    outcome: Outcome
    reason: str
    notice_ms: int


class AckRun(Value, frozen=True, kw_only=True):
    """Confirms that the region stored the end of a run and its samples. The agent may purge it."""

    task: str
    token: Token


class AckUsage(Value, frozen=True, kw_only=True):
    """Confirms that the region recorded all samples up to and including `interval`."""

    task: str
    token: Token
    interval: int


class CheckpointVerdict(Value, frozen=True, kw_only=True):
    """Response to CheckpointOffer. A stale token or step is rejected."""

    task: str
    token: Token
    step: int
    committed: bool
    reason: str = ""


class PurgeCache(Value, frozen=True, kw_only=True):
    """Asks the agent to drop the blobs and builds of deleted tasks, and compact its journal."""

    tasks: tuple[str, ...] = ()


class AgentRead(Value, frozen=True, kw_only=True):
    """Requests a chunk of the log of an active run. A negative offset counts from the end."""

    id: int
    task: str
    run: int
    stream: str
    offset: int
    limit: int
    wait_ms: int


FromAgent = (
    AgentHello
    | Heartbeat
    | HomeLeaseStatus
    | TimeLimitSet
    | DeviceReport
    | AgentRunUpdate
    | UsageSample
    | CheckpointOffer
    | AgentByteChunk
    | PilotStatus
    | PreparationUpdate
)
FromRegionToAgent = (
    AgentWelcome
    | AgentLease
    | ExtendHomeLease
    | StartRun
    | LaunchRun
    | PrepareRun
    | CancelPreparation
    | ScheduleStop
    | SetTimeLimit
    | SetIdleTimeout
    | KeepSnapshots
    | StopRun
    | AckRun
    | AckUsage
    | CheckpointVerdict
    | AgentRead
    | DialBack
    | PurgeCache
    | CheckDevices
)
