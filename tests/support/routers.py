"""A router without the rest of the federation's core."""

import random

from federation.domain.membership.fleet import Fleet
from federation.domain.routing.facts import no_quota
from federation.domain.routing.latency import UNMEASURED
from federation.domain.routing.lookups import RoutingLookups
from federation.domain.routing.prices import Prices
from federation.domain.routing.router import Router
from federation.domain.timing import Timing
from intertie.model.project import TRUST_ALL
from intertie.rules.residency import EMPTY_POLICY
from intertie.rules.scheduling.order import OrderPolicy

UNRESTRICTED = RoutingLookups(
    records={},
    order=OrderPolicy(),
    count_writes=lambda: 0,
    trust_of=lambda _: TRUST_ALL,
    home_of=lambda _: "",
    device_quota=no_quota,
    limited_user=lambda _: "",
    approval_error=lambda _: None,
    forbidden_regions=lambda _: (),
    link_peers=lambda *_: (),
    is_link_target=lambda _: False,
    regions_near_sources=lambda _: (),
    prepared_region=lambda _: "",
    spread_region=lambda _: "",
)


def unrestricted_router(fleet: Fleet, timing: Timing, rng: random.Random) -> Router:
    """Return a router without prices, latencies, quotas or a residency policy."""
    return Router(fleet, timing, rng, UNRESTRICTED, Prices(), UNMEASURED, EMPTY_POLICY)
