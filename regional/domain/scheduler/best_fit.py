"""A gang that waits has nodes kept free for it, or small runs would take whatever ends for ever.

What is kept free is nobody's: nothing is placed, and no gang ever holds a part of its nodes, so
that two gangs cannot wait for each other. One gang at a time, the first in the order of the queue;
after `hold_ms` the others may pass for as long, then it is its turn again. So a gang starts if what
runs on its nodes ends within that time, and what is kept free in vain idles half of it at most.
"""

from collections.abc import Sequence

from intertie.model.pool import ResourceRequest
from regional.domain.scheduler.resources import Room

MS = 1_000_000


class Reserving:
    """Whose turn it is, and since when."""

    def __init__(self, hold_ms: int) -> None:
        assert hold_ms > 0, "a turn lasts"
        self._hold_ns = hold_ms * MS
        self._key = ""
        self._since_ns = 0
        self.due_ns: int | None = None
        """When the gang's turn ends or begins again, as boot_ns; None while no gang waits."""

    def claims(self, key: str, now_ns: int) -> bool:
        """The first gang that waits in a pass: whether nodes are kept free for it now."""
        if key != self._key:
            self._key, self._since_ns = key, now_ns
        assert now_ns >= self._since_ns, "a turn begins before it is asked for again"
        turns = (now_ns - self._since_ns) // self._hold_ns
        self.due_ns = self._since_ns + (turns + 1) * self._hold_ns
        return turns % 2 == 0

    def nobody(self) -> None:
        """No gang waits."""
        self._key, self.due_ns = "", None


def kept_free(able: Sequence[Room], shape: ResourceRequest) -> frozenset[str]:
    """The nodes that a gang needs and that have the most of it free: they fill up the least.

    Args:
        able: what is left on the nodes that could take a part of the gang if they were empty.
        shape: what it needs of each.
    """
    if len(able) < shape.nodes:
        return frozenset()  # none of them would help
    nearest = sorted(able, key=lambda room: (-_part(room, shape), room.node))
    return frozenset(room.node for room in nearest[: shape.nodes])


def _part(room: Room, shape: ResourceRequest) -> float:
    """How much of what a node has to give is free: 1 = all of it."""
    needs = [
        (room.cpu, shape.cpu),
        (room.memory, shape.memory),
        (room.disk, shape.disk),
        (len(room.matching(shape)), shape.devices),
    ]
    return min(min(1.0, has / need) for has, need in needs if need)
