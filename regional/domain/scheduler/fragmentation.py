"""Measure how much of a node's free device capacity the recent mix of tasks could use.

This follows fragmentation gradient descent (Weng et al., "Beware of Fragmentation", USENIX ATC
2023): a run goes where it makes the least capacity unusable for the typical task.
"""

from collections.abc import Sequence

from intertie.model.pool import WHOLE, ResourceRequest
from regional.domain.scheduler.resources import NodeType, share_on

MAX_TYPICAL = 64
"""How many of the most demanded requests represent the mix."""
HALF_LIFE = 4_096
"""The number of runs after which an observation counts half."""
_REBUILD_EVERY = 512
_MAX_CACHED = 50_000

_Typical = tuple[float, int, int, int, int]
"""Weight, CPU, memory, number of devices, and thousandths of each device."""


class TaskMix:
    """The requests of recent runs. `version` changes whenever `usable` may give new answers."""

    def __init__(self) -> None:
        self.version = 0
        self._counts: dict[ResourceRequest, float] = {}
        self._seen = 0
        self._weights: list[tuple[ResourceRequest, float]] = []
        self._typical: dict[NodeType, list[_Typical]] = {}
        self._usable: dict[tuple[NodeType, int, int, int, tuple[int, ...]], float] = {}

    def observe(self, request: ResourceRequest) -> None:
        """Count a run that has entered the queue."""
        if not request.devices:
            return
        self._counts[request] = self._counts.get(request, 0.0) + 1
        self._seen += 1
        # A young region learns quickly: after 1, 2, 4, ... runs.
        if not self._seen % _REBUILD_EVERY or self._seen.bit_count() == 1:
            self._rebuild()

    def _rebuild(self) -> None:
        # Weighing by devices, not by runs, keeps rare large requests in the mix.
        demand = {r: count * r.device_millis * r.nodes for r, count in self._counts.items()}
        ranked = sorted(demand, key=lambda request: -demand[request])
        total = sum(demand[request] for request in ranked[:MAX_TYPICAL])
        self._weights = [(request, demand[request] / total) for request in ranked[:MAX_TYPICAL]]
        decay = 0.5 ** (min(self._seen, _REBUILD_EVERY) / HALF_LIFE)
        self._counts = {r: self._counts[r] * decay for r in ranked[: 16 * MAX_TYPICAL]}
        self._typical.clear()
        self._usable.clear()
        self.version += 1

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

    def _measure(
        self, kind: NodeType, cpu: int, memory: int, whole: int, shared: Sequence[int]
    ) -> float:
        total, size = 0.0, kind.partition or WHOLE
        for weight, task_cpu, task_memory, devices, share in self._typical_on(kind):
            if task_cpu > cpu or task_memory > memory or (devices > 1 and devices > whole):
                continue
            total += weight * (whole * size + sum(free for free in shared if free >= share))
        return total / WHOLE

    def _typical_on(self, kind: NodeType) -> list[_Typical]:
        if kind not in self._typical:
            self._typical[kind] = [
                (weight, request.cpu, request.memory, request.devices, share)
                for request, weight in self._weights
                if (share := share_on(request, kind))
            ]
        return self._typical[kind]
