"""The task spec, shared by the task file, the Python SDK and the protocol.

Numbers are integers in the unit of the field's type annotation. `intertie.sdk` converts text such
as `512MiB` and `5m`. `intertie.model.validate` checks a spec. See docs/reference/task-file.md.

Field names and defaults are part of the signed spec digest (ADR 5). Do not change them.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from intertie.base.values import Value, changed, field
from intertie.model.money import Money
from intertie.model.states import OnDisconnect


class Unit(StrEnum):
    """Base unit of a field: bytes (`2GiB`), milliseconds (`5m`) or thousandths (`1.5`)."""

    BYTES = "bytes"
    MILLIS = "milliseconds"
    MILLI = "thousandths"


Bytes = Annotated[int, Unit.BYTES]
Millis = Annotated[int, Unit.MILLIS]
Milli = Annotated[int, Unit.MILLI]


class Kind(StrEnum):
    """Kind of task. Except for `service` and `workspace`, it only selects defaults."""

    GENERIC = "generic"
    TRAINING = "training"
    FINE_TUNING = "fine_tuning"
    BATCH_INFERENCE = "batch_inference"
    SERVICE = "service"
    WORKSPACE = "workspace"


class Priority(StrEnum):
    """Priority class."""

    GUARANTEED = "guaranteed"
    NORMAL = "normal"
    OPPORTUNISTIC = "opportunistic"


class RunIf(StrEnum):
    """After which outcome of its `depends_on` tasks a task runs."""

    SUCCESS = "success"
    FAILURE = "failure"
    ALWAYS = "always"


class Objective(StrEnum):
    """What the router optimizes when several regions are feasible."""

    SUCCESS = "success"
    TIME = "time"
    COST = "cost"
    CARBON = "carbon"
    LATENCY = "latency"


class Isolation(StrEnum):
    """Whom a share of a device accepts as neighbors.

    `none` asks for no isolation and so shares memory only within its project. `soft` also accepts
    other projects that accept it, if the operator allows. `hw` needs a hardware partition.
    """

    HW = "hw"
    SOFT = "soft"
    NONE = "none"


class FileRef(Value, frozen=True, kw_only=True):
    """An entry of a directory tree: a regular file, a symbolic link or a directory.

    `symlink` is the target of a link. `hardlink` is the path of another file of the tree with the
    same inode; both have the digest and size. `mtime_ns` is 0 if unknown. A directory without it
    gets the default mode. In `run.files`, the directory `.` with a digest is an uploaded tree.
    """

    path: str
    sha256: str = ""
    size: Bytes = 0
    mode: int = 0o644
    mtime_ns: int = 0
    directory: bool = False
    symlink: str = ""
    hardlink: str = ""

    @property
    def is_file(self) -> bool:
        """Whether this is a regular file."""
        return not (self.directory or self.symlink)

    @property
    def is_tree(self) -> bool:
        """Whether `sha256` names the manifest of a work directory whose files have `size` bytes."""
        return self.directory and self.path == "."


class When(Value, frozen=True, kw_only=True):
    """Conditions for a variant. A node must satisfy all of them."""

    vendor: tuple[str, ...] = ()
    architecture: tuple[str, ...] = ()
    software: tuple[str, ...] = ()
    requires: tuple[str, ...] = ()


class Accelerators(Value, frozen=True, kw_only=True):
    """Accelerators per node: `count` whole devices, or a share of one.

    A share is a `fraction`, or a `memory` size without a count. Bandwidths are in GB/s.
    """

    count: int = 0
    memory: Bytes = 0
    model: tuple[str, ...] = ()
    vendor: tuple[str, ...] = ()
    fraction: Milli = 0
    isolation: Isolation = Isolation.NONE
    min_bandwidth: int = 0
    min_tflops: int = 0
    min_memory_bandwidth: int = 0
    runtime: str = ""

    @property
    def is_share(self) -> bool:
        """Whether this asks for a part of one device."""
        return bool(self.fraction or (self.memory and not self.count))


class Resources(Value, frozen=True, kw_only=True):
    """Resources per node. `cpu` in thousandths of a core. A size of 0 is unstated."""

    cpu: Milli = 0
    memory: Bytes = 0
    disk: Bytes = 0
    shm: Bytes = 0
    architecture: tuple[str, ...] = ()
    accelerators: Accelerators = Accelerators()

    @property
    def can_grow(self) -> bool:
        """Whether a size is left to `serverlib.rules.capability.sizing`."""
        has_devices = self.accelerators.count or self.accelerators.is_share
        return bool(has_devices) and not (self.cpu and self.memory and self.disk)

    def filled(self, cpu: int = 1000, memory: int = 512 << 20, disk: int = 1 << 30) -> "Resources":
        """Replace the unstated sizes, by default with those of a task without accelerators."""
        return changed(
            self, cpu=self.cpu or cpu, memory=self.memory or memory, disk=self.disk or disk
        )


class Topology(Value, frozen=True, kw_only=True):
    """Required and preferred network proximity of the ranks of a gang."""

    required: str = ""
    preferred: str = ""


class GangDirectories(StrEnum):
    """Each new gang has `exact`, which tells it from a stored one whose files were merged."""

    EXACT = "exact"
    MERGED = "merged"


class Gang(Value, frozen=True, kw_only=True):
    """Runs a task on several nodes, which are allocated all at once."""

    nodes: int = 1
    topology: Topology = Topology()
    rdma: bool = False
    shared: tuple[str, ...] | None = None
    directories: GangDirectories | None = None
    end_with_rank0: bool = False
    independent: bool = False


class PythonSpec(Value, frozen=True, kw_only=True):
    """A Python environment that the node builds (docs/tasks/environments.md)."""

    requirements: tuple[str, ...] = ()
    file: str = ""
    version: str = ""
    extras: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    cache_key: str = ""

    @property
    def is_conda(self) -> bool:
        """Whether `file` is a conda environment file."""
        return self.file.endswith((".yml", ".yaml"))


class BuildSpec(Value, frozen=True, kw_only=True):
    """A script whose changes to the image are cached as a layer (docs/tasks/builds.md)."""

    script: str = ""
    files: tuple[str, ...] = ()
    cache_key: str = ""


class Variant(Value, frozen=True, kw_only=True):
    """One way to run a task, on certain hardware or software (docs/tasks/variants.md).

    `env` is added to `run.env`. Each other field that is set replaces the task's as a whole.
    """

    when: When
    command: tuple[str, ...] = ()
    image: str = ""
    resources: Resources | None = None
    name: str = ""
    python: PythonSpec | None = None
    build: BuildSpec | None = None
    setup: str = ""
    env: Mapping[str, str] = field(default_factory=dict)
    gang: Gang | None = None
    speed: Milli = 0


class RunSpec(Value, frozen=True, kw_only=True):
    """The command to run, with its environment and files.

    `command` is the argument list. With `shell`, it is a single script for bash. The client
    uploads `workdir`, adds its tree to `files` and then clears it.
    """

    command: tuple[str, ...] = ()
    shell: bool = False
    image: str = ""
    entrypoint: tuple[str, ...] = ()
    image_pull_secret: str = ""
    python: PythonSpec | None = None
    build: BuildSpec | None = None
    setup: str = ""
    variants: tuple[Variant, ...] = ()
    workdir: str = ""
    files: tuple[FileRef, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    secrets: tuple[str, ...] = ()
    secret_scope: str = ""
    network: str = ""
    timeout: Millis = 0
    cwd: str = ""
    user: str = ""
    caches: tuple[str, ...] = ()
    public_env: tuple[str, ...] = ()


class Placement(Value, frozen=True, kw_only=True):
    """Allowed, excluded and preferred regions, and allowed and excluded nodes of the home."""

    only: tuple[str, ...] = ()
    never: tuple[str, ...] = ()
    prefer: tuple[str, ...] = ()
    spill_after: Millis = 0
    spread: bool = False
    only_nodes: tuple[str, ...] = ()
    never_nodes: tuple[str, ...] = ()


class Link(Value, frozen=True, kw_only=True):
    """A TCP port of another task that appears on this task's loopback (docs/tasks/links.md)."""

    task: str
    port: int
    local_port: int = 0
    max_rtt: Millis = 0
    keep_running: bool = False

    @property
    def listen_port(self) -> int:
        """The port on this task's loopback."""
        return self.local_port or self.port


