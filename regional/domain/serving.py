"""Decide which replicas and peers a region's gateway may send requests to."""

from collections.abc import Iterable, Mapping

from intertie.base.values import changed
from intertie.model.states import Outcome, RunState
from intertie.model.validate.defaults import MAX_DRAIN_MS
from intertie.rules.residency import Hop, Policy, build_constraints, check_egress, decide
from regional.domain.runs.run import RegionRank
from serverlib.model.service_routes import ServiceRoute, ServiceRoutes

MIN_DRAIN_MS = 30_000
"""The lowest limit on how long a cancelled replica may finish its requests."""
EXIT_MS = 1_000
"""The part of a grace period that is kept for the replica to exit after SIGTERM."""


def permitted_routes(
    routes: ServiceRoutes, policy: Policy, jurisdiction: str, day: str, banned: Iterable[str] = ()
) -> tuple[ServiceRoute, ...]:
    """Apply the region's own copy of the residency policy to the federation's routes.

    A request is data of the service's class. It may go to a peer only if the service may run there
    and such data may be transferred there from `jurisdiction`. `day` is today, as `YYYY-MM-DD`.
    `banned` lists regions to exclude.
    """
    excluded = set(banned)
    places = {p.region: p.jurisdiction for p in routes.peers if p.region not in excluded}
    return tuple(_permitted(route, places, policy, jurisdiction, day) for route in routes.routes)


def _permitted(
    route: ServiceRoute, places: Mapping[str, str], policy: Policy, here: str, day: str
) -> ServiceRoute:
    constraints = build_constraints(route.residency)

    def allows(source: str | None, target: str | None) -> bool:
        if source is None or target is None:
            return False
        return not constraints.is_restricted or (
            check_egress(policy, constraints, source, [Hop("peer", target)], day).allowed
            and decide(policy, constraints, target, day).allowed
        )

    return changed(
        route,
        peers=tuple(peer for peer in route.peers if allows(here, places.get(peer))),
        sources=tuple(source for source in route.sources if allows(places.get(source), here)),
    )


def takes_requests(run: RegionRank) -> bool:
    """Return whether a run is a started replica that is not being stopped."""
    return run.spec.service is not None and not run.native and run.state is RunState.RUNNING


def split_grace(outcome: Outcome, notice_ms: int, request_timeout_ms: int) -> tuple[int, int]:
    """Return the longest drain of a replica, and the time from the stop request to SIGKILL.

    The drain is part of the grace period if others wait for the resources, as in a reclaim.
    Otherwise it lasts up to `request_timeout_ms`, so that an update does not end a long response.
    """
    if outcome is Outcome.CANCELLED and notice_ms:
        drain_ms = min(max(request_timeout_ms, MIN_DRAIN_MS), MAX_DRAIN_MS)
        return drain_ms, drain_ms + notice_ms
    return notice_ms - min(EXIT_MS, notice_ms // 4), notice_ms
