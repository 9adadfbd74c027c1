"""Decide how much of its disk a node offers, and when the disk is full.

See docs/operate/node-health.md, "Disk space".
"""

from collections.abc import Mapping

from edge_agent.domain.events import RunKey
from intertie.base.values import Value
from intertie.model.telemetry import DiskProblem

_RESERVE_PERCENT = 5
_MAX_RESERVE_BYTES = 1 << 30
_MAX_RESERVE_INODES = 10_000
_EXHAUSTED_BYTES = 64 << 20
_EXHAUSTED_INODES = 256
_SIGNIFICANT_BITS = 7
"""The capacity is rounded down by about 1%, so that not every write causes a report."""
_GUEST_RESERVE_SHARE = 0.1
"""Guests may write this much of the reserve, so that one that writes little can finish."""
_OWN_USE_SHARE = 0.9
"""Below 1, because a scan does not see the file system's own metadata."""


class DiskAmount(Value, frozen=True):
    """A number of bytes, and a number of inodes."""

    size: int = 0
    inodes: int = 0


class DiskReading(Value, frozen=True, kw_only=True):
    """One measurement of a file system. Without a limit on inodes, both have 0 of them."""

    free: DiskAmount = DiskAmount()
    reserve: DiskAmount = DiskAmount()
    is_writable: bool = True

    @property
    def spare(self) -> DiskAmount:
        """What is free beyond the reserve. It can be negative."""
        return DiskAmount(
            self.free.size - self.reserve.size, self.free.inodes - self.reserve.inodes
        )

    @property
    def problem(self) -> DiskProblem | None:
        """Why the disk can take no further run, if it cannot."""
        if not self.is_writable:
            return DiskProblem.NOT_WRITABLE
        if self.spare.size < 0:
            return DiskProblem.NO_SPACE
        return DiskProblem.NO_INODES if self.spare.inodes < 0 else None

    @property
    def is_exhausted(self) -> bool:
        """Whether so little is left that a write has probably failed."""
        return (
            not self.is_writable
            or self.free.size < min(self.reserve.size, _EXHAUSTED_BYTES)
            or self.free.inodes < min(self.reserve.inodes, _EXHAUSTED_INODES)
        )

    def capacity_bytes(self, held_bytes: int) -> int:
        """Return the space for all runs, if runs and unused cache entries hold `held_bytes`."""
        if self.problem is not None:
            return 0
        size = self.spare.size + held_bytes
        shift = max(0, size.bit_length() - _SIGNIFICANT_BITS)
        return size >> shift << shift


def reserve_of(total: DiskAmount, configured_bytes: int) -> DiskAmount:
    """Return what stays free for the journals and the owner, on a file system of this size."""
    return DiskAmount(
        configured_bytes or min(total.size * _RESERVE_PERCENT // 100, _MAX_RESERVE_BYTES),
        min(total.inodes * _RESERVE_PERCENT // 100, _MAX_RESERVE_INODES),
    )


def is_filled_by_tasks(problem: DiskProblem, used: DiskAmount, available: DiskAmount) -> bool:
    """Return whether tasks and their caches use all that was `available` while they ran."""
    if problem is DiskProblem.NO_INODES:
        return 0 < available.inodes * _OWN_USE_SHARE <= used.inodes
    return problem is DiskProblem.NO_SPACE and 0 < available.size * _OWN_USE_SHARE <= used.size


def guests_to_stop(written_bytes: Mapping[RunKey, int], reserve_bytes: int) -> list[RunKey]:
    """Return the guests that have written more than their share into the reserve."""
    share = reserve_bytes * _GUEST_RESERVE_SHARE / max(1, len(written_bytes))
    return [key for key, size in written_bytes.items() if size > share]
