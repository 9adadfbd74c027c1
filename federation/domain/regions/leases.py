"""Grant leases to regions. A run with `on_disconnect: move` stops when its lease expires.

A new leader waits for the longest lease that a region may hold, counted from its own start, before
it reschedules that region's runs (docs/internals/guarantees.md). Two rules make this safe:

- The length of a lease is stored before the lease is sent.
- A lease is sent only after the store has confirmed that this replica is still the leader.
"""

from collections.abc import Callable, Mapping

from federation.domain.effects import EffectBuffer
from federation.domain.events import PlannedStop
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry
from federation.domain.restore.generation import Generations
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from serverlib.model.federation_session import LeaseGrant


class Leases:
    """Answers lease renewals, and extends leases before a planned stop.

    Each lease also carries `weights_at` its region, so a new weight applies to existing runs.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        registry: RegionRegistry,
        generations: Generations,
        resync: ResyncTracker,
        weights_at: Callable[[str], Mapping[str, int]],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._registry = registry
        self._generations = generations
        self._resync = resync
        self._weights_at = weights_at
        self._last_renewal: dict[str, int] = {}

    def renew(self, region: str, seq: int) -> None:
        """Grant a lease in answer to the renewal with sequence number `seq`."""
        now, lease_ms = self._effects.now, self._timing.lease_ms
        record = self._registry.records[region]
        # The stored maximum may shrink only after longer leases from before the start expired.
        expiry_ns = self._fleet.started_ns + self._timing.lease_wait_ms(record.lease_ms) * NS_PER_MS
        if lease_ms > record.lease_ms or (lease_ms < record.lease_ms and now.boot_ns >= expiry_ns):
            self._registry.write(changed(record, lease_ms=lease_ms))
        self._effects.require_leadership()
        self._last_renewal[region] = seq
        self._fleet.record_lease(region, now)
        self._send(region, seq, lease_ms)

    def extend_for_stop(self, event: PlannedStop) -> None:
        """Answer each connected region's last renewal again, with a longer lease.

        This keeps `move` runs alive while the federation restarts.
        """
        lease_ms, extended = self._timing.planned_stop_lease_ms, 0
        self._effects.require_leadership()
        for region, member in sorted(self._fleet.members.items()):
            seq = self._last_renewal.get(region)
            if not member.session or seq is None:
                continue
            record = self._registry.records[region]
            if record.lease_ms < lease_ms:
                self._registry.write(changed(record, lease_ms=lease_ms))
            self._fleet.record_extended_lease(region, self._effects.now, lease_ms)
            self._send(region, seq, lease_ms)
            extended += 1
        self._effects.reply(event.correlation_id, extended)

    def _send(self, region: str, seq: int, lease_ms: int) -> None:
        grant = LeaseGrant(
            seq=seq,
            lease_ms=lease_ms,
            high_water=self._generations.mark(),
            min_generation=self._resync.min_generation,
            weights=self._weights_at(region),
        )
        self._effects.send(region, grant)
