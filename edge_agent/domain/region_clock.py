"""Express the node's instants in the region's time, so that those of two nodes can be compared.

The region reads its clock after the node has sent a heartbeat, and before the node receives the
answer. That bounds the offset from both sides (Cristian, "Probabilistic clock synchronization").
"""

from intertie.base.interfaces import NS_PER_MS, Now


class RegionClock:
    """The bounds of the offset between the region's wall clock and the node's boot clock."""

    def __init__(self) -> None:
        self._offsets_ms: tuple[int, int] | None = None

    def on_round_trip(self, sent_ns: int, region_ms: int, received_ns: int) -> None:
        """Record that the region's clock showed `region_ms` between two instants (boot_ns)."""
        self._offsets_ms = (region_ms - received_ns // NS_PER_MS, region_ms - sent_ns // NS_PER_MS)

    def period(self, from_ns: int, until_ns: int, now: Now) -> tuple[int, int]:
        """Return a period in the region's UTC ms that lies within the given one (boot_ns).

        0 leaves an end open. Before the first round trip, the node's wall clock is used.
        """
        own_ms = now.utc_ms - now.boot_ns // NS_PER_MS
        min_ms, max_ms = self._offsets_ms or (own_ms, own_ms)
        from_ms = from_ns // NS_PER_MS + max_ms if from_ns else 0
        until_ms = until_ns // NS_PER_MS + min_ms if until_ns else 0
        return from_ms, until_ms
