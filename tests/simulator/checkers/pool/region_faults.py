"""Tracks which regions have faults, for the guarantees that hold only in a healthy region."""

from collections import Counter

from tests.simulator.engine.history import FaultEvent, MessageSent, NodeJoined


class RegionFaults:
    """A healthy region has no active fault, and its nodes have reconnected since its last crash."""

    def __init__(self) -> None:
        self._region_of: dict[str, str] = {}
        self._active = Counter[str]()
        self._reconnecting: set[str] = set()

    def on_node_joined(self, entry: NodeJoined) -> None:
        self._region_of[entry.node] = self._region_of[entry.region] = entry.region

    def on_welcome(self, entry: MessageSent) -> None:
        self._reconnecting.discard(entry.target)

    def on_fault(self, entry: FaultEvent) -> set[str]:
        """Count the start or the end of a fault, and return the regions that it affects."""
        names = {entry.target, str(entry.detail.get("other", ""))}
        if entry.kind == "crash":
            nodes = {name for name, region in self._region_of.items() if region == entry.target}
            self._reconnecting |= nodes - {entry.target}
        regions = {self._region_of[name] for name in names if name in self._region_of}
        for region in regions:
            self._active[region] += -1 if entry.is_over else 1
        return regions

    def is_between_sites(self, entry: FaultEvent) -> bool:
        """Return whether a fault affects only a link from a region to something outside it."""
        other = str(entry.detail.get("other", ""))
        return bool(other) and self._region_of.get(other) != self._region_of.get(entry.target)

    def is_healthy(self, region: str) -> bool:
        lacks_node = any(self._region_of[node] == region for node in self._reconnecting)
        return not (self._active[region] or lacks_node)
