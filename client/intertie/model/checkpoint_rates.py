"""How fast a region moves checkpoints (docs/reference/routing.md, "Checkpoint rates")."""

from collections.abc import Mapping

from msgspec import field

from intertie.base.values import Value

ASSUMED_BANDWIDTH = 125_000_000.0
"""Bytes per second (1 Gbit/s) to a region whose bandwidth is neither measured nor declared."""
MIN_MEASURED_BYTES = 32 << 20
"""The duration of a smaller transfer says little about that of a large one."""
MAX_RATE_SOURCES = 64
_MIN_BYTES_PER_S = 1 << 20
MAX_BYTES_PER_S = 16 << 30


class CheckpointRates(Value, frozen=True, kw_only=True):
    """Measured bytes per second, or 0 if unknown.

    `upload` and `restore` are those of one node. `fetch` is that of the region, by source region.
    """

    upload: int = 0
    restore: int = 0
    fetch: Mapping[str, int] = field(default_factory=dict)


def bounded_rate(bytes_per_s: int) -> int:
    """Return a reported rate within the plausible range, or 0 if it is unknown."""
    return min(max(bytes_per_s, _MIN_BYTES_PER_S), MAX_BYTES_PER_S) if bytes_per_s > 0 else 0


def measured_rate(moved_bytes: int, total_bytes: int, elapsed_s: float) -> int:
    """Return the bytes per second of a transfer, or 0 if it was small or mostly skipped."""
    if moved_bytes < max(MIN_MEASURED_BYTES, total_bytes // 2) or elapsed_s <= 0:
        return 0
    return round(moved_bytes / elapsed_s)
