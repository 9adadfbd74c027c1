"""A planned stop: the regions' leases are made longer first, so that no `move` run ends meanwhile.

Each attached region is granted, for the renewal that it sent last, a lease that is longer by as
much as a lease lasts. How long is durable before it leaves, as with every lease: whoever starts
next waits for it. And as every lease it leaves only while the shards are ours. Regions that are out
of touch get nothing.
"""

from typing import TYPE_CHECKING

from intertie.runtime.effects import CheckOwnership, Reply
from intertie.values import Value, changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

TIMES = 2
"""How many times its usual length a lease has over a planned stop."""


class PlannedStop(Value, frozen=True, kw_only=True):
    """The replica is about to stop; answered with how many regions got a longer lease."""

    correlation_id: int


class Stopping:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._renewals: dict[str, int] = {}

    def renewed(self, region: str, seq: int) -> None:
        """A region's newest renewal: a longer lease answers it again."""
        self._renewals[region] = seq

    def ordered(self, event: PlannedStop) -> None:
        """Extend the leases of all that are attached."""
        core = self._core
        lease_ms = TIMES * core.timing.lease_ms
        extended = 0
        if core.is_shared:
            core.emit(CheckOwnership(0))
        for region, member in sorted(core.fleet.members.items()):
            seq = self._renewals.get(region)
            if not member.session or seq is None:
                continue
            record = core.records[region]
            if record.lease_ms < lease_ms:
                core.write_region(changed(record, lease_ms=lease_ms))
            core.fleet.record_extended_lease(region, core.now, lease_ms)
            core.regions.send_lease(region, seq, lease_ms)
            extended += 1
        assert extended <= len(core.fleet.members), "a region has one lease"
        core.emit(Reply(event.correlation_id, extended))
