"""Allocate slots: small numbers that give each run of a node its own user ID and port.

Slots are allocated round robin. This delays the reuse of a user ID, which may still own files that
an earlier run left outside its directories.
"""


class Slots:
    """The numbers 0 to `count - 1`. A slot is released when its run is purged."""

    def __init__(self, count: int) -> None:
        assert count > 0, "a node needs at least one slot"
        self._count = count
        self._taken: set[int] = set()
        self._last = -1

    def allocate(self) -> int | None:
        """Take the next free slot, or return None if all are taken."""
        for step in range(1, self._count + 1):
            slot = (self._last + step) % self._count
            if slot not in self._taken:
                self.take(slot)
                return slot
        return None

    def claim(self, slot: int | None) -> int | None:
        """Take `slot` if it is given and free, or else the next free slot. Return None if all are
        taken.
        """
        if slot is None or slot in self._taken:
            return self.allocate()
        self.take(slot)
        return slot

    def take(self, slot: int) -> None:
        """Take a specific slot. It may exceed `count` if the configuration has changed."""
        assert slot >= 0, f"slot {slot} is negative"
        assert slot not in self._taken, f"slot {slot} is already taken"
        self._taken.add(slot)
        self._last = slot

    def release(self, slot: int) -> None:
        """Make a slot available again."""
        assert slot in self._taken, f"slot {slot} is not taken"
        self._taken.remove(slot)
