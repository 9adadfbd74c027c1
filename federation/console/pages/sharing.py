"""The report by home. It is a tab of both the billing pages and an operator's pages."""

from starlette.responses import Response

from intertie.errors import IntertieError
from intertie.sdk.metering.reports import ReportClient
from serverlib.console.visit import Visit, filter_problem


async def show_sharing(visit: Visit) -> Response:
    """Show the device-hours that were used at home, lent, borrowed and lost."""
    query = {"since": visit.query("since"), "until": visit.query("until")}
    rows = list[dict[str, str]]()
    notices = list[str]()
    problem = None
    try:
        async for page in ReportClient(visit.connection).read("usage", group_by="home", **query):
            rows += (dict(zip(page.columns, row, strict=True)) for row in page.rows)
            notices += page.notice.splitlines()
    except IntertieError as exc:
        problem = filter_problem(exc)
    return visit.render("billing/sharing.html", rows=rows, notices=notices, problem=problem)
