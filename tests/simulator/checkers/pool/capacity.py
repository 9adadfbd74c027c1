"""I6: no node and no device is oversubscribed, and gangs are placed atomically.

Capacity is checked twice: for the placements in each region's store, and for the processes that are
actually running. An unkillable run keeps its resources, so it counts in both checks.

The commit that places one rank of a gang must place all ranks, each on a different node.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from types import NoneType
from typing import Any

from intertie.model.pool import WHOLE, NodeCapability
from intertie.model.token import Token
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, NodeJoined, ProcessEvent, StoreRestored

Allocation = tuple[int, int, tuple[int, ...], int]
"""CPU in millicores, memory in bytes, device indexes, and thousandths of each of those devices."""


class CapacityChecker(Checker):
    """Compares placements and running processes with the capacity of each node."""

    invariants = ("I6",)
    row_types = frozenset({RegionRank, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._nodes: dict[str, NodeCapability] = {}
        self._placed: dict[str, dict[str, Allocation]] = {}
        self._node_by_row: dict[tuple[str, str], str] = {}
        self._running: dict[str, dict[str, Allocation]] = {}
        self._tokens: dict[tuple[str, str], Token] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            ProcessEvent: self._on_process,
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._nodes[entry.node] = entry.capability

    def _on_commit(self, entry: Committed) -> None:
        self._update_placements(entry)
        for placement, ranks in self._new_placements(entry).items():
            nodes = {run.node for run in ranks}
            if len(nodes) != ranks[0].resources.nodes:
                text = f"{placement} has {sorted(nodes)} but needs {ranks[0].resources.nodes} nodes"
                self.fail("I6", entry.at_ms, text)
            for node in nodes & self._placed.keys():
                self._check(entry.at_ms, node, self._placed[node].values(), "placed on")

    def _on_restore(self, entry: StoreRestored) -> None:
        self._update_placements(entry.as_commit)
        self._new_placements(entry.as_commit)

    def _update_placements(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind not in ("run", "unfenced"):
                continue
            slot = f"{kind}/{key}"
            node = self._node_by_row.pop((entry.store, slot), "")
            if node:
                self._placed[node].pop(slot, None)
            if (
                isinstance(value, RegionRank)
                and value.node
                and (value.is_live or kind == "unfenced")
            ):
                resources = value.held_resources
                devices = (value.held_devices, resources.fraction or value.placement.share)
                allocation = (resources.cpu, resources.memory, *devices)
                self._placed.setdefault(value.node, {})[slot] = allocation
                self._node_by_row[entry.store, slot] = value.node

    def _new_placements(self, entry: Committed) -> Mapping[str, list[RegionRank]]:
        """Return the ranks that a commit newly places, excluding runs replayed after a restore."""
        placed: dict[str, list[RegionRank]] = {}
        for kind, key, value in entry.rows:
            if kind == "run" and isinstance(value, RegionRank) and value.node:
                before = self._tokens.get((entry.store, key))
                self._tokens[entry.store, key] = value.token
                if before != value.token and not value.is_replayed:
                    placed.setdefault(value.placement_id, []).append(value)
        return placed

    def _on_process(self, entry: ProcessEvent) -> None:
        running = self._running.setdefault(entry.node, {})
        process_key = f"{entry.task}@{entry.token}"
        if entry.kind == "start":
            share = entry.device_share or WHOLE
            running[process_key] = (entry.cpu, entry.memory, entry.devices, share)
            self._check(entry.at_ms, entry.node, running.values(), "running on")
        elif entry.kind == "end":
            running.pop(process_key, None)

    def _check(self, at_ms: int, node: str, allocations: Iterable[Allocation], verb: str) -> None:
        capability = self._nodes[node]
        cpu = memory = 0
        used = Counter[int]()
        for allocation in allocations:
            cpu, memory = cpu + allocation[0], memory + allocation[1]
            used.update(dict.fromkeys(allocation[2], allocation[3]))
        if cpu > capability.cpu or memory > capability.memory:
            text = f"{cpu} of {capability.cpu} millicores and {memory} of {capability.memory} bytes"
            text += f" are {verb} {node}"
            self.fail("I6", at_ms, text)
        for index, share in used.items():
            if share > WHOLE:
                self.fail("I6", at_ms, f"{share / WHOLE:g} of device {index} are {verb} {node}")
