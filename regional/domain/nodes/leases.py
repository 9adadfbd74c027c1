"""How long the leases of nodes are, over all lives of a region.

A restarted grantor does not know when it granted the last lease, so it waits for one that was
granted at its own start (safety.md). That was as long as the configuration said then, which may
have changed: so the length is durable before the first lease of it leaves.
"""

from typing import TYPE_CHECKING

from intertie.runtime.effects import Write
from intertie.values import Value

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

LEASED = "leased"
"""Kind of the one row."""
MS = 1_000_000
_SHARD = 0


class Leased(Value, frozen=True, kw_only=True):
    """No node has a longer lease of this region."""

    longest_ms: int


class Leases:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._earlier_ms = self._kept_ms = 0

    def load(self, row: Leased) -> None:
        """What earlier lives have granted."""
        self._earlier_ms = self._kept_ms = row.longest_ms

    def over_ns(self, granted_ns: int) -> int:
        """The boot_ns at which a lease is over that was renewed last at `granted_ns`, and with it
        whatever an earlier life granted to the same node.
        """
        timing = self._core.timing
        return max(granted_ns + timing.agent_lease_over_ms * MS, self._earlier_over_ns)

    def begin(self) -> None:
        """A node is about to be granted leases: keep how long they are."""
        lease_ms = self._core.timing.agent_lease_ms
        is_shorter_now = (
            self._core.now.boot_ns >= self._earlier_over_ns and lease_ms < self._kept_ms
        )
        if lease_ms > self._kept_ms or is_shorter_now:
            self._kept_ms = lease_ms
            self._core.emit(Write(_SHARD, LEASED, "nodes", Leased(longest_ms=lease_ms)))

    @property
    def _earlier_over_ns(self) -> int:
        return self._core.started_ns + self._core.timing.lease_over_ms(self._earlier_ms) * MS