HERE = "here"
"""Value of `latency.origin` for the client's location. The client measures the round trips."""


class MeasuredRtt(Value, frozen=True, kw_only=True):
    """The p95 round trip from the client to a region, rounded up to milliseconds."""

    region: str
    p95: Millis


class Latency(Value, frozen=True, kw_only=True):
    """Limit on the p95 round-trip time from `origin`: a region ID, `lat,lon`, or `here`.

    `measured` holds the client's measurements for `here`, ordered by region ID.
    """

    origin: str = ""
    max_rtt: Millis = 0
    allow_estimated: bool = False
    measured: tuple[MeasuredRtt, ...] = ()


class DataItem(Value, frozen=True, kw_only=True):
    """An input file. `at` lists the regions that already have a copy."""

    name: str
    uri: str = ""
    size: Bytes = 0
    at: tuple[str, ...] = ()
    data_class: str = ""
    mode: str = ""
    path: str = ""


class IfUnavailable(StrEnum):
    """What a task does when its checkpoint exists but cannot be fetched."""

    WAIT = "wait"
    RESTART = "restart"


class RestoreScope(StrEnum):
    """The values of the removed field `checkpoint.restore`."""

    ALL = "all"
    OWN = "own"


class CheckpointSpec(Value, frozen=True, kw_only=True):
    """Checkpoint settings (docs/tasks/checkpoints.md).

    `copies` counts the region that wrote a snapshot. None means 2 where that is possible.
    """

    uri: str = ""
    interval: Millis = 0
    settle: Millis = 0
    write_time: Millis = 0
    size: Bytes = 0
    portable: bool = False
    if_unavailable: IfUnavailable = IfUnavailable.WAIT
    copies: int | None = None
    restore: RestoreScope = RestoreScope.ALL
    shards: tuple[str, ...] = ()
    ignore: tuple[str, ...] = ()
    max_requeues: int = 0
    always_restore: bool = False


