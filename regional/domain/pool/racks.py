"""Detect racks whose nodes contradict each other about the block that the rack is in."""

from collections import Counter

from intertie.model.pool import Location


class Racks:
    """The nodes of each rack, and the blocks that they declare."""

    def __init__(self) -> None:
        self._nodes: dict[str, dict[str, None]] = {}
        self._blocks: dict[str, Counter[str]] = {}

    def update(self, node_id: str, old: Location, new: Location) -> list[str]:
        """Move a node. Return the nodes of the racks whose contradiction began or ended."""
        was_in_conflict = {at.rack: bool(self.conflict(at)) for at in (old, new)}
        if old.rack and old.block:
            del self._nodes[old.rack][node_id]
            self._blocks[old.rack] -= Counter([old.block])
        if new.rack and new.block:
            self._nodes.setdefault(new.rack, {})[node_id] = None
            self._blocks.setdefault(new.rack, Counter())[new.block] += 1
        flipped = (
            rack
            for rack, before in was_in_conflict.items()
            if before != bool(self.conflict(Location(rack=rack)))
        )
        return [node for rack in flipped for node in self._nodes[rack]]

    def conflict(self, location: Location) -> str:
        """Describe the contradiction in the rack of a location, or return "" if there is none."""
        blocks = sorted(self._blocks.get(location.rack, ()))
        if len(blocks) < 2:
            return ""
        return (
            f"the nodes of rack {location.rack} declare the blocks {', '.join(blocks)}, so their "
            "rack and block are ignored; correct [topology] in their agents' configuration"
        )
