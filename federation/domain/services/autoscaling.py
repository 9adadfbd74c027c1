"""Decide how many replicas each region should have.

    demand_by_region   turns load reports into concurrent requests per region
    ReactiveScaler     turns recent demand into replicas; `scaling` learns to do that better
    allocate           applies the service's bounds

Load reports are untrusted. `allocate` runs last, so no report can exceed the bounds.
"""

from collections.abc import Callable, Mapping, Sequence
from math import ceil

from federation.domain.scaling_policy import ScalingGoal
from intertie.base.values import Value, changed
from intertie.model.spec import ServiceSpec
from intertie.model.validate.services import MAX_REPLICAS
from serverlib.model.service_routes import ServiceLoad

WINDOW_MS = 3_000
"""Demand is averaged over this time, so that a short spike starts no replicas."""


class RegionLimits(Value, frozen=True):
    """The limits on the replicas of a revision in one region. All numbers are replicas.

    Attributes:
        capacity: How many replicas the region can run now, as far as is known. At most `max`.
        previous: The result of the last allocation.
    """

    region: str
    min: int
    max: int
    capacity: int
    previous: int


class ReactiveScaler:
    """Follows the demand, and delays scaling down like the stabilization window of an HPA.

    Attributes:
        replicas: The result of the last update.
    """

    def __init__(self) -> None:
        self.replicas = 0
        self._demand: list[tuple[int, int]] = []
        self._recommended_ms: dict[int, int] = {}

    def hold(self, replicas: int, now_ms: int) -> None:
        """Keep at least this many replicas for `scale_down_after`."""
        self._recommended_ms[min(replicas, MAX_REPLICAS)] = now_ms

    def update(self, requests: int, goal: ScalingGoal, now_ms: int) -> int:
        """Record the demand, and return the highest recommendation within `scale_down_after`."""
        recent = [sample for sample in self._demand if now_ms - sample[0] < WINDOW_MS]
        self._demand = [*recent, (now_ms, requests)]
        mean = sum(count for _, count in self._demand) / len(self._demand)
        self.hold(ceil(mean / goal.concurrency), now_ms)
        since_ms = now_ms - goal.scale_down_after_ms
        self.replicas = max(n for n, at_ms in self._recommended_ms.items() if at_ms > since_ms)
        return self.replicas


def with_websockets(load: ServiceLoad, settings: ServiceSpec) -> ServiceLoad:
    """Return the load of the WebSockets, in units of requests, if it needs more replicas."""
    sockets = load.websockets + load.queued_websockets
    total = ceil(sockets * settings.concurrency / settings.websockets)
    if total <= load.in_flight + load.queued + load.spilled:
        return load
    queued = ceil(load.queued_websockets * settings.concurrency / settings.websockets)
    queued = max(queued, load.queued)
    return changed(load, in_flight=total - queued, queued=queued, spilled=0)


def demand_by_region(
    sites: Sequence[RegionLimits],
    loads: Mapping[str, ServiceLoad],
    peers: Mapping[str, Sequence[str]],
    concurrency: int,
) -> dict[str, int]:
    """Return the concurrent requests that each region should be able to handle.

    A region's demand includes the requests that it spills, so it scales up to handle them itself.
    Queued requests beyond its capacity count as demand at its nearest peers, even those at zero.
    A region that is only in `peers` accepts requests, but has no capacity.
    """
    max_requests = {site.region: site.capacity * concurrency for site in sites}
    max_requests |= {entry: 0 for entry in peers if entry not in max_requests}
    demand = dict.fromkeys(max_requests, 0)
    for region in max_requests.keys() & loads.keys():
        demand[region] = loads[region].in_flight + loads[region].queued + loads[region].spilled
    for region in (region for region in max_requests if region in loads):
        excess = min(loads[region].queued, demand[region] - max_requests[region])
        for peer in (peer for peer in peers.get(region, ()) if peer in max_requests):
            moved = max(0, min(excess, max_requests[peer] - demand[peer]))
            demand[peer] += moved
            excess -= moved
    return demand


def allocate(
    sites: Sequence[RegionLimits], wanted: Mapping[str, int], low: int, high: int
) -> dict[str, int]:
    """Distribute `low` to `high` replicas over the regions. Earlier regions are preferred.

    Existing replicas are counted first, so load in one region cannot remove them from another.
    """
    counts = {site.region: 0 for site in sites}
    # Each step has a goal for each region, and a limit on the service's total.
    goals: list[tuple[Callable[[RegionLimits], int], int]] = [
        (lambda site: site.min, high),  # the minimum of each region
        (lambda site: min(site.previous, wanted.get(site.region, 0)), high),  # existing and needed
        (lambda site: site.previous, low),  # existing, for the minimum of the service
        (lambda site: wanted.get(site.region, 0), high),  # new, for the load
        (lambda site: site.max, low),  # new, for the minimum of the service
    ]
    # The second pass ignores capacity. The replicas that it adds wait in a region's queue.
    for must_fit in (True, False):
        for goal, total in goals:
            for site in sites:
                limit = min(goal(site), site.capacity if must_fit else site.max)
                free = total - sum(counts.values())
                counts[site.region] += max(0, min(limit - counts[site.region], free))
    return counts
