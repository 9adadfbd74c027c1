"""What a region's core is told of itself at its start: who it is, and how long things take."""

from collections.abc import Mapping

from intertie.values import Value, field


class Site(Value, frozen=True, kw_only=True):
    """Who and where this region is, and what it lends.

    `declared` are the capability tags that the operator gives its nodes. `is_shared`: another
    scheduler can take the store while this one lives.
    """

    region: str
    jurisdiction: str
    incarnation: str
    software: str = ""
    is_shared: bool = False
    max_queue: int = 10_000
    declared: Mapping[str, str] = field(default_factory=dict)


class Timing(Value, frozen=True, kw_only=True):
    """Intervals in ms, see the configuration for what each is for."""

    agent_lease_ms: int = 30_000
    kill_ms: int = 10_000
    delta_ms: int = 1_000
    drift: float = 1e-3
    unknown_after_ms: int = 6_000
    summary_every_ms: int = 2_000
    heartbeat_ms: int = 2_000
    notice_ms: int = 10_000
    gang_hold_ms: int = 600_000

    @property
    def heartbeat_every_ms(self) -> int:
        """How often an agent heartbeats, and thereby renews its lease."""
        return min(self.heartbeat_ms, self.agent_lease_ms // 6)

    @property
    def agent_lease_over_ms(self) -> int:
        """How long after granting an agent's lease the region may act as if it were over."""
        return self.lease_over_ms(self.agent_lease_ms)

    def lease_over_ms(self, lease_ms: int) -> int:
        """The same for a lease of another length."""
        return int(lease_ms * (1 + 2 * self.drift)) + self.delta_ms
