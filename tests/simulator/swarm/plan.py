"""A test plan: the cluster layout, the requests and the faults, as plain values.

A plan fully determines a simulation, so it can be stored, shrunk and replayed. Each part has its
own random stream, so removing a fault does not change the rest of the plan.
"""

from dataclasses import dataclass, field

from intertie.model.project import ProjectSettings
from intertie.model.spec import TaskSpec
from intertie.model.states import OnDisconnect
from intertie.model.task_updates import UpdateSettings
from tests.simulator.services.workload import Workload

PROJECT = "vision"
PROJECTS = (PROJECT, "speech", "robots")
PARTNER = "east"
"""What a region calls the other federation. Both use the same name."""
DEVICE_MODELS = {"nvidia": "h200", "amd": "mi300x"}


def request_number(task: str) -> int:
    """Return the number of the request that created a task. Clients encode it in the task ID."""
    return int(task.rpartition("/")[2].split("-")[2], 16)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlan:
    """A node. `cpu` is in millicores. `ppm` and `offset_ms` are its clock drift and offset."""

    id: str
    cpu: int = 2_000
    devices: int = 0
    vendor: str = "nvidia"
    ppm: int = 0
    offset_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionPlan:
    """A region and its nodes. `price` is in euros per core-hour, or 0 if it has no tariff."""

    id: str
    jurisdiction: str
    nodes: tuple[NodePlan, ...]
    price: int = 0
    ppm: int = 0
    offset_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault that starts at `at_ms` and lasts `for_ms` (0 means until the healing phase).

    `target` and `other` are host names. The unit of `magnitude` depends on the kind: a probability,
    a delay or a period.
    """

    kind: str
    at_ms: int
    for_ms: int = 0
    target: str = ""
    other: str = ""
    magnitude: float = 0.0
    is_permanent: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRequest:
    """A request from a user or an operator.

    `n` selects the task to act on, or the size of a reclaim. These kinds differ:

    - "end", "stop", "start", "discard", "raise_budget", "update": `n` is the submission's number.
    - "submit": any `n` above 0 selects a task to depend on. With `ms`, the task saves checkpoints
      and its first run takes that long. With `reads_upstream`, that task's outputs are an input.
    - "reserve": without `node`, all nodes; without `project`, maintenance. `n` of "unreserve" is
      its number.
    - "tariff", "grid": `n` is in euros per core-hour, or in grams of CO2e per kWh.
    - "name_home" is the side of a project's manager. "accept_home" and "refuse_home" are the
      side of the region's operator.
    - "add_partner" and "remove_partner": the operator of `region` begins or stops to lend it.
    - "policy": the federation sends all its regions revision `n` of its residency policy.
    """

    kind: str
    at_ms: int
    n: int = 0
    spec: TaskSpec | None = None
    region: str = ""
    node: str = ""
    ms: int = 0
    project: str = PROJECT
    settings: ProjectSettings = field(default_factory=ProjectSettings)
    on_disconnect: OnDisconnect | None = None
    protect_guests: bool = False
    reads_upstream: bool = False
    update: UpdateSettings | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultyParties:
    """A region, and a node of another region, that put false numbers into their messages.

    Attributes:
        refusal: The reason with which the region refuses every assignment, or "".
        failing_nodes: Nodes that fail every run before it starts.
        false_share: The share of their messages that have false numbers.
    """

    region: str
    node: str
    refusal: str
    failing_nodes: tuple[str, ...]
    false_share: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A complete simulation input.

    Faults are injected for `safety_ms`. They are then healed, and the cluster has at most
    `liveness_ms` to finish its work.
    """

    seed: int
    regions: tuple[RegionPlan, ...]
    faults: tuple[Fault, ...] = ()
    requests: tuple[ClientRequest, ...] = ()
    workload: Workload = field(default_factory=Workload)
    delay_ms: float = 2.0
    federation_ppm: int = 0
    replicas: int = 1
    """Number of federation replicas. Two or more share a database and an etcd cluster."""
    has_copies: bool = False
    """Whether the regions have gateways and hold copies for each other, as in every seed."""
    faulty: FaultyParties | None = None
    safety_ms: int = 60_000
    liveness_ms: int = 900_000
    sample_ms: int = 60_000
    """The length of a usage sample. Short ones let short runs sum several into one record."""
    borrowed: str = ""
    """The ID of one of `regions` that belongs to the other federation, with its nodes."""
    partner: "Plan | None" = None
    """The plan of that federation, which in turn borrows this one's first region."""

    @property
    def federations(self) -> tuple[str, ...]:
        """Host names of the federation replicas."""
        return ("federation", *(f"federation-{n}" for n in range(2, self.replicas + 1)))

    @property
    def hosts(self) -> tuple[str, ...]:
        """Names of all hosts."""
        nodes = (node.id for region in self.regions for node in region.nodes)
        return (*self.federations, *(region.id for region in self.regions), *nodes)
