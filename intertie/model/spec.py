"""The task spec: what a person asks for (tasks.md).

One model for the YAML file, the Python SDK and the protobuf message. Numbers are integers in the
unit that the field's name or marker says; people write `512MiB` and `5m`, `intertie.sdk` parses
them. Fields that this version does not serve yet exist, so that their place is fixed;
`intertie.model.validate` refuses them by name, it never ignores them.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from intertie.model.money import Money
from intertie.model.states import OnDisconnect
from intertie.values import Value, field


class Unit(StrEnum):
    """How a person writes a number: `2GiB` (bytes), `5m` (milliseconds), `1.5` (thousandths)."""

    BYTES = "bytes"
    MILLIS = "milliseconds"
    MILLI = "thousandths"


Bytes = Annotated[int, Unit.BYTES]
Millis = Annotated[int, Unit.MILLIS]
Milli = Annotated[int, Unit.MILLI]


class Kind(StrEnum):
    """Kind of task: sets defaults, nothing else."""

    GENERIC = "generic"
    TRAINING = "training"
    FINE_TUNING = "fine_tuning"
    BATCH_INFERENCE = "batch_inference"
    SERVICE = "service"


class Priority(StrEnum):
    """Priority class."""

    GUARANTEED = "guaranteed"
    NORMAL = "normal"
    OPPORTUNISTIC = "opportunistic"


class Objective(StrEnum):
    """What the router prefers among regions that all may and can."""

    SUCCESS = "success"
    TIME = "time"
    COST = "cost"


class Isolation(StrEnum):
    """Floor of isolation between tasks on a device."""

    HW = "hw"
    SOFT = "soft"
    NONE = "none"


class FileRef(Value, frozen=True, kw_only=True):
    """An entry of a directory tree: a regular file, a symbolic link or an empty directory.

    `symlink` is the target of a link. `hardlink` is the path of another file of the tree with the
    same inode; both have the digest and size. `mtime_ns` is 0 if unknown.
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
        """Whether this is a regular file. Other entries have no blob and an empty `sha256`."""
        return not (self.directory or self.symlink)


class When(Value, frozen=True, kw_only=True):
    """When a variant applies: all given conditions must hold on the node."""

    vendor: tuple[str, ...] = ()
    architecture: tuple[str, ...] = ()
    software: tuple[str, ...] = ()


class Accelerators(Value, frozen=True, kw_only=True):
    """Accelerators per node."""

    count: int = 0
    memory: Bytes = 0
    model: tuple[str, ...] = ()
    vendor: tuple[str, ...] = ()
    fraction: Milli = 0
    isolation: Isolation = Isolation.NONE


class Resources(Value, frozen=True, kw_only=True):
    """Resources per node. `cpu` in thousandths of a core."""

    cpu: Milli = 1000
    memory: Bytes = 512 << 20
    disk: Bytes = 1 << 30
    shm: Bytes = 0
    architecture: tuple[str, ...] = ()
    accelerators: Accelerators = Accelerators()


class Variant(Value, frozen=True, kw_only=True):
    """What differs on a kind of hardware."""

    when: When
    command: tuple[str, ...] = ()
    image: str = ""
    resources: Resources | None = None


class RunSpec(Value, frozen=True, kw_only=True):
    """What is run. `command` is argv; with `shell` it has one string for `bash -e -c`.

    `workdir` is the directory that the client packs; after packing it is empty and `files` holds
    the digests. `function` is the digest of a pickled call, made by the SDK only.
    """

    command: tuple[str, ...] = ()
    shell: bool = False
    image: str = ""
    function: str = ""
    variants: tuple[Variant, ...] = ()
    workdir: str = ""
    files: tuple[FileRef, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    timeout: Millis = 0


class Topology(Value, frozen=True, kw_only=True):
    """Where the ranks of a gang must or should be near each other."""

    required: str = ""
    preferred: str = ""


class Gang(Value, frozen=True, kw_only=True):
    """Several nodes, all or nothing."""

    nodes: int = 1
    topology: Topology = Topology()
    rdma: bool = False


class Placement(Value, frozen=True, kw_only=True):
    """Wishes and bounds on where: regions, operators or zones."""

    only: tuple[str, ...] = ()
    never: tuple[str, ...] = ()
    prefer: tuple[str, ...] = ()
    spill_after: Millis = 0


HERE = "here"
"""As `latency.origin`: the place of the client, from which it measures itself."""


class MeasuredRtt(Value, frozen=True, kw_only=True):
    """The p95 round trip from the client to a region, rounded up to milliseconds."""

    region: str
    p95: Millis


class Latency(Value, frozen=True, kw_only=True):
    """Bound on the measured p95 round trip from `origin`: a region, `lat,lon`, or `here`.

    `measured` is what the client measured from `here`, in the order of the regions.
    """

    origin: str = ""
    max_rtt: Millis = 0
    allow_estimated: bool = False
    measured: tuple[MeasuredRtt, ...] = ()


class DataItem(Value, frozen=True, kw_only=True):
    """An input: what it is called, where it is, what class of data it is."""

    name: str
    uri: str = ""
    size: Bytes = 0
    at: tuple[str, ...] = ()
    data_class: str = ""
    mode: str = ""
    path: str = ""


class CheckpointSpec(Value, frozen=True, kw_only=True):
    """How the task saves its state: durations in ms, `size` in bytes."""

    uri: str = ""
    interval: Millis = 0
    settle: Millis = 0
    write_time: Millis = 0
    size: Bytes = 0


class OutputSpec(Value, frozen=True, kw_only=True):
    """A result: `path` below the output directory, kept by the region."""

    path: str = ""
    uri: str = ""


class TransferBasis(Value, frozen=True, kw_only=True):
    """The legal basis on which data may be moved."""

    basis: str = ""
    reference: str = ""
    expires: str = ""


class Residency(Value, frozen=True, kw_only=True):
    """Where the task and its data may be: zones or jurisdiction paths."""

    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    data_class: str = ""
    transfer_basis: TransferBasis = TransferBasis()
    allow_relay: bool = False


class Tolerance(Value, frozen=True, kw_only=True):
    """What the task can bear. `deadline` is a duration from submission."""

    interruptible: bool = False
    on_disconnect: OnDisconnect = OnDisconnect.STAY
    move_after: Millis = 600_000
    max_attempts: int = 3
    deadline: Millis = 0


class Budget(Value, frozen=True, kw_only=True):
    """A bound on cost."""

    total: Money | None = None
    per_hour: Money | None = None


class Estimate(Value, frozen=True, kw_only=True):
    """How long the work takes, and on which device model that was seen."""

    duration: Millis = 0
    on: str = ""


class TaskSpec(Value, frozen=True, kw_only=True):
    """What a person asks for. See the module's text and tasks.md for each field."""

    name: str = ""
    project: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    array: int = 0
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
    outputs: tuple[OutputSpec, ...] = ()
    residency: Residency = Residency()
    tolerance: Tolerance = Tolerance()
    objective: Objective = Objective.SUCCESS
    budget: Budget | None = None
    estimate: Estimate | None = None
    priority: Priority = Priority.NORMAL
