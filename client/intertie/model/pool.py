"""Node capabilities, resource requests, and the summaries that regions advertise."""

from collections.abc import Mapping, Sequence
from typing import Self

from intertie.base.values import Value, changed, field
from intertie.model.checkpoint_rates import CheckpointRates
from intertie.model.forecast import Pressure
from intertie.model.grid import GridData

WHOLE = 1_000
"""The share of a whole device. Shares are in thousandths, so 250 is a quarter of a device."""
NO_TASKS = "tasks"
"""The key of `NodeCapability.problems` on a node that can run no task at all."""
LEVELS = ("nvlink", "rack", "block")
"""The network domains that can span nodes, smallest first. Each is a field of `Location`."""


class Device(Value, frozen=True, kw_only=True):
    """An accelerator, or a hardware partition of one. A position of -1 means none or unknown.

    Attributes:
        compute_capability: For NVIDIA, as in `sm_89`: 89 means 8.9. Otherwise 0.
        link: The type of its interconnect (see `intertie.model.tags`).
        link_group: Equal for the devices of a node that NVLink, HCCS or the like connects.
        link_bandwidth: GB/s to another device of that group, in both directions together.
        pcie_group: Equal for the devices below one PCIe switch.
        partition: The size of a hardware partition in thousandths of its device, otherwise 0.
        parent: The UUID of the device that a partition belongs to, if it is known.
        exclusive: It admits only one run, or does not report the memory of each process.
        unified_memory: Whether `memory` is a part of the host's memory.
    """

    index: int
    uuid: str
    vendor: str
    model: str
    architecture: str = ""
    compute_capability: int = 0
    memory: int = 0
    numa: int = -1
    healthy: bool = True
    link: str = ""
    link_group: int = -1
    link_bandwidth: int = 0
    pcie_group: int = -1
    partition: int = 0
    parent: str = ""
    exclusive: bool = False
    unified_memory: bool = False


class Location(Value, frozen=True, kw_only=True, order=True):
    """The network domains of a node, as its operator declares them. Empty means none.

    `nvlink` is an NVLink domain that spans nodes, and `fabric` is an RDMA network.
    """

    block: str = ""
    rack: str = ""
    nvlink: str = ""
    fabric: str = ""


class NodesAt(Value, frozen=True):
    """The number of nodes of a class at one location."""

    location: Location
    nodes: int


class Performance(Value, frozen=True):
    """What one device of a model can do, or one CPU core if `model` is `cpu`.

    `tflops` is dense matrix multiplication in BF16, or in FP32 on a CPU. `memory_bandwidth` is in
    GB/s. `source` is `measured` or `nominal`.
    """

    model: str
    partition: int
    tflops: float
    memory_bandwidth: float
    source: str

    @property
    def is_plausible(self) -> bool:
        """Whether both figures are within a range that hardware can have. NaN is not."""
        return all(1e-4 <= figure < 1e6 for figure in (self.tflops, self.memory_bandwidth))


class NodeCapability(Value, frozen=True, kw_only=True):
    """Hardware and software of a node. Sizes are in bytes, `cpu` in thousandths of a core.

    `software` maps a package (`python`, `cuda`, `driver`) to its version. `probe_details` records
    how each value was detected or why it is missing. The operator declares `location`,
    `network_bandwidth` (Gbit/s) and `storage_bandwidth` (GB/s).
    """

    cpu: int
    memory: int
    disk: int
    architecture: str
    devices: tuple[Device, ...] = ()
    software: Mapping[str, str] = field(default_factory=dict)
    numa_nodes: int = 1
    kernel: str = ""
    hostname: str = ""
    isolation: str = ""
    deployment: str = ""
    probe_details: Mapping[str, str] = field(default_factory=dict)
    location: Location = Location()
    network_bandwidth: float = 0.0
    storage_bandwidth: float = 0.0
    sandbox_tags: Mapping[str, str] = field(default_factory=dict)
    performance: tuple[Performance, ...] = ()
    problems: Mapping[str, str] = field(default_factory=dict)
    """The cause and the remedy of each part that does not work, and is therefore not offered."""
    features: tuple[str, ...] = ()
    """What its agent declares (`intertie.model.features`)."""
    slots: int = 0
    """How many runs it can hold, including those that only upload their files. 0 is no limit."""


