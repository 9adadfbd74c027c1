"""The nodes of a region: their capacity, their allocated resources and their sessions.

Allocations are not stored. They follow from the placed runs and are rebuilt at startup.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from intertie.errors import IntertieError, Reason, error
from intertie.model.agent_session import AgentHello, FromRegionToAgent
from intertie.model.pool import Device, NodeCapability, NodeClass
from intertie.model.states import Reachability
from intertie.model.token import Token
from intertie.runtime.effects import Write
from intertie.values import Value
from regional.domain.effects import EffectBuffer, ToNode
from regional.domain.rows import METERED, SHARD
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.resources import NodeResources


class NodeRecord(Value, frozen=True, kw_only=True):
    """The stored row of a node. `until_ms` is `NodeAllocation.metered_until_ms`."""

    node: str
    until_ms: int


@dataclass(slots=True)
class NodeAllocation:
    """The runs that are placed on one node, connected or not, and the resources that they use."""

    is_known: bool = False
    """Whether the node has a stored `NodeRecord`."""
    metered_until_ms: int = 0
    """The end of the last interval of any run that has left the node.

    A run that is placed later is metered from this time on, so that the same resources are never
    billed twice (docs/safety.md, I8). One value per node is enough: its runs share one clock.
    """
    runs: dict[str, RegionRun] = field(default_factory=dict)
    unfenced: dict[str, RegionRun] = field(default_factory=dict)
    """Abandoned placements that may still be alive, by placement ID. They use resources too."""
    cpu: int = 0
    memory: int = 0
    disk: int = 0
    devices: set[int] = field(default_factory=set)
    unknown_devices: int = 0
    """Devices of placements that were reconstructed after a restore. Their indices are unknown."""

    @property
    def is_in_use(self) -> bool:
        """Whether any resources are allocated."""
        return bool(self.runs or self.unfenced)

    def put(self, run: RegionRun) -> bool:
        """Add or update a rank. Return whether it is new on this node."""
        assert run.is_live, "an ended run has no allocation"
        before = self.runs.get(run.key)
        if before is None:
            self._count(run, 1)
        else:
            assert before.resources == run.resources, "a placement keeps its resources"
            assert before.placement.devices == run.placement.devices, "and its devices"
        self.runs[run.key] = run
        return before is None

    def remove(self, key: str) -> RegionRun | None:
        """Remove and return a rank, if it is on this node."""
        run = self.runs.pop(key, None)
        if run is not None:
            self._count(run, -1)
        return run

    def add_unfenced(self, run: RegionRun) -> None:
        """Keep the resources of an abandoned placement allocated."""
        assert run.node, "a queued run has no allocation"
        if run.placement_id not in self.unfenced:
            self._count(run, 1)
        self.unfenced[run.placement_id] = run

    def remove_unfenced(self, placement: str) -> None:
        """Free the resources of an abandoned placement that is confirmed dead."""
        self._count(self.unfenced.pop(placement), -1)

    def _count(self, run: RegionRun, sign: int) -> None:
        resources, devices = run.resources, run.placement.devices
        if sign > 0:
            assert self.devices.isdisjoint(devices), f"a device of {run.node} is allocated twice"
            self.devices.update(devices)
        else:
            self.devices.difference_update(devices)
        self.unknown_devices += sign * (resources.devices - len(devices))
        self.cpu += sign * resources.cpu
        self.memory += sign * resources.memory
        self.disk += sign * resources.disk
        assert min(self.cpu, self.memory, self.disk) >= 0, "more was released than allocated"


@dataclass(slots=True)
class Node:
    """A node that has connected since the scheduler started. `_ns` fields use the boot clock."""

    hello: AgentHello
    session_id: int
    """0 while the node is disconnected."""
    lease_granted_ns: int
    allocation: NodeAllocation
    last_seen_ns: int = 0
    last_seen_ms: int = 0
    unknown: bool = False
    """Whether it has been unreachable for longer than `Timing.unknown_after_ms`."""
    first_seen_ns: int = 0
    outages: int = 0
    """How often it has become UNKNOWN."""
    tags: Mapping[str, str] = field(default_factory=dict)
    pending_ends: set[str] = field(default_factory=set)
    """Placements whose end the node must report, because it came back after being declared dead."""
    quarantined: bool = False
    has_unknown_runs: bool = False
    """Whether it reported runs that the restored store does not have."""
    orphans: set[tuple[str, Token]] = field(default_factory=set)
    """Task and token of such runs that are still alive although the restore did not adopt them."""
    class_key: tuple[str, ...] = field(init=False)
    """Equal for the nodes of one `NodeClass`."""

    def __post_init__(self) -> None:
        self.class_key = _class_key(self.hello.capability, self.tags)

    @property
    def id(self) -> str:
        """The node's ID."""
        return self.hello.node

    @property
    def is_schedulable(self) -> bool:
        """Whether new runs may be placed on the node."""
        return bool(self.session_id) and not (
            self.pending_ends or self.quarantined or self.has_unknown_runs or self.orphans
        )

    @property
    def reachability(self) -> Reachability:
        """The node's reachability as shown to operators."""
        if self.session_id:
            return Reachability.REACHABLE
        return Reachability.UNKNOWN if self.unknown else Reachability.UNREACHABLE

    @property
    def free_cpu(self) -> int:
        """Unallocated CPU, in thousandths of a core."""
        return self.hello.capability.cpu - self.allocation.cpu

    @property
    def free_memory(self) -> int:
        """Unallocated memory, in bytes."""
        return self.hello.capability.memory - self.allocation.memory

    @property
    def free_disk(self) -> int:
        """Unallocated disk, in bytes."""
        return self.hello.capability.disk - self.allocation.disk

    def free_devices(self) -> list[Device]:
        """Return the healthy devices that are not allocated."""
        if self.allocation.unknown_devices:
            return []
        in_use = self.allocation.devices
        return [d for d in self.hello.capability.devices if d.healthy and d.index not in in_use]

    def available(self) -> NodeResources:
        """Return a snapshot of the unallocated resources."""
        return NodeResources(
            self.id,
            self.free_cpu,
            self.free_memory,
            self.free_disk,
            tuple(self.free_devices()),
            self.hello.capability,
            self.tags,
            self.hello.address,
        )


