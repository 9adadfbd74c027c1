"""The regions as this replica sees them: links, leases, summaries, reachability.

Everything here is observed, nothing is durable: a restarted replica does not know when it granted a
lease, so it counts the longest one that it ever granted to a region (which is durable, see
`region_record`) as granted at its own start (safety.md: a restarted grantor waits L_max).
"""

from federation.domain.timing import Timing
from intertie.model.federation_session import RegionHello
from intertie.model.pool import Summary
from intertie.model.states import Reachability, RegionState
from intertie.ports import NS_PER_MS, Now
from intertie.values import Value, changed

_IGNORED_BY_ROUTING = frozenset(
    {"last_seen_ns", "inventory_id", "inventory_requested_ns", "unreachable_since_ns", "is_unknown"}
)
"""Fields of a member that change often and that no verdict looks at."""


class Member(Value, frozen=True, kw_only=True):
    """One region. Instants in boot_ns. `session` 0 = not attached."""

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
    def reachability(self) -> Reachability:
        """What is observed of the region."""
        if self.session:
            return Reachability.REACHABLE
        return Reachability.UNKNOWN if self.is_unknown else Reachability.UNREACHABLE


class Fleet:
    """All members by region id.

    Args:
        started: when this life of the replica began.
        timing: intervals.
    """

    def __init__(self, started: Now, timing: Timing) -> None:
        self.members: dict[str, Member] = {}
        self.started_ns = started.boot_ns
        self._timing = timing
        self._changed: set[str] = set()
        self._load_changed: set[str] = set()
        self._lease_expiry: dict[str, int] = {}

    def attach(self, session: int, hello: RegionHello, now: Now) -> Member:
        """A region said hello; an earlier link of it counts no more."""
        assert session > 0, "0 means that there is no link"
        before = self.members.get(hello.region)
        assert before is None or session > before.session, "links are numbered in their order"
        member = Member(hello=hello, session=session, last_seen_ns=now.boot_ns)
        if before is not None and before.hello.incarnation == hello.incarnation:
            member = changed(member, summary=before.summary, summary_ns=before.summary_ns)
        self.members[hello.region] = member
        self.mark_changed(hello.region)
        return member

    def detach(self, session: int, region: str) -> bool:
        """A stream ended; false if a newer one has taken its place.

        The region is unreachable since it was last heard, which a frozen one was long before.
        """
        member = self.members.get(region)
        if member is None or member.session != session:
            return False
        self.update(member, session=0, unreachable_since_ns=member.last_seen_ns)
        return True

    def update(self, member: Member, **changes: object) -> Member:
        """Replace a member by a changed one."""
        assert self.members.get(member.hello.region) is member, "a change of an outdated member"
        after = changed(member, **changes)
        self.members[member.hello.region] = after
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
        self.update(member, summary=summary, summary_ns=now.boot_ns, inflight=0)
        return True

    def mark_changed(self, region: str) -> None:
        """Something of a region changed that routing looks at."""
        if region in self.members:
            self._changed.add(region)

    def take_changes(self) -> tuple[list[str], list[str]]:
        """The regions that changed since this was last asked, and those of which only the sends
        under way and the age of their summary did; each in the order of their ids.
        """
        modified, load_changed = sorted(self._changed), sorted(self._load_changed - self._changed)
        self._changed.clear()
        self._load_changed.clear()
        return modified, load_changed

    def session_of(self, region: str) -> int:
        """The number of the region's link, 0 if it has none."""
        member = self.members.get(region)
        return member.session if member is not None else 0

    def assume_lease_at_start(self, region: str, lease_ms: int) -> None:
        """An earlier life granted leases of up to this length, the last just before it ended."""
        self._record_lease(region, self.started_ns, max(lease_ms, self._timing.lease_ms))

    def record_lease(self, region: str, now: Now) -> None:
        """A lease is granted; an earlier, longer one may still outlive it."""
        self._record_lease(region, now.boot_ns, self._timing.lease_ms)

    def record_extended_lease(self, region: str, now: Now, lease_ms: int) -> None:
        """A longer lease than usual is granted."""
        assert lease_ms >= self._timing.lease_ms, "a lease is made longer"
        self._record_lease(region, now.boot_ns, lease_ms)

    def lease_expiry_ns(self, region: str) -> int:
        """The boot_ns from which no run of the region that obeys its lease can still live."""
        expiry_ns = self._lease_expiry.get(region)
        if expiry_ns is None:
            return self.started_ns + self._timing.lease_wait_ms(self._timing.lease_ms) * NS_PER_MS
        return expiry_ns

    def _record_lease(self, region: str, at_ns: int, lease_ms: int) -> None:
        expiry_ns = at_ns + self._timing.lease_wait_ms(lease_ms) * NS_PER_MS
        self._lease_expiry[region] = max(expiry_ns, self.lease_expiry_ns(region))

    def unreachable_since(self, region: str) -> int | None:
        """Since when the region is unreachable (boot_ns), None if it is attached."""
        member = self.members.get(region)
        if member is None:
            return self.started_ns
        return None if member.session else member.unreachable_since_ns


def _routing_inputs(member: Member) -> object:
    """What candidate sets judge a member by. Most summaries say the same as the one before."""
    summary = member.summary
    summary_inputs = summary and (
        summary.accepting,
        summary.health,
        summary.lending,
        summary.classes,
    )
    return bool(member.session), member.state, member.hello.jurisdiction, summary_inputs
