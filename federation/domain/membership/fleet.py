"""The observed state of regions: sessions, summaries, reachability and lease expiry.

None of this is stored. A restarted replica cannot know when the last lease was granted, so it
assumes that the longest lease in the region's record was granted at its own start
(docs/internals/guarantees.md).
"""

from collections.abc import Mapping

from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import Value, changed
from intertie.model.checkpoint_rates import CheckpointRates
from intertie.model.forecast import Pressure
from intertie.model.grid import GridData
from intertie.model.pool import LendingTerms, NodeClass, Summary
from intertie.model.states import Reachability, RegionState
from intertie.rules.residency.cache_keys import CacheDirectory
from serverlib.model.federation_session import RegionHello
from serverlib.rules.capability.performance import capped

_IGNORED_BY_ROUTING = frozenset(
    {"last_seen_ns", "inventory_id", "inventory_requested_ns", "unreachable_since_ns", "is_unknown"}
)
"""Fields of a member that change often and do not affect routing."""
_WITHOUT_LOAD: Mapping[str, object] = {
    "free_cpu": 0,
    "free_memory": 0,
    "free_disk": 0,
    "free_blocks": {},
    "free_shares": {},
    "saturated": 0,
}


class FleetMember(Value, frozen=True, kw_only=True):
    """A region that has connected since this replica started. Times are boot_ns.

    `session` is 0 while it is disconnected. `inflight` counts assignments since its last summary.
    `inventory_id` identifies the last inventory request. `is_unknown` is set once it has been
    unreachable for `unknown_after_ms`. Without a summary, `summary_ns` is when it first connected.
    """

    hello: RegionHello
    session: int
    last_seen_ns: int
    unreachable_since_ns: int = 0
    summary: Summary | None = None
    summary_ns: int = 0
    inventory_id: int = 0
    inventory_requested_ns: int = 0
    inflight: int = 0
    is_unknown: bool = False
    state: RegionState = RegionState.ACTIVE
    state_reason: str = ""

    @property
    def classes(self) -> tuple[NodeClass, ...]:
        """The node classes of the region's summary, if it has sent one."""
        return self.summary.classes if self.summary is not None else ()

    @property
    def terms(self) -> LendingTerms | None:
        """The region's lending terms, or None if it has announced no restrictions."""
        return self.summary.lending if self.summary is not None else None

    @property
    def grid(self) -> GridData | None:
        """The region's grid feed, if it has one."""
        return self.summary.grid if self.summary is not None else None

    @property
    def rates(self) -> CheckpointRates:
        """The rates as the region reports them. Read each through `bounded_rate`."""
        return (self.summary and self.summary.checkpoint_rates) or CheckpointRates()

    def pressure(self, *, devices: bool) -> Pressure:
        """Return the region's forecast for tasks with or without devices."""
        if self.summary is None:
            return Pressure()
        return self.summary.device_pressure if devices else self.summary.cpu_pressure

    @property
    def reachability(self) -> Reachability:
        """The region's reachability, as the API reports it."""
        if self.session:
            return Reachability.REACHABLE
        return Reachability.UNKNOWN if self.is_unknown else Reachability.UNREACHABLE