REMOVED_FIELDS = frozenset({(CheckpointSpec, "restore"), (CheckpointSpec, "shards")})
"""Fields that a task file cannot have. They stay declared, because signed specs contain them."""


class OutputSpec(Value, frozen=True, kw_only=True):
    """An output that the region keeps. `path` is relative to the output directory."""

    path: str = ""
    uri: str = ""


class TransferBasis(Value, frozen=True, kw_only=True):
    """The legal basis for a data transfer."""

    basis: str = ""
    reference: str = ""
    expires: str = ""


class Residency(Value, frozen=True, kw_only=True):
    """Zones or jurisdiction paths in which the task and its data may be."""

    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    data_class: str = ""
    transfer_basis: TransferBasis = TransferBasis()
    allow_relay: bool = False


class Tolerance(Value, frozen=True, kw_only=True):
    """Interruption, retry and deadline settings. `deadline` counts from submission."""

    interruptible: bool = False
    on_disconnect: OnDisconnect | None = None
    """Read it through `intertie.model.disconnect.disconnect_policy`, which applies the default."""
    move_after: Millis | None = None
    max_attempts: int = 3
    retry_on_exit_codes: tuple[int, ...] = ()
    deadline: Millis = 0
    hang_timeout: Millis = 0
    max_memory: Bytes = 0
    reclaimable: bool | None = None


class Budget(Value, frozen=True, kw_only=True):
    """Cost limits."""

    total: Money | None = None
    per_hour: Money | None = None


class Estimate(Value, frozen=True, kw_only=True):
    """Expected run time, and the device model `on` which it was measured."""

    duration: Millis = 0
    on: str = ""


class Parameter(Value, frozen=True, kw_only=True):
    """One dimension of an array's matrix: an environment variable and its values."""

    name: str
    values: tuple[str, ...]


class ServiceProtocol(StrEnum):
    """What a service's replicas speak: HTTP/1.1, or gRPC over HTTP/2. Both without TLS."""

    HTTP = "http"
    GRPC = "grpc"


class ServiceAffinity(StrEnum):
    """How a gateway chooses a replica: the least busy one, or one for each conversation."""

    NONE = "none"
    PROMPT = "prompt"


class Readiness(Value, frozen=True, kw_only=True):
    """A replica is ready when `GET path` succeeds or, without a path, when its port is open."""

    path: str = ""
    timeout: Millis = 600_000


