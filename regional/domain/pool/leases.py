"""Track when the leases of nodes expire, also across restarts of the scheduler.

A restarted scheduler does not know when it granted the last lease, so it assumes that each node got
one at startup (docs/internals/guarantees.md). The configured duration may have changed in the
restart, so the duration is stored before the first lease is granted.
"""

from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from regional.domain.effects import EffectBuffer
from regional.domain.pool.extensions import LeaseExtensions
from regional.domain.pool.nodes import NodePool
from regional.domain.rows import LEASED, SHARD
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.runtime.effects import Write


class LeaseDuration(Value, frozen=True, kw_only=True):
    """The stored upper bounds on the short and the long lease that any node holds."""

    longest_ms: int
    long_lease_ms: int = 0


@dataclass(eq=False)
class NodeLeases:
    """Computes lease expiries and stores the lease duration."""

    timing: Timing
    effects: EffectBuffer
    pool: NodePool
    extensions: LeaseExtensions

    def __post_init__(self) -> None:
        self._before_restart = self._stored = LeaseDuration(longest_ms=0)

    def load(self, row: LeaseDuration) -> None:
        """Load the durations that were in use before the restart."""
        self._before_restart = self._stored = row

    def expiry_ns(self, node_id: str) -> int:
        """Return the time (boot_ns) by which a node has stopped the runs with a short lease."""
        return self._expiry_ns(node_id, self.timing.agent_lease_ms, self._before_restart.longest_ms)

    def run_expiry_ns(self, node_id: str, run: RegionRank) -> int:
        """Return the time (boot_ns) by which a node has stopped a run that has any lease."""
        long_ms = run.long_lease_ms(self.timing.long_lease_ms)
        old_ms = run.long_lease_ms(self._before_restart.long_lease_ms)
        extended_ns = self.extensions.expiry_ns(node_id) if run.has_home_lease else 0
        return max(self.expiry_ns(node_id), self._expiry_ns(node_id, long_ms, old_ms), extended_ns)

    def store_duration(self) -> None:
        """Store the configured durations. A shorter one is stored only once old leases expired."""
        old = self._before_restart
        row = LeaseDuration(
            longest_ms=self._upper_bound_ms(self.timing.agent_lease_ms, old.longest_ms),
            long_lease_ms=self._upper_bound_ms(self.timing.long_lease_ms, old.long_lease_ms),
        )
        if row != self._stored:
            self._stored = row
            self.effects.emit(Write(SHARD, LEASED, "nodes", row))

    def _upper_bound_ms(self, lease_ms: int, old_ms: int) -> int:
        has_expired = self.effects.now.boot_ns >= self._old_expiry_ns(old_ms)
        return lease_ms if has_expired else max(lease_ms, old_ms)

    def _expiry_ns(self, node_id: str, lease_ms: int, old_ms: int) -> int:
        node = self.pool.nodes.get(node_id)
        granted_ns = node.lease_granted_ns if node is not None else self.pool.started_ns
        over_ns = self.timing.lease_over_ms(lease_ms) * NS_PER_MS
        return max(granted_ns + over_ns, self._old_expiry_ns(old_ms))

    def _old_expiry_ns(self, old_ms: int) -> int:
        """Return when a lease from before the restart has expired."""
        return self.pool.started_ns + self.timing.lease_over_ms(old_ms) * NS_PER_MS
