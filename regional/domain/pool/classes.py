"""The node classes of a region's summary, kept up to date as nodes change."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import prod

from msgspec import msgpack

from intertie.base.values import changed
from intertie.model.pool import WHOLE, Location, NodeClass, NodesAt, ResourceRequest
from regional.domain.placement.device_topology import reach_of
from regional.domain.placement.node_index import SHARE_STEP
from regional.domain.placement.resources import NodeResources, NodeType, per_device

_MAX_FREE_DISK = 1 << 62
# These leave space for the rest of a summary within the limits of the federation's session.
_MAX_CLASSES = 1_000
_MAX_BYTES = 3 << 19
_MAX_VALUES = 110_000


@dataclass(slots=True)
class _Totals:
    """Sums over the nodes of one class. Maxima are counters, so that a node can be subtracted."""

    nodes: int = 0
    saturated: int = 0
    free_cpu: int = 0
    free_memory: int = 0
    free_disk: int = 0
    sizes: tuple[Counter[int], ...] = field(
        default_factory=lambda: tuple(Counter() for _ in range(5))
    )
    per_device: Counter[tuple[int, int, int]] = field(default_factory=Counter)
    left_by_owner: Counter[tuple[int, int, int]] = field(default_factory=Counter)
    blocks: Counter[int] = field(default_factory=Counter)
    shares: Counter[int] = field(default_factory=Counter)
    locations: Counter[Location] = field(default_factory=Counter)


class NodeClasses:
    """Groups nodes by type. A node with several kinds of devices is in one class for each kind."""

    def __init__(self) -> None:
        self._totals: dict[tuple[NodeType, bool], _Totals] = {}

    def count(self, node: NodeResources, sign: int) -> None:
        """Add a node with `sign` 1, or subtract it with -1."""
        hardware, capability = node.hardware, node.hardware.capability
        for position, (kind, free) in enumerate(node.devices.items()):
            key = (kind, position > 0)
            totals = self._totals.get(key) or self._totals.setdefault(key, _Totals())
            totals.nodes += sign
            devices = hardware.devices[kind]
            linked = max(reach_of(devices).islands, default=0)
            sizes = (capability.cpu, capability.memory, capability.disk, len(devices), linked)
            for counter, size in zip(totals.sizes, sizes, strict=True):
                _add(counter, size, sign)
            if devices:
                owner = [claim.request for claim in node.claims if not claim.project]
                usual_disk = max(capability.disk, hardware.initial_disk)
                _add(totals.per_device, _per_device(node, (), usual_disk), sign)
                _add(totals.left_by_owner, _per_device(node, owner, capability.disk), sign)
            if hardware.saturated:
                totals.saturated += sign
            else:
                totals.free_cpu += sign * max(0, node.cpu)
                totals.free_memory += sign * max(0, node.memory)
                totals.free_disk += sign * max(0, node.disk)
                if free.whole:
                    _add(totals.blocks, len(free.whole), sign)
                for device in free.shared:
                    _add(totals.shares, device.free // SHARE_STEP * SHARE_STEP, sign)
            if hardware.location != Location():
                _add(totals.locations, hardware.location, sign)
            if not totals.nodes:
                del self._totals[key]

    def summary(self, declared: Iterable[str] = ()) -> tuple[NodeClass, ...]:
        """Return the classes in a fixed order. `declared` names the operator's own tags."""
        return tuple(
            changed(
                _node_class(kind, totals),
                is_secondary=is_secondary,
                declared=tuple(sorted(dict(kind.tags).keys() & set(declared))),
            )
            for (kind, is_secondary), totals in sorted(self._totals.items(), key=lambda i: i[0])
        )


def classes_for_summary(classes: Sequence[NodeClass]) -> tuple[NodeClass, ...]:
    """Drop the classes that take the most space for each node, until a summary holds the rest."""
    shares = [_share_of_summary(each) for each in classes]
    order = sorted(range(len(classes)), key=lambda i: shares[i] / classes[i].nodes)
    kept: list[int] = []
    left = 1.0
    for index in order:
        if shares[index] <= left and len(kept) < _MAX_CLASSES:
            left -= shares[index]
            kept.append(index)
    return tuple(classes[index] for index in sorted(kept))


def _share_of_summary(c: NodeClass) -> float:
    entries = sum(map(len, (c.software, c.tags, c.declared, c.free_blocks, c.free_shares)))
    # See `serverlib.wire.counts`.
    values = 33 + 2 * entries + 10 * len(c.locations) + len(c.features)
    return max(values / _MAX_VALUES, len(msgpack.encode(c)) / _MAX_BYTES)


def _per_device(
    node: NodeResources, owner: Sequence[ResourceRequest], disk: int
) -> tuple[int, int, int]:
    """Divide the CPU, memory and disk that the owner leaves among the node's whole devices."""
    capability = node.hardware.capability
    cpu = max(0, capability.cpu - sum(each.cpu for each in owner))
    memory = max(0, capability.memory - sum(each.memory for each in owner))
    millis = max(WHOLE, sum(device.partition or WHOLE for device in capability.devices))
    return *per_device(capability, cpu, memory), disk * WHOLE // millis


def _add[K](counter: Counter[K], key: K, sign: int) -> None:
    counter[key] += sign
    if not counter[key]:
        del counter[key]


def _node_class(kind: NodeType, totals: _Totals) -> NodeClass:
    cpu, memory, disk, devices, linked = map(max, totals.sizes)
    # An owner who fills some nodes for a while must not shrink the default sizes on all of them.
    least_busy = max(totals.left_by_owner, key=prod, default=(0, 0, 0))
    offered = (*totals.per_device, least_busy)
    return NodeClass(
        architecture=kind.architecture,
        vendor=kind.vendor,
        model=kind.model,
        nodes=totals.nodes,
        saturated=totals.saturated,
        max_cpu=cpu,
        max_memory=memory,
        max_disk=disk,
        max_devices=devices,
        cpu_per_device=min(each for each, _, _ in offered),
        memory_per_device=min(each for _, each, _ in offered),
        disk_per_device=min(each for _, _, each in offered),
        device_memory=kind.device_memory,
        partition=kind.partition,
        max_linked=linked,
        link_bandwidth=kind.link_bandwidth,
        free_cpu=totals.free_cpu,
        free_memory=totals.free_memory,
        free_disk=min(totals.free_disk, _MAX_FREE_DISK),
        free_blocks=dict(totals.blocks),
        free_shares=dict(totals.shares),
        locations=tuple(NodesAt(*item) for item in sorted(totals.locations.items())),
        software=dict(kind.software),
        tags=dict(kind.tags),
        features=kind.features,
    )