class RegionReplicas(Value, frozen=True, kw_only=True):
    """Bounds on the number of a service's replicas in one region."""

    name: str
    min: int = 0
    max: int | None = None

    @property
    def bounds(self) -> tuple[int, int]:
        """The minimum and the maximum, with defaults applied."""
        return self.min, max(1, self.min) if self.max is None else self.max


class Replicas(Value, frozen=True, kw_only=True):
    """Bounds on the number of a service's replicas. If `regions` is set, only those serve."""

    min: int | None = None
    max: int | None = None
    regions: tuple[RegionReplicas, ...] = ()

    @property
    def bounds(self) -> tuple[int, int]:
        """The minimum and the maximum over all regions, with defaults applied."""
        high = sum(region.bounds[1] for region in self.regions) if self.regions else None
        high = high if self.max is None else self.max
        low = int(high != 0) if self.min is None else self.min
        low = max(low, sum(region.min for region in self.regions)) if self.regions else low
        return low, max(1, low) if high is None else high


class ServiceSpec(Value, frozen=True, kw_only=True):
    """How a service receives requests and scales (docs/tasks/services.md)."""

    port: int = 8000
    protocol: ServiceProtocol = ServiceProtocol.HTTP
    readiness: Readiness = Readiness()
    replicas: Replicas = Replicas()
    concurrency: int = 8
    idempotent: bool = False
    max_rtt: Millis = 0
    queue_timeout: Millis = 300_000
    request_timeout: Millis = 600_000
    scale_down_after: Millis = 300_000
    wait_cost: int = 20
    models: tuple[str, ...] = ()
    affinity: ServiceAffinity = ServiceAffinity.NONE
    public: bool = False
    cors: tuple[str, ...] = ()
    websockets: int = 256
    all_paths: bool = False


class WorkspaceSpec(Value, frozen=True, kw_only=True):
    """When a workspace stops and expires (docs/tasks/workspaces.md)."""

    idle_timeout: Millis = 3_600_000
    retention: Millis = 30 * 86_400_000
    jupyter: bool = False


class PayloadRef(Value, frozen=True, kw_only=True):
    """Identifies a payload that regions store (`intertie.rules.residency.payload`)."""

    sha256: str = ""
    regions: tuple[str, ...] = ()
    salt: str = ""
    features: tuple[str, ...] = ()


class ScheduleSpec(Value, frozen=True, kw_only=True):
    """The times at which a task runs again."""

    cron: str
    time_zone: str = ""
    paused: bool = False


class TaskSpec(Value, frozen=True, kw_only=True):
    """Describes what to run, which resources it needs and where it may run.

    See docs/reference/task-file.md.
    """

    name: str = ""
    project: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    array: int = 0
    indexes: str = ""
    matrix: tuple[Parameter, ...] = ()
    max_parallel: int = 0
    depends_on: tuple[str, ...] = ()
    run_if: RunIf = RunIf.SUCCESS
    allow_failed_members: bool = False
    start_at: str = ""
    schedule: ScheduleSpec | None = None
    connect: tuple[Link, ...] = ()
    kind: Kind = Kind.GENERIC
    run: RunSpec
    resources: Resources = Resources()
    gang: Gang | None = None
    requires: tuple[str, ...] = ()
    placement: Placement = Placement()
    latency: Latency | None = None
    data: tuple[DataItem, ...] = ()
    model_weights: tuple[DataItem, ...] = ()
    checkpoint: CheckpointSpec | None = None
    resume_from: str = ""
    accept_writers: tuple[str, ...] = ()
    allow_submit: bool = False
    submit_limit: Money | None = None
    outputs: tuple[OutputSpec, ...] = ()
    residency: Residency = Residency()
    tolerance: Tolerance = Tolerance()
    objective: Objective = Objective.SUCCESS
    budget: Budget | None = None
    estimate: Estimate | None = None
    priority: Priority = Priority.NORMAL
    service: ServiceSpec | None = None
    workspace: WorkspaceSpec | None = None
    payload: PayloadRef | None = None

    @property
    def max_requeues(self) -> int:
        """How often the task continues after a run has reached its time limit."""
        return self.checkpoint.max_requeues if self.checkpoint is not None else 0

    @property
    def total_timeout(self) -> Millis:
        """The time that `run.timeout` allows over all requeues, or 0 for no limit."""
        return self.run.timeout * (1 + self.max_requeues)