@dataclass(eq=False)
class NodePool:
    """The nodes of the region and their allocations."""

    effects: EffectBuffer
    on_capacity_change: Callable[[], None]
    """Any component calls this when queued runs may have become schedulable."""

    def __post_init__(self) -> None:
        self.started_ns = self.effects.now.boot_ns
        """When the scheduler started. Nodes that have not connected count as last seen then."""
        self.nodes: dict[str, Node] = {}
        self.allocations: dict[str, NodeAllocation] = {}
        self.unreachable: set[str] = set()
        """Nodes that have disconnected, or that have runs and have not connected yet."""
        self.placed_runs = 0

    def load(self, row: NodeRecord) -> None:
        """Load a stored row."""
        allocation = self.allocation(row.node)
        allocation.metered_until_ms, allocation.is_known = row.until_ms, True

    def connected(self, node_id: str) -> Node | None:
        """Return a node if it has a session."""
        node = self.nodes.get(node_id)
        return node if node is not None and node.session_id else None

    def count_connected(self) -> int:
        """Return the number of nodes that have a session."""
        return sum(bool(node.session_id) for node in self.nodes.values())

    def missing_nodes(self) -> list[str]:
        """Return the nodes that have runs but have not connected since the scheduler started."""
        in_use = (node_id for node_id, allocation in self.allocations.items() if allocation.runs)
        return sorted(node_id for node_id in in_use if node_id not in self.nodes)

    def last_seen_ns(self, node_id: str) -> int:
        """Return when the last message from a node arrived (boot_ns)."""
        node = self.nodes.get(node_id)
        return node.last_seen_ns if node is not None else self.started_ns

    def available(self) -> list[NodeResources]:
        """Return the free resources of each schedulable node."""
        return [node.available() for node in self.nodes.values() if node.is_schedulable]

    def capacity(self) -> list[NodeResources]:
        """Return the total resources of each schedulable node."""
        return [
            NodeResources.of_empty_node(node.id, node.hello.capability, node.tags)
            for node in self.nodes.values()
            if node.is_schedulable
        ]

    def allocation(self, node_id: str) -> NodeAllocation:
        """Return the allocation of a node, creating an empty one if necessary."""
        allocation = self.allocations.get(node_id)
        if allocation is None:
            allocation = self.allocations[node_id] = NodeAllocation()
        return allocation

    def runs_on(self, node_id: str) -> list[RegionRun]:
        """Return a snapshot of the live ranks on a node."""
        return list(self.allocation(node_id).runs.values())

    def register(self, node_id: str) -> None:
        """Store that a node exists, so that a restored region waits for it."""
        allocation = self.allocation(node_id)
        if not allocation.is_known:
            allocation.is_known = True
            self._save_record(node_id, allocation)

    def allocate(self, run: RegionRun) -> None:
        """Add or update a placed rank. Only `RunStore` calls this."""
        self.placed_runs += self.allocation(run.node).put(run)

    def release(self, run: RegionRun) -> None:
        """Free the resources of a rank. Only `RunStore` calls this."""
        allocation = self.allocation(run.node)
        removed = allocation.remove(run.key)
        if removed is None:
            return
        self.placed_runs -= 1
        if removed.billing.metered_until_ms > allocation.metered_until_ms:
            allocation.metered_until_ms = removed.billing.metered_until_ms
            self._save_record(run.node, allocation)

    def send(self, node_id: str, message: FromRegionToAgent) -> None:
        """Send a message, or drop it if the node is disconnected. Reconnecting repairs the loss."""
        node = self.connected(node_id)
        if node is not None:
            self.effects.emit(ToNode(node=node_id, session_id=node.session_id, message=message))

    def _save_record(self, node_id: str, allocation: NodeAllocation) -> None:
        record = NodeRecord(node=node_id, until_ms=allocation.metered_until_ms)
        self.effects.emit(Write(SHARD, METERED, node_id, record))


