"""I6: no node is oversubscribed, and gangs are placed atomically.

Capacity is checked twice: for the placements in each region's store, and for the processes that are
actually running. An unkillable run keeps its resources, so it counts in both checks.

The commit that places one rank of a gang must place all ranks, each on a different node.
"""

from collections.abc import Callable, Iterable, Mapping
from types import NoneType
from typing import Any

from intertie.model.pool import NodeCapability
from intertie.model.token import Token
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Joined, Lived, PutBack
from regional.domain.runs.run import RegionRun

Taken = tuple[int, int, tuple[int, ...]]
"""CPU in millicores, memory in bytes, and device indexes."""


class Capacity(Checker):
    """Compares placements and running processes with the capacity of each node."""

    invariants = ("I6",)
    of_rows = frozenset({RegionRun, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._nodes: dict[str, NodeCapability] = {}
        self._placed: dict[str, dict[str, Taken]] = {}
        self._at: dict[tuple[str, str], str] = {}
        self._living: dict[str, dict[str, Taken]] = {}
        self._tokens: dict[tuple[str, str], Token] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Joined: self._joined,
            Committed: self._commit,
            PutBack: self._put_back,
            Lived: self._lived,
        }

    def _joined(self, entry: Joined) -> None:
        self._nodes[entry.node] = entry.capability

    def _commit(self, entry: Committed) -> None:
        self._hold(entry)
        for placement, ranks in self._new(entry).items():
            nodes = {run.node for run in ranks}
            if len(nodes) != ranks[0].resources.nodes:
                text = (
                    f"{placement} is placed on {sorted(nodes)} but needs {ranks[0].resources.nodes} "
                    "nodes"
                )
                self.fail("I6", entry.at_ms, text)
            for node in nodes & self._placed.keys():
                self._check(entry.at_ms, node, self._placed[node].values(), "placed on")

    def _put_back(self, entry: PutBack) -> None:
        self._hold(entry.as_commit)
        self._new(entry.as_commit)

    def _hold(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind not in ("run", "unfenced"):
                continue
            slot = f"{kind}/{key}"
            node = self._at.pop((entry.store, slot), "")
            if node:
                self._placed[node].pop(slot, None)
            if (
                isinstance(value, RegionRun)
                and value.node
                and (value.is_live or kind == "unfenced")
            ):
                shape = value.resources
                taken = (shape.cpu, shape.memory, value.devices)
                self._placed.setdefault(value.node, {})[slot] = taken
                self._at[entry.store, slot] = value.node

    def _new(self, entry: Committed) -> Mapping[str, list[RegionRun]]:
        """Return the ranks that a commit newly places, excluding runs replayed after a restore."""
        placed: dict[str, list[RegionRun]] = {}
        for kind, key, value in entry.rows:
            if kind == "run" and isinstance(value, RegionRun) and value.node:
                before = self._tokens.get((entry.store, key))
                self._tokens[entry.store, key] = value.token
                if before != value.token and not value.is_replayed:
                    placed.setdefault(value.placement_id, []).append(value)
        return placed

    def _lived(self, entry: Lived) -> None:
        living = self._living.setdefault(entry.node, {})
        who = f"{entry.task}@{entry.token}"
        if entry.what == "start":
            living[who] = (entry.cpu, entry.memory, entry.devices)
            self._check(entry.at_ms, entry.node, living.values(), "running on")
        elif entry.what == "end":
            living.pop(who, None)

    def _check(self, at_ms: int, node: str, taken: Iterable[Taken], how: str) -> None:
        has = self._nodes[node]
        cpu = memory = 0
        devices: list[int] = []
        for each in taken:
            cpu, memory = cpu + each[0], memory + each[1]
            devices += each[2]
        if cpu > has.cpu or memory > has.memory:
            text = f"{cpu} of {has.cpu} cpu, {memory} of {has.memory} bytes are {how} {node}"
            self.fail("I6", at_ms, text)
        if len(devices) > len(set(devices)):
            self.fail("I6", at_ms, f"devices {sorted(devices)} are {how} {node} twice")