class Fleet:
    """The members by region ID. `started` is the start time of this replica's core."""

    def __init__(self, started: Now, timing: Timing) -> None:
        self.members: dict[str, FleetMember] = {}
        self.cached = CacheDirectory()
        self.hardware_revision = 0
        """Changes when a region reports other kinds of devices."""
        self.capacity_revision = 0
        """Changes when a region's node classes change in more than their free resources."""
        self.started_ns = started.boot_ns
        self._timing = timing
        self._changed: set[str] = set()
        self._load_changed: set[str] = set()
        self._lease_expiry: dict[str, int] = {}

    def attach(self, session: int, hello: RegionHello, now: Now) -> FleetMember:
        """Register a region's new session, which replaces any earlier one."""
        assert session > 0, "session 0 means disconnected"
        before = self.members.get(hello.region)
        assert before is None or session > before.session, "session numbers must increase"
        member = FleetMember(
            hello=hello, session=session, last_seen_ns=now.boot_ns, summary_ns=now.boot_ns
        )
        if before is not None and before.hello.incarnation == hello.incarnation:
            # A scheduler that reloads its state keeps its incarnation, but counts from 1 again.
            summary = before.summary and changed(before.summary, revision=0)
            member = changed(member, summary=summary, summary_ns=before.summary_ns)
        self.members[hello.region] = member
        self.capacity_revision += 1
        self.mark_changed(hello.region)
        return member

    def detach(self, session: int, region: str) -> bool:
        """End a session. Return False if a newer session has replaced it.

        The region counts as unreachable since its last message, which can be long ago if it was
        frozen.
        """
        member = self.members.get(region)
        if member is None or member.session != session:
            return False
        self.update(member, session=0, unreachable_since_ns=member.last_seen_ns)
        return True

    def update(self, member: FleetMember, **changes: object) -> FleetMember:
        """Change fields of a member, note the change for routing, and return the new member."""
        assert self.members.get(member.hello.region) is member, (
            "the change is based on a stale member"
        )
        after = changed(member, **changes)
        self.members[member.hello.region] = after
        if "summary" in changes and _capacity(member.classes) != _capacity(after.classes):
            self.capacity_revision += 1
        if not changes.keys() <= _IGNORED_BY_ROUTING:
            stale_before_ns = after.summary_ns - self._timing.summary_max_age_ms * NS_PER_MS
            is_same = member.summary_ns >= stale_before_ns and _routing_inputs(
                member
            ) == _routing_inputs(after)
            (self._load_changed if is_same else self._changed).add(member.hello.region)
        return after

    def apply_summary(self, region: str, summary: Summary, now: Now) -> bool:
        """Keep a region's summary. Return False if it is outdated and was ignored."""
        member = self.members[region]
        if summary.incarnation != member.hello.incarnation:
            return False
        if member.summary is not None and summary.revision < member.summary.revision:
            return False
        self.cached.update(region, summary.cached)
        summary = changed(
            summary,
            classes=tuple(map(capped, summary.classes)),
            cpu_pressure=summary.cpu_pressure.clamped(),
            device_pressure=summary.device_pressure.clamped(),
            grid=summary.grid and summary.grid.checked(),
        )
        if _hardware(summary.classes) != _hardware(member.classes):
            self.hardware_revision += 1
        self.update(member, summary=summary, summary_ns=now.boot_ns, inflight=0)
        return True

    def mark_changed(self, region: str) -> None:
        """Make routing evaluate a region again."""
        if region in self.members:
            self._changed.add(region)

    def take_changes(self) -> tuple[list[str], list[str]]:
        """Return and clear two sorted lists of changed regions.

        The first has those that routing must evaluate again. The second has those of which only the
        in-flight count or the summary time has changed.
        """
        modified, load_changed = sorted(self._changed), sorted(self._load_changed - self._changed)
        self._changed.clear()
        self._load_changed.clear()
        return modified, load_changed

    def session_of(self, region: str) -> int:
        """Return the number of the region's session, or 0 if it has none."""
        member = self.members.get(region)
        return member.session if member is not None else 0

    def assume_lease_at_start(self, region: str, lease_ms: int) -> None:
        """Assume that the previous leader granted a lease of `lease_ms` just before this start."""
        self._record_lease(region, self.started_ns, max(lease_ms, self._timing.lease_ms))

    def record_lease(self, region: str, now: Now) -> None:
        """Record a granted lease. An earlier, longer lease may still expire later."""
        self._record_lease(region, now.boot_ns, self._timing.lease_ms)

    def record_extended_lease(self, region: str, now: Now, lease_ms: int) -> None:
        """Record a lease that is longer than usual."""
        assert lease_ms >= self._timing.lease_ms, "an extended lease cannot be shorter"
        self._record_lease(region, now.boot_ns, lease_ms)

    def lease_expiry_ns(self, region: str) -> int:
        """Return the time (boot_ns) by which all of the region's leases have certainly expired."""
        expiry_ns = self._lease_expiry.get(region)
        if expiry_ns is None:
            return self.started_ns + self._timing.lease_wait_ms(self._timing.lease_ms) * NS_PER_MS
        return expiry_ns

    def is_lost(self, region: str, now_ns: int) -> bool:
        """Return whether a region has no session, and all of its leases have expired."""
        return not self.session_of(region) and self.lease_expiry_ns(region) <= now_ns

    def _record_lease(self, region: str, at_ns: int, lease_ms: int) -> None:
        expiry_ns = at_ns + self._timing.lease_wait_ms(lease_ms) * NS_PER_MS
        self._lease_expiry[region] = max(expiry_ns, self.lease_expiry_ns(region))

    def unreachable_since(self, region: str) -> int | None:
        """Return since when (boot_ns) a region is unreachable, or None if it is connected."""
        member = self.members.get(region)
        if member is None:
            return self.started_ns
        return None if member.session else member.unreachable_since_ns


def _hardware(classes: tuple[NodeClass, ...]) -> set[tuple[str, int]]:
    return {(each.model, each.max_devices) for each in classes}


def _capacity(classes: tuple[NodeClass, ...]) -> list[NodeClass]:
    return [changed(each, **_WITHOUT_LOAD) for each in classes]


def _routing_inputs(member: FleetMember) -> object:
    """Return the values that routing reads. Most summaries do not change them."""
    summary = member.summary
    summary_inputs = summary and (
        summary.accepting,
        summary.health,
        summary.lending,
        summary.classes,
        summary.cpu_pressure,
        summary.device_pressure,
    )
    return bool(member.session), member.state, member.hello.jurisdiction, summary_inputs