class ResourceRequest(Value, frozen=True, kw_only=True, cache_hash=True):
    """Resources that a task needs on each of `nodes` distinct nodes, allocated all at once.

    Sizes are in bytes, `cpu` in thousandths of a core. An empty list allows all values.

    Attributes:
        sharing: Empty for whole devices. For a share of one device, the value of `Isolation`.
        fraction: The share in thousandths, or 0 if `device_memory` determines it.
        max_share: The thousandths that a quota has counted for a share, or 0. The share does not
            fit a device of which it would occupy more.
        link_bandwidth: The minimum GB/s between the devices of a rank.
        native: Whether the pool's own operator submitted the task. All others are guests.
        topology: The level of the domain that all ranks must share, if any.
        features: What the region and the agent must declare (`intertie.model.features`).
        only_nodes: The IDs of the only nodes that it may use. They are nodes of the task's home.
        never_nodes: The IDs of the nodes of its home that it must not use.
    """

    cpu: int
    memory: int
    disk: int
    devices: int = 0
    device_memory: int = 0
    device_models: tuple[str, ...] = ()
    device_vendors: tuple[str, ...] = ()
    architectures: tuple[str, ...] = ()
    software: tuple[str, ...] = ()
    requires: tuple[str, ...] = ()
    nodes: int = 1
    sharing: str = ""
    fraction: int = 0
    link_bandwidth: int = 0
    topology: str = ""
    preferred_topology: str = ""
    rdma: bool = False
    native: bool = False
    max_share: int = 0
    features: tuple[str, ...] = ()
    only_nodes: tuple[str, ...] = ()
    never_nodes: tuple[str, ...] = ()

    def allows_node(self, node_id: str) -> bool:
        """Return whether `only_nodes` and `never_nodes` allow a node."""
        is_named = not self.only_nodes or node_id in self.only_nodes
        return is_named and node_id not in self.never_nodes

    def as_guest(self) -> Self:
        """Return the request for a region other than the home, whose nodes may have equal IDs."""
        return changed(self, never_nodes=()) if self.never_nodes else self

    @property
    def device_millis(self) -> int:
        """The most thousandths of a device that one rank can hold, on any hardware."""
        return self.max_share or self.fraction or self.devices * WHOLE


class NodeClass(Value, frozen=True, kw_only=True):
    """Aggregate capacity of similar nodes in a region. `max_*` are the maxima of one node.

    `free_blocks` maps a number of free devices to a number of nodes: {1: 3, 8: 1} means three nodes
    with one free device and one node with eight. All nodes share `tags`, and `declared` names the
    tags that an operator set.

    `free_shares` maps free thousandths to a number of partly used devices. `max_linked` is the
    largest `Device.link_group`. A node with several kinds of devices is in one class for each, and
    all but one of those have `is_secondary`, so that its CPU and memory are counted once.
    """

    architecture: str
    vendor: str = ""
    model: str = ""
    nodes: int = 0
    max_cpu: int = 0
    max_memory: int = 0
    max_disk: int = 0
    max_devices: int = 0
    device_memory: int = 0
    free_cpu: int = 0
    free_memory: int = 0
    free_disk: int = 0
    free_blocks: Mapping[int, int] = field(default_factory=dict)
    software: Mapping[str, str] = field(default_factory=dict)
    tags: Mapping[str, str] = field(default_factory=dict)
    declared: tuple[str, ...] = ()
    partition: int = 0
    max_linked: int = 0
    link_bandwidth: int = 0
    free_shares: Mapping[int, int] = field(default_factory=dict)
    locations: tuple[NodesAt, ...] = ()
    is_secondary: bool = False
    saturated: int = 0
    """The number of saturated nodes. What is free on them is not counted."""
    startable: int = 0
    """How many of `nodes` are pilots that the region would start on demand."""
    cpu_per_device: int = 0
    """The least that a node offers for each whole device, or 0 if it is unknown."""
    memory_per_device: int = 0
    disk_per_device: int = 0
    features: tuple[str, ...] = ()
    """What both the region and the agents declare (`intertie.model.features`)."""

    @property
    def unified_memory(self) -> int:
        """The bytes of one device if they are a part of the host's memory, otherwise 0."""
        return self.device_memory if self.tags.get("unified_memory") == "true" else 0


