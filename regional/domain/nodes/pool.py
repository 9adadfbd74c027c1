"""The nodes of a region: what they have, what is taken, whether they answer.

What is taken is never stored: it is kept beside the runs that hold a node and follows them, so it
is rebuilt from them at each start.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from intertie.model.agent_session import AgentHello
from intertie.model.pool import Device, NodeCapability, NodeClass
from intertie.model.states import Reachability
from intertie.model.token import Token
from intertie.values import Value
from regional.domain.runs.run import RegionRun

METERED = "metered"
"""The kind of rows: one per node that a metered run has left, by its id."""


class NodeRecord(Value, frozen=True, kw_only=True):
    """No interval of a run that has left the node reaches beyond `until_ms`."""

    node: str
    until_ms: int


@dataclass(slots=True)
class NodeAllocation:
    """The live runs placed on one node, attached or not, and the sums of what they take.

    `unfenced` are placements that were given up and may still live there: they take as well.
    `metered_until_ms`: no interval of a run that has left reaches beyond it, so that one placed
    later is metered from there: what a node gives is never billed twice for one time (I8). It is
    kept for the whole node, for the runs of one node share its clock. `is_known`: it has attached
    once, and so has a row `NodeRecord`.
    """

    is_known: bool = False
    metered_until_ms: int = 0
    runs: dict[str, RegionRun] = field(default_factory=dict)
    unfenced: dict[str, RegionRun] = field(default_factory=dict)
    cpu: int = 0
    memory: int = 0
    disk: int = 0
    devices: set[int] = field(default_factory=set)
    unnamed_devices: int = 0
    """Taken by placements that a restored region has learned of: it may be any of them."""

    @property
    def is_taken(self) -> bool:
        """Whether anything is held."""
        return bool(self.runs or self.unfenced)

    def put(self, run: RegionRun) -> None:
        """Add a run, or replace it by what it has become; a placement keeps its shape."""
        assert run.is_live, "an ended run holds nothing"
        assert run.node, "a run that waits holds nothing"
        before = self.runs.get(run.key)
        assert before is None or before.resources == run.resources, "a placement keeps its shape"
        assert before is None or before.devices == run.devices, "a placement keeps its devices"
        if before is None:
            self._count(run, 1)
        self.runs[run.key] = run

    def drop(self, key: str) -> bool:
        """Forget a run, if it is here; returns whether the node was metered for longer by it."""
        run = self.runs.pop(key, None)
        if run is None:
            return False
        self._count(run, -1)
        assert run.is_live, "an ended run holds nothing"
        before_ms = self.metered_until_ms
        self.metered_until_ms = max(before_ms, run.metered_until_ms)
        return self.metered_until_ms > before_ms

    def keep(self, run: RegionRun) -> None:
        """Go on holding what a placement took that was given up."""
        assert run.node, "a run that waits holds nothing"
        if run.placement_id not in self.unfenced:
            self._count(run, 1)
        self.unfenced[run.placement_id] = run

    def let_go(self, placement: str) -> None:
        """It is known to be dead."""
        self._count(self.unfenced.pop(placement), -1)

    def _count(self, run: RegionRun, sign: int) -> None:
        if sign > 0:
            assert self.devices.isdisjoint(run.devices), f"a device of {run.node} is taken twice"
            self.devices.update(run.devices)
        else:
            self.devices.difference_update(run.devices)
        self.unnamed_devices += sign * (run.resources.devices - len(run.devices))
        self.cpu += sign * run.resources.cpu
        self.memory += sign * run.resources.memory
        self.disk += sign * run.resources.disk
        assert min(self.cpu, self.memory, self.disk) >= 0, "more was given back than was taken"


@dataclass(slots=True)
class Node:
    """One node that has attached in this life of the region. Instants in boot_ns.

    `session_id` 0 = not attached now. `granted_ns` is when its lease was last granted. It was lost
    `faults` times since `since_ns`; `tags` are what it can do. `owes` names placements whose end it
    has to report before it gets work, for it was declared dead and came back. `quarantined`: it is
    to blame for failures and gets no work. `unclear`: it holds what an older copy of the store does
    not know; `strays`: what of that still lives though it is not taken back, by task and token.
    """

    hello: AgentHello
    session_id: int
    granted_ns: int
    allocation: NodeAllocation
    last_seen_ns: int = 0
    last_seen_ms: int = 0
    lost_ns: int = 0
    unknown: bool = False
    since_ns: int = 0
    faults: int = 0
    tags: Mapping[str, str] = field(default_factory=dict)
    owes: set[str] = field(default_factory=set)
    quarantined: bool = False
    unclear: bool = False
    strays: set[tuple[str, Token]] = field(default_factory=set)
    kind: tuple[str, ...] = field(init=False)
    """What alike nodes have in common."""

    def __post_init__(self) -> None:
        self.kind = _kind(self.hello.capability, self.tags)

    @property
    def is_schedulable(self) -> bool:
        """Whether runs may be placed on it."""
        return bool(self.session_id) and not (
            self.owes or self.quarantined or self.unclear or self.strays
        )

    @property
    def id(self) -> str:
        """The node's id."""
        return self.hello.node

    @property
    def reachability(self) -> Reachability:
        """What is observed of the node."""
        if self.session_id:
            return Reachability.REACHABLE
        return Reachability.UNKNOWN if self.unknown else Reachability.UNREACHABLE

    @property
    def free_cpu(self) -> int:
        """Thousandths of a core that no run holds."""
        return self.hello.capability.cpu - self.allocation.cpu

    @property
    def free_memory(self) -> int:
        """Bytes of memory that no run holds."""
        return self.hello.capability.memory - self.allocation.memory

    @property
    def free_disk(self) -> int:
        """Bytes of disk that no run holds."""
        return self.hello.capability.disk - self.allocation.disk

    def free_devices(self) -> list[Device]:
        """Healthy devices that no run holds."""
        if self.allocation.unnamed_devices:
            return []
        taken = self.allocation.devices
        return [d for d in self.hello.capability.devices if d.healthy and d.index not in taken]


def classes(nodes: Iterable[Node], declared: Iterable[str] = ()) -> tuple[NodeClass, ...]:
    """Alike nodes of the pool with their free blocks, for the summary.

    `declared` names the tags that the operator gave.
    """
    groups: dict[tuple[str, ...], list[Node]] = {}
    for node in nodes:
        if node.is_schedulable:
            groups.setdefault(node.kind, []).append(node)
    given = frozenset(declared)
    return tuple(_class(group, given) for _, group in sorted(groups.items()))


def _kind(capability: NodeCapability, tags: Mapping[str, str]) -> tuple[str, ...]:
    """All that a task can ask of a node by name."""
    device = capability.devices[0] if capability.devices else None
    return (
        capability.architecture,
        device.vendor if device else "",
        device.model if device else "",
        *(f"{name}={version}" for name, version in sorted(capability.software.items())),
        *(f"{name}:{value}" for name, value in sorted(tags.items())),
    )


def _class(group: list[Node], declared: frozenset[str]) -> NodeClass:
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
