"""Values that the clients return: regions, nodes, regional runs, outputs and log chunks.

Tasks, runs and plans are in `intertie.model`. Timestamps are UTC milliseconds (0 means unknown),
sizes are bytes, and `cpu` is in thousandths of a core.
"""

from intertie.api.federation.v1 import region_service_pb2
from intertie.api.regional.v1 import lending_pb2, pool_service_pb2
from intertie.base.values import Value
from intertie.errors import IntertieError
from intertie.model.failure import Attestation, Failure
from intertie.model.health import Health, Quarantine
from intertie.model.home_agreement import HomeAgreement
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.model.pool import NodeCapability, Summary
from intertie.model.pool_overview import Availability
from intertie.model.run_conditions import RunCondition, StagingProgress
from intertie.model.states import Outcome, Reachability, RegionState, RunState
from intertie.model.task import CheckpointRef, OutputTree, Task, TaskEvent, Wait
from intertie.model.telemetry import NodeTelemetry
from intertie.model.token import Token
from intertie.wire.mapping import mapper


class Rtt(Value, frozen=True, kw_only=True):
    """Round-trip times from `origin` to `region`, measured by `origin`."""

    origin: str
    region: str
    measured: bool = False
    p50_us: int = 0
    p95_us: int = 0
    samples: int = 0
    lost: int = 0
    age_ms: int = 0


class Region(Value, frozen=True, kw_only=True):
    """A region as the federation sees it. `summary` is None until the region reports one.

    `bandwidth` is in bytes per second from the federation; 0 means unknown. `bandwidth_age_ms` is
    -1 if it was not measured. With `only_lends`, it belongs to another federation.
    """

    name: str
    state: RegionState
    reachability: Reachability
    jurisdiction: str = ""
    seen_ms: int = 0
    software: str = ""
    summary: Summary | None = None
    assigned_runs: int = 0
    state_reason: str = ""
    state_actor: str = ""
    until_ms: int = 0
    beacon: str = ""
    gateway: str = ""
    bandwidth: int = 0
    bandwidth_age_ms: int = -1
    coordinates: str = ""
    homes: tuple[HomeAgreement, ...] = ()
    only_lends: bool = False

    @property
    def id(self) -> str:
        """The name without the `regions/` prefix."""
        return self.name.removeprefix("regions/")


class DeviceUser(Value, frozen=True, kw_only=True):
    """A task that holds `share` thousandths of the device with this index."""

    index: int
    task: str
    share: int


class Node(Value, frozen=True, kw_only=True):
    """A node as its region sees it."""

    name: str
    reachability: Reachability
    seen_ms: int = 0
    capability: NodeCapability | None = None
    free_cpu: int = 0
    free_memory: int = 0
    free_disk: int = 0
    free_devices: int = 0
    runs: int = 0
    unfenced_runs: int = 0
    incarnation: str = ""
    quarantine: Quarantine | None = None
    next: str = ""
    next_ms: int = 0
    device_users: tuple[DeviceUser, ...] = ()
    topology_error: str = ""
    health: Health | None = None
    device_health: tuple[Health, ...] = ()
    telemetry: NodeTelemetry | None = None
    owner_devices: tuple[int, ...] = ()
    saturated: tuple[str, ...] = ()
    missing_devices: tuple[str, ...] = ()
    reservation: str = ""
    is_reserved: bool = False
    availability: Availability | None = None
    version: str = ""

    @property
    def id(self) -> str:
        """The name without the `nodes/` prefix."""
        return self.name.removeprefix("nodes/")


class PoolRun(Value, frozen=True, kw_only=True):
    """A run as its region sees it. Each rank of a gang is a separate entry."""

    task: str
    token: Token
    state: RunState
    outcome: Outcome | None = None
    native: bool = False
    at_home: bool = False
    reclaimable: bool = False
    principal: str = ""
    user: str = ""
    node: str = ""
    queued_ms: int = 0
    started_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    message: str = ""
    checkpoint: CheckpointRef | None = None
    outputs: tuple[OutputTree, ...] = ()
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    rank: int = 0
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None


class Created(Value, frozen=True, gc=True):
    """The result for one spec of a batch: the task's full name or an error."""

    task: str = ""
    error: IntertieError | None = None


class WatchBatch(Value, frozen=True):
    """Task events, the current states of the changed tasks, and the token to resume from."""

    events: tuple[TaskEvent, ...]
    tasks: tuple[Task, ...]
    resume_token: str


class LogChunk(Value, frozen=True):
    """Raw log bytes of one run, starting at the absolute `offset`.

    If `omitted` is not 0, that many bytes are missing here and `data` is a marker line. `time_ms`
    is the UTC time of its first write, or 0 if the log has no times.
    """

    run: int
    stream: str
    offset: int
    data: bytes
    omitted: int = 0
    rank: int = 0
    time_ms: int = 0

    @property
    def end(self) -> int:
        """The offset at which the log continues."""
        return self.offset + (self.omitted or len(self.data))


REGION = mapper(Region, region_service_pb2.Region)
RTT = mapper(Rtt, region_service_pb2.Rtt)
NODE = mapper(Node, pool_service_pb2.Node)
POOL_RUN = mapper(PoolRun, pool_service_pb2.PoolRun)
LENDING = mapper(Lending, lending_pb2.Lending)
QUANTITY = mapper(Quantity, lending_pb2.Quantity)
RECLAIM = mapper(Reclaim, lending_pb2.Reclaim)