class Capacity(Value, frozen=True, kw_only=True):
    """Sums over node classes. CPU is in thousandths of a core, and memory in bytes.

    `cpu` and `devices` are upper bounds: each node counts as the largest of its class.
    """

    nodes: int
    saturated: int
    startable: int
    cpu: int
    free_cpu: int
    free_memory: int
    devices: int
    free_devices: int

    @classmethod
    def of(cls, classes: Sequence[NodeClass]) -> Self:
        """Sum classes, counting each node once."""
        hosts = [each for each in classes if not each.is_secondary]
        return cls(
            nodes=sum(each.nodes for each in hosts),
            saturated=sum(each.saturated for each in hosts),
            startable=sum(each.startable for each in hosts),
            cpu=sum(each.nodes * each.max_cpu for each in hosts),
            free_cpu=sum(each.free_cpu for each in hosts),
            free_memory=sum(each.free_memory for each in hosts),
            devices=sum(each.nodes * each.max_devices for each in classes),
            free_devices=sum(n * nodes for c in classes for n, nodes in c.free_blocks.items()),
        )


class LendingLimit(Value, frozen=True, kw_only=True):
    """The most that one project may use at a time, or all guests if `project` is empty.

    `cpu` is in thousandths of a core, and `memory` in bytes.
    """

    project: str = ""
    cpu: int
    memory: int
    devices: int


class LendingTerms(Value, frozen=True, kw_only=True):
    """The part of a region's lending policy that the federation needs for routing.

    An empty list allows all values, and a duration of 0 means no limit. `left_*` are the resources
    still available to guests. `notice_ms` is the time that guest runs have to save their work.
    The federation's API does not show `limits`, which has the caps of all projects.
    """

    open: bool = True
    projects: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    data_classes: tuple[str, ...] = ()
    models: tuple[str, ...] = ()
    longest_run_ms: int = 0
    closes_in_ms: int = 0
    left_cpu: int = 0
    left_memory: int = 0
    left_devices: int = 0
    left_share: int = 0
    """Thousandths of a device, in addition to `left_devices`."""
    notice_ms: int = 0
    network: str = ""
    forbids_exec: bool = False
    banned_users: tuple[str, ...] = ()
    home_projects: tuple[str, ...] = ()
    reclaims_for_home: bool = False
    limits: tuple[LendingLimit, ...] = ()
    default_run_ms: int = 0
    longest_home_run_ms: int = 0
    booked_projects: tuple[str, ...] = ()
    """With `booked_users`, the holders of the active reservations. The API shows neither."""
    booked_users: tuple[str, ...] = ()


class UnavailableNodes(Value, frozen=True, kw_only=True):
    """Hardware that is quarantined, or off for maintenance. `classes` is empty if unknown."""

    reason: str
    classes: tuple[NodeClass, ...] = ()


class Summary(Value, frozen=True, kw_only=True):
    """Capacity that a region advertises. `revision` increases within an `incarnation`.

    `lending` is None if lending is unrestricted. `profile` is a `RegionProfile` as JSON.
    """

    region: str
    incarnation: str
    revision: int
    jurisdiction: str
    classes: tuple[NodeClass, ...] = ()
    queued: int = 0
    running: int = 0
    health: float = 1.0
    accepting: bool = True
    policy_sha256: str = ""
    lending: LendingTerms | None = None
    cached: Mapping[str, int] = field(default_factory=dict)
    profile: str = ""
    cpu_pressure: Pressure = Pressure()
    device_pressure: Pressure = Pressure()
    grid: GridData | None = None
    checkpoint_rates: CheckpointRates | None = None
    reservations_digest: int = 0
    unavailable: tuple[UnavailableNodes, ...] = ()
