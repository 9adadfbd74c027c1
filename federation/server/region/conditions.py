"""Status conditions of regions: reachability, refusals, clock, certificate, location and log."""

from collections.abc import Iterable, Iterator, Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.membership.locations import LocationConflict
from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.refusals import RefusalSeries
from federation.domain.rows import REGION
from federation.server.billing.metering.logs import MeteringLogs
from federation.server.region.latency import LatencyTracker
from federation.server.region.probes import BEACON, GATEWAY, AddressProbes
from federation.server.region.sessions import RegionSessions
from federation.server.region.validation import origin_of
from federation.server.task.reader import TaskReader
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.condition import Condition
from intertie.model.states import Reachability, RegionState
from serverlib.model.federation_session import RegionHello
from serverlib.rpc.call import caller
from serverlib.rpc.conditions.sources import format_age, grid_conditions, version
from serverlib.runtime.commit_loop import CommitLoop

MAX_SKEW_MS = 5_000
"""Clock skew above this fails the status check. At 10 minutes, calls are rejected."""
MAX_NAMED_PEERS = 3
"""How many of the regions that conflict with a location are named."""
GONE = frozenset({RegionState.LEFT, RegionState.REMOVED, RegionState.REQUESTED})


class RegionConditions:
    """A status source that reports on each region."""

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        sessions: RegionSessions,
        logs: MeteringLogs,
        probes: AddressProbes,
        latencies: LatencyTracker,
        trust_domain: str,
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._sessions = sessions
        self._logs = logs
        self._probes = probes
        self._latencies = latencies
        self._trust_domain = trust_domain

    async def __call__(self, now: Now) -> Iterable[Condition]:
        """Return the conditions of all regions that are members of the federation."""
        records = [
            r for r in self._commit_loop.runtime.view.values(REGION) if isinstance(r, RegionRecord)
        ]
        conflicts = self._latencies.location_conflicts(r.id for r in records if r.state not in GONE)
        conditions: list[Condition] = []
        for record in sorted(records, key=lambda record: record.id):
            if record.state not in GONE:
                conditions += self._session_conditions(record, now)
                conditions += self._probes.conditions(record.id, caller().role)
                if record.id in conflicts:
                    conditions.append(_location_condition(record.id, conflicts[record.id]))
                conditions.append(await self._log_condition(record))
        return conditions

    def _session_conditions(self, record: RegionRecord, now: Now) -> Iterator[Condition]:
        subject = f"regions/{record.id}"
        core = self._tasks.core
        member = core.fleet.members.get(record.id)
        yield _reachability_condition(subject, member, now)
        if member is not None and member.session:
            yield from _summary_conditions(subject, member, core.timing.summary_max_age_ms, now)
        if series := core.router.refusals.repeated(record.id, now.boot_ns):
            yield _refusal_condition(subject, series)
        yield from grid_conditions(subject, member.grid if member else None, now)
        yield version(subject, record.software)
        session = self._sessions.get(record.id)
        if session is not None:
            yield from _absent_listeners(subject, session.hello)
            if session.certificate is not None:
                yield session.certificate
            if session.ahead_ms is not None:
                yield _clock_condition(subject, session.ahead_ms)

    async def _log_condition(self, record: RegionRecord) -> Condition:
        head = await self._logs.head(origin_of(self._trust_domain, record.id))
        waiting = head.mirrored - head.published_size
        return Condition(
            subject=f"regions/{record.id}",
            name="metering log",
            need="all mirrored records are cosigned",
            have=f"{head.published_size} cosigned" + (f", {waiting} pending" if waiting else ""),
            passed=waiting <= 0,
            runbook="Log not cosigned",
        )


def _reachability_condition(subject: str, member: FleetMember | None, now: Now) -> Condition:
    reach = member.reachability if member is not None else Reachability.UNKNOWN
    have = reach.value
    if member is not None:
        have += f", last seen {format_age((now.boot_ns - member.last_seen_ns) // NS_PER_MS)} ago"
    return Condition(
        subject=subject,
        name="session",
        need=Reachability.REACHABLE.value,
        have=have,
        passed=reach is Reachability.REACHABLE,
        runbook="A region is unreachable",
    )


def _summary_conditions(
    subject: str, member: FleetMember, max_age_ms: int, now: Now
) -> Iterator[Condition]:
    """Report a region that is connected, but gets no work because it does not describe itself."""
    age_ms = (now.boot_ns - member.summary_ns) // NS_PER_MS
    if age_ms > max_age_ms:
        yield Condition(
            subject=subject,
            name="capacity report",
            need=f"one within {format_age(max_age_ms)}",
            have=f"none for {format_age(age_ms)}",
            passed=False,
            runbook="A region starts no runs",
        )


def _absent_listeners(subject: str, hello: RegionHello) -> Iterator[Condition]:
    """Say what a region does not get. These conditions pass, because its operator may choose so."""
    if hello.only_lends:  # It cannot open them for this federation.
        return
    if hello.gateway is None:
        have = "none, so it gets no task whose data must bypass the federation"
        need = "optional: intertie join --dir DIR --gateway"
        yield Condition(subject=subject, name=GATEWAY, need=need, have=have, passed=True)
    if not hello.beacon:
        have = "none, so nobody can measure it for tasks that set `latency`"
        need = "optional: intertie join --dir DIR --beacon"
        yield Condition(subject=subject, name=BEACON, need=need, have=have, passed=True)


def _location_condition(region: str, conflicts: Sequence[LocationConflict]) -> Condition:
    """Name the regions that are too close to `region`, the most distant by coordinates first."""
    by_peer: dict[str, list[LocationConflict]] = {}
    for conflict in sorted(conflicts, key=lambda each: -each.distance_km):
        peer = conflict.region if conflict.origin == region else conflict.origin
        by_peer.setdefault(peer, []).append(conflict)
    parts = []
    for peer, directions in list(by_peer.items())[:MAX_NAMED_PEERS]:
        # One region can invent a short round trip, so the longer one is what both agree on.
        shown = max(directions, key=lambda each: each.rtt_ms)
        source = "both" if len(directions) > 1 else f"only {shown.origin}"
        parts.append(
            f"{region} and {peer} declare {shown.distance_km:,.0f} km ({shown.light_ms:.1f} ms), "
            f"but {source} measured {shown.rtt_ms:.1f} ms"
        )
    if len(by_peer) > MAX_NAMED_PEERS:
        parts.append(f"and {len(by_peer) - MAX_NAMED_PEERS} more: see `intertie region rtt`")
    return Condition(
        subject=f"regions/{region}",
        name="location",
        need="no round trip faster than light in fiber",
        have="; ".join(parts),
        passed=False,
        runbook="A location is impossible",
    )


def _refusal_condition(subject: str, series: RefusalSeries) -> Condition:
    return Condition(
        subject=subject,
        name="runs",
        need="starts the runs that it is assigned",
        have=f"refused the last {series.by_project.total()}, most recently: {series.last_reason}",
        passed=False,
        runbook="A region starts no runs",
    )


def _clock_condition(subject: str, ahead_ms: int) -> Condition:
    return Condition(
        subject=subject,
        name="clock",
        need=f"within {MAX_SKEW_MS // 1000} s of this replica",
        have=f"{abs(ahead_ms)} ms {'ahead' if ahead_ms > 0 else 'behind'}",
        passed=abs(ahead_ms) <= MAX_SKEW_MS,
        runbook="Clock skew",
    )