def node_not_found_error(node_id: str) -> IntertieError:
    """Return the error for a request that names an unknown node."""
    message = f"There is no node {node_id[:63]}."
    return error(Reason.NOT_FOUND, message, remedy="List the nodes: intertie node list.")


def node_classes(nodes: Iterable[Node], declared: Iterable[str] = ()) -> tuple[NodeClass, ...]:
    """Group the schedulable nodes for the summary. `declared` names the operator's own tags."""
    groups: dict[tuple[str, ...], list[Node]] = {}
    for node in nodes:
        if node.is_schedulable:
            groups.setdefault(node.class_key, []).append(node)
    declared_tags = frozenset(declared)
    return tuple(_node_class(group, declared_tags) for _, group in sorted(groups.items()))


def _class_key(capability: NodeCapability, tags: Mapping[str, str]) -> tuple[str, ...]:
    """Return all attributes by which a task can select a node."""
    device = capability.devices[0] if capability.devices else None
    return (
        capability.architecture,
        device.vendor if device else "",
        device.model if device else "",
        *(f"{name}={version}" for name, version in sorted(capability.software.items())),
        *(f"{name}:{value}" for name, value in sorted(tags.items())),
    )


def _node_class(group: list[Node], declared: frozenset[str]) -> NodeClass:
    blocks: dict[int, int] = {}
    for node in group:
        free = len(node.free_devices())
        if free:
            blocks[free] = blocks.get(free, 0) + 1
    capabilities = [node.hello.capability for node in group]
    first = capabilities[0]
    device = first.devices[0] if first.devices else None
    return NodeClass(
        architecture=first.architecture,
        vendor=device.vendor if device else "",
        model=device.model if device else "",
        nodes=len(group),
        max_cpu=max(c.cpu for c in capabilities),
        max_memory=max(c.memory for c in capabilities),
        max_disk=max(c.disk for c in capabilities),
        max_devices=max(len(c.devices) for c in capabilities),
        device_memory=max((d.memory for c in capabilities for d in c.devices), default=0),
        free_cpu=sum(max(0, node.free_cpu) for node in group),
        free_memory=sum(max(0, node.free_memory) for node in group),
        free_blocks=blocks,
        software=first.software,
        tags=group[0].tags,
        declared=tuple(sorted(declared & group[0].tags.keys())),
    )
