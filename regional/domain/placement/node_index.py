"""An index of nodes by what is free on them, so that a search does not visit every node.

Nodes of one type with the same free devices and risk form a bucket, which is sorted by free CPU and
by free memory. A node with partly used devices is also in one bucket for each of those. The number
of buckets depends on the variety of the hardware, not on the number of nodes.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from intertie.model.pool import Device, ResourceRequest
from regional.domain.placement.device_topology import Reach
from regional.domain.placement.resources import NodeResources, NodeType, share_on
from serverlib.rules.capability.matching import needs_link

SHARE_STEP = 50
"""Partly used devices are grouped by their free share, in steps of this many thousandths."""


class IndexEntry(NamedTuple):
    """A node in a sorted list. The first three fields are unique, so nodes are never compared.

    `first` is the free amount by which the list is sorted, CPU or memory; `second` is the other.
    """

    first: int
    second: int
    node_id: str
    node: NodeResources


class _BucketKey(NamedTuple):
    """What the nodes of a bucket have in common.

    Attributes:
        reach: The unused devices of each node, or None in a bucket of partly used devices.
        step: The free share of a partly used device in units of SHARE_STEP, or -1.
        risk: The risk that a node fails.
        signals: The number of devices that signals affect, and the cost of the node's own.
    """

    reach: Reach | None
    step: int
    risk: int
    signals: tuple[int, float] | None


_Buckets = dict[_BucketKey, "Bucket"]


@dataclass(slots=True, eq=False)
class Bucket:
    """Nodes whose free devices are alike. `step` is -1 for unused devices.

    None of them keeps less than `min_kept_cpu` and `min_kept_memory` for its free devices.
    """

    kind: NodeType
    step: int
    min_kept_cpu: int
    min_kept_memory: int
    by_cpu: list[IndexEntry] = field(default_factory=list)
    by_memory: list[IndexEntry] = field(default_factory=list)

    def large_enough(
        self, request: ResourceRequest, *, leaves_kept: bool
    ) -> tuple[list[IndexEntry], int]:
        """Return a sorted list and a position. No node before the position fits the request.

        With `leaves_kept`, the request must not use what a node keeps for its free devices.
        """
        min_cpu = request.cpu
        min_memory = request.memory
        if leaves_kept:
            min_cpu += self.min_kept_cpu
            min_memory += self.min_kept_memory
        cpu = bisect_left(self.by_cpu, (min_cpu,))
        memory = bisect_left(self.by_memory, (min_memory,))
        return (self.by_cpu, cpu) if cpu >= memory else (self.by_memory, memory)


class NodeIndex:
    """The free resources of the schedulable nodes.

    The buckets are updated at the next search, so a change that is undone before it costs nothing.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, NodeResources] = {}
        self.free_cpu = 0
        # By tenant ("" for unused devices), then by node type, then by what is free.
        self._buckets: dict[str, dict[NodeType, _Buckets]] = {}
        self._outdated: dict[str, NodeResources | None] = {}

    def put(self, node_id: str, node: NodeResources | None) -> None:
        """Add or replace a node, or remove it if `node` is None."""
        old = self.nodes.pop(node_id, None)
        self._outdated.setdefault(node_id, old)
        self.free_cpu += (node.cpu if node else 0) - (old.cpu if old else 0)
        if node is not None:
            self.nodes[node_id] = node

    def _update_buckets(self) -> None:
        for node_id, old in self._outdated.items():
            node = self.nodes.get(node_id)
            if old is not None and old is not node:
                self._remove(old)
            if node is not None and old is not node:
                self._add(node)
        self._outdated.clear()

    def _add(self, node: NodeResources) -> None:
        for tenant, kind, key in _bucket_keys(node):
            buckets = self._buckets.setdefault(tenant, {}).setdefault(kind, {})
            if key not in buckets:
                buckets[key] = Bucket(kind, key.step, node.kept_cpu, node.kept_memory)
            bucket = buckets[key]
            bucket.min_kept_cpu = min(bucket.min_kept_cpu, node.kept_cpu)
            bucket.min_kept_memory = min(bucket.min_kept_memory, node.kept_memory)
            insort(bucket.by_cpu, IndexEntry(node.cpu, node.memory, node.id, node))
            insort(bucket.by_memory, IndexEntry(node.memory, node.cpu, node.id, node))

    def _remove(self, node: NodeResources) -> None:
        for tenant, kind, key in _bucket_keys(node):
            kinds = self._buckets[tenant]
            bucket = kinds[kind][key]
            del bucket.by_cpu[bisect_left(bucket.by_cpu, (node.cpu, node.memory, node.id))]
            del bucket.by_memory[bisect_left(bucket.by_memory, (node.memory, node.cpu, node.id))]
            if not bucket.by_cpu:
                del kinds[kind][key]
            if not kinds[kind]:
                del kinds[kind]
            if not kinds:
                del self._buckets[tenant]

    def buckets(self, request: ResourceRequest, tenants: Sequence[str]) -> Iterator[Bucket]:
        """Yield the buckets whose nodes have the right type and may have the devices."""
        self._update_buckets()
        is_linked = needs_link(request)
        for tenant in ("", *tenants):
            for kind, buckets in self._buckets.get(tenant, {}).items():
                share = share_on(request, kind)
                if share is None:
                    continue
                for (reach, step, _, _), bucket in buckets.items():
                    if reach is None:
                        may_fit = step >= share // SHARE_STEP
                    elif is_linked:
                        may_fit = request.devices <= max(reach.islands, default=0)
                    else:
                        may_fit = request.devices <= reach.count
                    if may_fit:
                        yield bucket


def _bucket_keys(node: NodeResources) -> dict[tuple[str, NodeType, _BucketKey], None]:
    """Return the tenant, type and key of each bucket of a node, as an ordered set."""
    keys: dict[tuple[str, NodeType, _BucketKey], None] = {}
    risk = node.hardware.reliability.risk
    for kind, free in node.devices.items():
        keys["", kind, _BucketKey(free.reach, -1, risk, _signal_key(node, free.whole))] = None
        for device in free.shared:
            signals = _signal_key(node, (device.device,))
            for tenant in device.tenants:
                keys[tenant, kind, _BucketKey(None, device.free // SHARE_STEP, risk, signals)] = (
                    None
                )
    return keys


def _signal_key(node: NodeResources, devices: Sequence[Device]) -> tuple[int, float] | None:
    if (signals := node.hardware.signals) is None:
        return None
    key = len(devices) - len(signals.unaffected(devices)), sum(signals.costs(()).values())
    return key if any(key) else None
