"""The table of an array's members, with their parameters and metrics."""

from starlette.responses import Response

from federation.console.pages.task_files import MAX_LISTING_BYTES, client_and_name
from intertie.errors import IntertieError
from intertie.formats.sweep import SweepTable, format_metric
from intertie.sdk.calls.sweeps import read_sweep, without_metrics
from serverlib.console.visit import Visit

MAX_MEMBERS = 256
"""The table is built in the event loop of the leader."""


async def show_members(visit: Visit) -> Response:
    """Show the first members. The metrics of a task with a payload stay in its regions."""
    client, name = client_and_name(visit)
    array = await client.get_task(name)
    tasks = [each async for each in client.list_tasks(f'group = "{array.id}"', limit=MAX_MEMBERS)]
    if array.payload is None:
        members = await read_sweep(visit.connection, array, tasks, MAX_LISTING_BYTES)
    else:
        members = [without_metrics(each, visit.connection.clock.now().utc_ms) for each in tasks]
    table = SweepTable(members)
    order = visit.query("sort")
    sort_problem = None
    try:
        members = table.sorted_by(order)
    except IntertieError as exc:
        sort_problem = exc
    return visit.render(
        "tasks/members.html",
        task=array,
        table=table,
        members=members,
        order=order,
        sort_problem=sort_problem,
        format_metric=format_metric,
    )
