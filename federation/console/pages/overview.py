"""The start page: the regions, and where the user's tasks run. It reads no task."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from starlette.responses import Response

from federation.console.pages.billing import show_month_cost
from intertie.errors import IntertieError
from intertie.identity.spiffe import Role
from intertie.model.activity import Activity
from intertie.model.pool import Capacity
from intertie.model.position import Position, parse_position
from intertie.model.states import Reachability, RegionState
from intertie.sdk.client import Client
from intertie.sdk.projects import ProjectClient
from intertie.sdk.resources import Region, Rtt
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit

MAX_LINKS = 3
"""How many of its nearest regions are shown for a region."""
DEGRADED_BELOW = 0.9
_JOINED_STATES = (RegionState.ACTIVE, RegionState.CORDONED, RegionState.DRAINING)


@dataclass(frozen=True, slots=True)
class RegionRow:
    """A region on the map and in the table. `capacity` is None while its summary is stale."""

    region: Region
    status: str
    position: Position | None
    capacity: Capacity | None
    running: int
    nearest: Sequence[Rtt]


async def show_overview(visit: Visit) -> Response:
    """Show the regions, with the tasks of the user's project or, for an administrator, of all."""
    client = Client(visit.connection)
    rtts = defaultdict(list)
    async for rtt in client.list_rtts():
        if rtt.measured and rtt.origin != rtt.region:
            rtts[rtt.origin].append(rtt)
    activity = await ProjectClient(visit.connection).activity()
    regions = [region async for region in client.list_regions() if region.state in _JOINED_STATES]
    rows = [_row(region, activity, rtts[region.id]) for region in regions]
    project = visit.identity.project
    homes = [home for each in regions for home in each.homes if project in (None, home.project)]
    home = None
    home_error = None
    if project and homes:
        try:
            home = await client.get_home_overview()
        except IntertieError as exc:
            home_error = exc
    problems = [each for each in (await client.status()).conditions if not each.passed]
    if home and len(rows) == 1 and rows[0].region.state is RegionState.ACTIVE:
        return visit.render("overview/home.html", home=home, activity=activity, problems=problems)
    return visit.render(
        "overview/page.html",
        rows=rows,
        problems=problems,
        activity=activity,
        homes=homes,
        home=home,
        home_error=home_error,
    )


def _row(region: Region, activity: Activity, rtts: Sequence[Rtt]) -> RegionRow:
    is_reachable = region.reachability is Reachability.REACHABLE
    summary = region.summary if is_reachable else None
    if summary is None:
        status = "UNKNOWN" if is_reachable else "UNREACHABLE"
    elif region.state is not RegionState.ACTIVE:
        status = region.state
    elif not summary.accepting:
        status = "NOT_ACCEPTING"
    else:
        status = "DEGRADED" if summary.health < DEGRADED_BELOW else "HEALTHY"
    return RegionRow(
        region=region,
        status=status,
        position=parse_position(region.coordinates),
        capacity=None if summary is None else Capacity.of(summary.classes),
        running=activity.count("RUNNING", region=region.id),
        nearest=sorted(rtts, key=lambda rtt: rtt.p50_us)[:MAX_LINKS] if is_reachable else (),
    )


SECTION = NavigationSection(
    title=translatable("Overview"),
    path="/overview",
    roles=(Role.PROJECT, Role.ADMIN),
    pages={"GET /overview": show_overview, "GET /overview/spending": show_month_cost},
)
