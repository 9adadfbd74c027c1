"""Learn the mix of recent tasks, and measure how much of a node's free devices that mix could use.

This follows fragmentation gradient descent (Weng et al., "Beware of Fragmentation", USENIX ATC
2023): a run goes where it makes the least capacity unusable for the typical task. Unlike the paper,
the mix is learned online, and the demand for particular device models is compared with their free
supply. A task that accepts any model then leaves the scarce ones to those that name them.
"""

from collections import Counter
from collections.abc import Sequence

from intertie.base.values import Value
from intertie.model.pool import WHOLE, ResourceRequest
from regional.domain.placement.resources import NodeResources, NodeType, share_on

MAX_TYPICAL = 48
"""How many of the most demanded sizes represent the mix on one type of node."""
HALF_LIFE = 4_096
"""The number of runs after which an observation counts half."""
_MAX_REQUESTS = 1_024
_REBUILD_EVERY = 256
_MAX_CACHED = 50_000
_PRIOR = {ResourceRequest(cpu=1, memory=1, disk=1, devices=1): 8.0 * WHOLE}
"""Demand that a new region assumes, so that its first few shares leave whole devices free."""

_Size = tuple[int, int, int, int]
"""CPU, memory, number of devices, and thousandths of each device."""


class _Typical(Value, frozen=True):
    """The weighted sizes on one type of node, and their mean needs per thousandth of a device."""

    sizes: tuple[tuple[float, int, int, int, int], ...]
    cpu_per_milli: float
    memory_per_milli: float


class TaskMix:
    """The requests of recent runs. `version` changes whenever the answers may change."""

    def __init__(self) -> None:
        self.version = 0
        self._seen = 0
        self._demand: dict[ResourceRequest, float] = dict(_PRIOR)
        self._supply = Counter[NodeType]()
        self._typical: dict[NodeType, _Typical] = {}
        self._scarcity: dict[NodeType, float] = {}
        self._usable: dict[tuple[NodeType, int, int, int, tuple[int, ...]], float] = {}

    def count_node(self, node: NodeResources, sign: int) -> None:
        """Add a node's free devices to the supply with `sign` 1, or subtract them with -1."""
        for kind, free in node.devices.items():
            is_new = kind not in self._supply
            self._supply[kind] += sign * free.millis
            if is_new and self._seen:
                self._rebuild()

    def observe(self, request: ResourceRequest) -> None:
        """Count a run that has entered the queue."""
        if not request.devices:
            return
        # Weighing by devices, not by runs, keeps rare large requests in the mix.
        demand = request.device_millis * request.nodes
        self._demand[request] = self._demand.get(request, 0.0) + demand
        self._seen += 1
        # A young region learns quickly: after 1, 2, 4, ... runs.
        if not self._seen % _REBUILD_EVERY or self._seen.bit_count() == 1:
            self._rebuild(0.5 ** (min(self._seen, _REBUILD_EVERY) / HALF_LIFE))

    def _rebuild(self, decay: float = 1.0) -> None:
        ranked = sorted(self._demand.items(), key=lambda item: -item[1])
        self._demand = {request: demand * decay for request, demand in ranked[:_MAX_REQUESTS]}
        sizes = {kind: dict[_Size, float]() for kind in self._supply}
        pressure = dict.fromkeys(self._supply, 0.0)
        for request, demand in self._demand.items():
            shares = {kind: share for kind in sizes if (share := share_on(request, kind))}
            supply = max(WHOLE, sum(self._supply[kind] for kind in shares))
            for kind, share in shares.items():
                size = (request.cpu, request.memory, request.devices, share)
                sizes[kind][size] = sizes[kind].get(size, 0.0) + demand
                pressure[kind] += demand / supply
        self._typical = {kind: _typical(demand) for kind, demand in sizes.items() if demand}
        mean = sum(self._demand.values()) / max(WHOLE, self._supply.total())
        self._scarcity = {kind: value / (value + mean) for kind, value in pressure.items()}
        self._usable.clear()
        self.version += 1

    def scarcity(self, kind: NodeType) -> float:
        """Compare the demand for a type's devices with their supply: 0 to 1, and 0.5 on average."""
        return self._scarcity.get(kind, 0.5)

    def usable(
        self, kind: NodeType, cpu: int, memory: int, whole: int, shared: Sequence[int]
    ) -> float:
        """Return how many of a node's free devices a task of the mix can use, on average.

        Args:
            kind: The type of the node and its devices.
            cpu: Free thousandths of a core.
            memory: Free bytes.
            whole: The number of unused devices.
            shared: The free thousandths of each partly used device.
        """
        key = (kind, cpu, memory, whole, tuple(sorted(shared)))
        usable = self._usable.get(key)
        if usable is None:
            if len(self._usable) >= _MAX_CACHED:
                self._usable.clear()
            usable = self._usable[key] = self._measure(*key)
        return usable

    def fragmented(self, node: NodeResources, kind: NodeType) -> float:
        """Return how many of a node's free devices a task of the mix cannot use, on average."""
        free = node.devices[kind]
        if kind not in self._typical or not free.millis:
            return 0.0
        shared = [device.free for device in free.shared]
        usable = self.usable(kind, node.cpu, node.memory, len(free.whole), shared)
        return max(0.0, free.millis / WHOLE - max(0.0, usable))

    def _measure(
        self, kind: NodeType, cpu: int, memory: int, whole: int, shared: Sequence[int]
    ) -> float:
        typical = self._typical.get(kind)
        if typical is None:
            return 0.0
        total, unused = 0.0, whole * (kind.partition or WHOLE)
        for weight, task_cpu, task_memory, devices, share in typical.sizes:
            if task_cpu <= cpu and task_memory <= memory and (devices == 1 or devices <= whole):
                usable = unused
                for free in shared:
                    usable += free if free >= share else 0
                total += weight * usable
        # The paper asks only whether one more task fits. Devices are also lost if the node has too
        # little CPU or memory for the tasks that would fill all of them.
        served = min(cpu / typical.cpu_per_milli, memory / typical.memory_per_milli)
        return (total - max(0.0, unused + sum(shared) - served)) / WHOLE


def _typical(demand: dict[_Size, float]) -> _Typical:
    ranked = sorted(demand, key=lambda size: -demand[size])[:MAX_TYPICAL]
    total = sum(demand[size] for size in ranked)
    sizes = tuple((demand[size] / total, *size) for size in ranked)
    return _Typical(
        sizes,
        sum(weight * max(1, cpu) / (count * share) for weight, cpu, _, count, share in sizes),
        sum(weight * max(1, memory) / (count * share) for weight, _, memory, count, share in sizes),
    )
