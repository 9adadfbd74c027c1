"""The intervals and timeouts of the federation."""

from intertie.base.values import Value

MAX_GRANT_MS = 24 * 3_600_000
"""The maximum run time that a grant may cover in advance."""


class Timing(Value, frozen=True, kw_only=True):
    """Intervals and timeouts, all in milliseconds.

    Attributes:
        lease_ms: Length of the lease that a region is granted.
        delta_ms: Safety margin that is added after a lease expires.
        drift: Maximum relative drift of one clock (no unit).
        unknown_after_ms: How long a region is unreachable before its tasks become UNKNOWN.
        offer_wait_ms: How long to wait for offers.
        hold_ms: How long a region reserves the resources that it offers.
        summary_max_age_ms: A region with an older summary gets no new tasks.
        sweep_interval_ms: A waiting class without a round for this long is due for the sweep.
        inventory_interval_ms: How often a region is asked for its run inventory.
        grant_ahead_ms: How much run time is granted in advance.
        savings_delay_ms: How long a saving must last before a task moves. 0 turns all moves off.
    """

    lease_ms: int = 600_000
    delta_ms: int = 1_000
    drift: float = 1e-3
    unknown_after_ms: int = 12_000
    offer_wait_ms: int = 1_000
    hold_ms: int = 3_000
    summary_max_age_ms: int = 30_000
    sweep_interval_ms: int = 10_000
    inventory_interval_ms: int = 60_000
    grant_ahead_ms: int = MAX_GRANT_MS
    savings_delay_ms: int = 600_000

    @property
    def planned_stop_lease_ms(self) -> int:
        """The length of the lease that regions get before a planned stop of the federation."""
        return 2 * self.lease_ms

    def lease_wait_ms(self, lease_ms: int) -> int:
        """Return how long after granting a lease the federation may treat it as expired."""
        return int(lease_ms * (1 + 2 * self.drift)) + self.delta_ms
