"""The start page: what is wrong, who holds each device, who waits, and the last week."""

from starlette.responses import Response

from intertie.identity.spiffe import Role
from intertie.sdk.pool import PoolClient
from regional.console.pages.refresh import refresh_interval_s
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit


async def _overview(visit: Visit) -> Response:
    client = PoolClient(visit.connection)
    overview = await client.get_overview()
    conditions = (await client.status()).conditions
    return visit.render(
        "overview.html",
        overview=overview,
        problems=[each for each in conditions if not each.passed],
        partners=[each for each in conditions if each.subject.startswith("partners/")],
        refresh_s=refresh_interval_s(overview.node_count),
    )


SECTION = NavigationSection(
    title=translatable("Overview"),
    path="/overview",
    roles={Role.OPERATOR},
    pages={"GET /overview": _overview},
)
