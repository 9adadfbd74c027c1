"""The settings of a region's core. `regional.config` builds them and documents each key."""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.forecast import STEP_MS
from intertie.model.lending import Lending
from intertie.model.pool import NodeCapability
from intertie.model.unix_accounts import RegionVolume
from intertie.rules.scheduling.settings import PlacementPolicy, QueuePolicy
from serverlib.model.pilots import PILOT_PREFIX


class HealthPolicy(Value, frozen=True, kw_only=True):
    """How long quarantine and probation last, and which part of the pool may be quarantined."""

    quarantine_ms: int = 600_000
    probation_ms: int = 24 * 3_600_000
    max_quarantined: float = 0.5


class ProviderPolicy(Value, frozen=True, kw_only=True):
    """The size and the limits of one provider's pilots.

    Attributes:
        tags: Override the derived ones until a pilot has joined.
        project: The only project that its pilots serve, or empty for any.
    """

    name: str
    capability: NodeCapability
    tags: Mapping[str, str]
    max_pilots: int
    wall_time_ms: int
    grace_ms: int
    idle_timeout_ms: int
    pending_timeout_ms: int
    start_timeout_ms: int
    project: str
    settings_digest: str
    scale_ahead: bool = False

    def owns(self, node_id: str) -> bool:
        """Return whether a node is one of its pilots, which are named `pilot-PROVIDER-RANDOM`."""
        return node_id.rpartition("-")[0] == PILOT_PREFIX + self.name

    def serves(self, project: str) -> bool:
        """Return whether its pilots may run the tasks of a project."""
        return self.project in ("", project)

    @property
    def usable_ms(self) -> int:
        """The time that a new pilot is sure to have for runs, allowing for a slow start."""
        return (self.wall_time_ms - self.grace_ms) * 9 // 10


class Site(Value, frozen=True, kw_only=True):
    """The identity and limits of a region.

    Attributes:
        is_shared: Whether another scheduler can take over the store while this one is running.
        declared: Capability tags that the operator declares for all nodes.
        lending: The lending policy until an operator sets one.
        accounts: The Unix accounts of members, by project and member.
    """

    region: str
    jurisdiction: str
    incarnation: str
    software: str = ""
    is_shared: bool = False
    max_queue: int = 10_000
    declared: Mapping[str, str] = field(default_factory=dict)
    placement: PlacementPolicy = PlacementPolicy()
    queue: QueuePolicy = QueuePolicy()
    health: HealthPolicy = HealthPolicy()
    providers: tuple[ProviderPolicy, ...] = ()
    lending: Lending = Lending()
    volumes: tuple[RegionVolume, ...] = ()
    accounts: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


class Timing(Value, frozen=True, kw_only=True):
    """Lease durations and intervals, in milliseconds. `drift` is the maximum clock drift ratio."""

    agent_lease_ms: int = 30_000
    long_lease_ms: int = 480_000
    planned_stop_lease_ms: int = 25 * 3_600_000
    """A day, and time to start again. It has no key, because a restored region must know it."""
    kill_ms: int = 10_000
    delta_ms: int = 1_000
    drift: float = 1e-3
    unknown_after_ms: int = 6_000
    summary_every_ms: int = 2_000
    heartbeat_ms: int = 2_000
    notice_ms: int = 10_000
    staging_allowance_ms: int = 60_000
    forecast_step_ms: int = STEP_MS
    import_stall_ms: int = 300_000
    """How long the import of a checkpoint may make no progress before the run is given back."""
    partner_wait_ms: int = 600_000
    """How long a silent partner may hold nodes with runs that are unknown or cannot start."""

    @property
    def heartbeat_every_ms(self) -> int:
        """The interval between an agent's heartbeats, which also renew its lease."""
        return min(self.heartbeat_ms, self.agent_lease_ms // 6)

    @property
    def agent_lease_over_ms(self) -> int:
        """How long after granting an agent lease the region may assume that it has expired."""
        return self.lease_over_ms(self.agent_lease_ms)

    def lease_over_ms(self, lease_ms: int) -> int:
        """Return a lease duration plus the safety margins for clock drift and delay."""
        return int(lease_ms * (1 + 2 * self.drift)) + self.delta_ms
