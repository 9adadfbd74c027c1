"""Node capabilities, resource requests, and the summaries that regions advertise."""

from collections.abc import Mapping

from intertie.values import Value, field


class Device(Value, frozen=True, kw_only=True):
    """An accelerator. `link` is its interconnect type (see `intertie.model.tags`)."""

    index: int
    uuid: str
    vendor: str
    model: str
    architecture: str = ""
    memory: int = 0
    numa: int = -1
    healthy: bool = True
    link: str = ""


class NodeCapability(Value, frozen=True, kw_only=True):
    """Hardware and software of a node. Sizes are in bytes, `cpu` in thousandths of a core.

    `software` maps a package (`python`, `cuda`, `driver`) to its version. `probe_details` records
    how each value was detected or why it is missing.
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


class ResourceRequest(Value, frozen=True, kw_only=True):
    """Resources that a task needs on each of `nodes` distinct nodes, allocated all at once.

    Sizes are in bytes, `cpu` in thousandths of a core. An empty list allows all values.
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


class NodeClass(Value, frozen=True, kw_only=True):
    """Aggregate capacity of similar nodes in a region. `max_*` are the maxima of one node.

    `free_blocks` maps a number of free devices to a number of nodes: {1: 3, 8: 1} means three nodes
    with one free device and one node with eight. All nodes share `tags`, and `declared` names the
    tags that an operator set.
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
    free_blocks: Mapping[int, int] = field(default_factory=dict)
    software: Mapping[str, str] = field(default_factory=dict)
    tags: Mapping[str, str] = field(default_factory=dict)
    declared: tuple[str, ...] = ()


class LendingTerms(Value, frozen=True, kw_only=True):
    """The part of a region's lending policy that the federation needs for routing.

    An empty list allows all values, and a duration of 0 means no limit. `left_*` are the resources
    still available to guests. `notice_ms` is the time that guest runs have to save their work.
    Per-project limits stay private to the region.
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
    notice_ms: int = 0


class Summary(Value, frozen=True, kw_only=True):
    """Capacity that a region advertises. `revision` increases within an `incarnation`.

    `lending` is None if lending is unrestricted.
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
