"""`intertie task list`."""

import asyncio
from enum import StrEnum
from typing import Annotated

import typer

from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Project, is_given, reject_options
from intertie.cli.printing import print_notice
from intertie.cli.tasks.resolve import Selector, label_filter, resolve_newest
from intertie.cli.tasks.sweep_view import print_csv, print_sweep, print_sweep_csv
from intertie.cli.tasks.views import TASKS
from intertie.errors import invalid
from intertie.formats.sweep import SweepMember, SweepTable
from intertie.formats.text import format_time
from intertie.formats.times import parse_time
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client

MAX_SORTED_FUTURE = 1_000
"""How many members `--sort` includes before their turn."""
_YEAR_9999_MS = 253_370_764_800_000


class TaskListFormat(StrEnum):
    """The common output formats, and CSV."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    YAML = "yaml"
    NAME = "name"
    CSV = "csv"


ListOutput = Annotated[
    TaskListFormat,
    typer.Option(
        "-o", "--output", metavar="FORMAT", help="One of: table, wide, json, yaml, name, csv."
    ),
]
States = Annotated[
    list[TaskState] | None,
    typer.Option(
        "--state",
        metavar="STATE",
        case_sensitive=False,
        help=f"One of: {', '.join(TaskState)}. Repeatable.",
    ),
]
Expression = Annotated[
    str,
    typer.Option("--filter", help='AIP-160 filter, such as: region = "eu" AND kind != "generic".'),
]
Since = Annotated[
    str,
    typer.Option(
        "--since", metavar="TIME", help="Submitted since a UTC time, or a duration ago, such as 7d."
    ),
]
Until = Annotated[str, typer.Option("--until", metavar="TIME", help="Submitted before this time.")]
Order = Annotated[
    str,
    typer.Option(
        "--sort", metavar="COLUMN", help="Sort the members of an array. -COLUMN is descending."
    ),
]


def list_(
    ctx: typer.Context,
    array: Annotated[
        str, typer.Argument(metavar="[ARRAY]", help="List the members of this array.")
    ] = "",
    states: States = None,
    selector: Selector = None,
    expression: Expression = "",
    since: Since = "",
    until: Until = "",
    order: Order = "",
    limit: Annotated[int, typer.Option("--limit", min=1, help="Maximum number of tasks.")] = 100,
    list_all: Annotated[bool, typer.Option("--all", help="List all, without a limit.")] = False,
    project: Project = "",
    output: ListOutput = TaskListFormat.TABLE,
) -> None:
    """List tasks, newest first, or the members of one array with their metrics.

    If there are more than --limit, a notice on stderr gives their number. CSV has all by default.

    Example: intertie task list --since 7d --state FAILED --label team=vision

    Example: intertie task list sweep --sort loss -o csv
    """
    if list_all:
        reject_options(ctx, "--limit", why="with --all")
    if not array:
        reject_options(ctx, "--sort", why="without an array")
    is_export = output is TaskListFormat.CSV and not is_given(ctx, "limit")
    max_rows = None if list_all or is_export else limit
    # The filter syntax has no OR, so exclude the other states.
    parts = [f'state != "{other}"' for other in TaskState if states and other not in states]
    parts += [*label_filter(selector), *_time_filter(since, until)]
    parts += [expression] if expression else []

    async def call(client: Client) -> int:
        parent = await resolve_newest(client, array) if array else None
        if parent is not None:
            if parent.members is None:
                raise invalid("ARRAY", f"{array} is not an array", remedy="Use task show.")
            if parent.is_service:
                reject_options(ctx, "--sort", why="for a service")
            parts.append(f'group = "{parent.id}"')
        max_read = max_rows
        if order and parent is not None and parent.members is not None:
            # The best member can be anywhere, but those that do not exist yet have no results.
            max_read = parent.members.created + MAX_SORTED_FUTURE
        tasks, total = await _list_and_count(client, parts, max_read)
        if order and total > len(tasks):
            print_notice(f"{total - len(tasks)} members have not begun, and are left out.")
        if parent is None or parent.is_service or (output is TaskListFormat.NAME and not order):
            _print_tasks(tasks, output)
        else:
            _print_members(await client.sweep_members(parent, tasks), order, max_rows, output)
        return total

    total = call_api(open_client(ctx, project), call)
    if max_rows is not None and total > max_rows:
        print_notice(f"Showing {max_rows} of {total} tasks. Use --all or --limit N to see more.")


def _time_filter(since: str, until: str) -> list[str]:
    now_ms = SystemClock().now().utc_ms
    comparisons = []
    times_ms = []
    for option, operator, text in (("--since", ">=", since), ("--until", "<", until)):
        if text:
            at_ms = min(max(1, parse_time(text, option, now_ms)), _YEAR_9999_MS)
            times_ms.append(at_ms)
            comparisons.append(f'create_time {operator} "{format_time(at_ms, precise=True)}"')
    if since and until and times_ms[0] >= times_ms[1]:
        raise invalid("--since", "must be before --until", remedy="Example: --since 7d --until 1d.")
    return comparisons


async def _list_and_count(
    client: Client, comparisons: list[str], limit: int | None
) -> tuple[list[Task], int]:
    """Return up to `limit` tasks and the number of all. Both requests share one round trip."""
    filter_ = " AND ".join(comparisons)
    counting = asyncio.create_task(client.count_tasks(filter_)) if limit else None
    try:
        tasks = client.list_tasks(filter_, limit=limit, skip_unreadable=True)
        items = [task async for task in tasks]
        return items, await counting if counting and len(items) == limit else len(items)
    finally:
        await cancel_and_wait(counting)


def _print_tasks(tasks: list[Task], output: TaskListFormat) -> None:
    if output is TaskListFormat.CSV:
        rows = [[column.text(task) for column in TASKS.columns] for task in tasks]
        print_csv([[column.title.lower() for column in TASKS.columns], *rows])
    else:
        TASKS.print_list(tasks, Format(output))


def _print_members(
    members: list[SweepMember], order: str, max_rows: int | None, output: TaskListFormat
) -> None:
    table = SweepTable(members)
    for problem in table.problems:
        print_notice(f"warning: {problem}")
    if output is TaskListFormat.CSV:
        table.check_complete()
    rows = table.sorted_by(order)[:max_rows] if members else []
    if output is TaskListFormat.CSV:
        print_sweep_csv(table, rows)
    else:
        print_sweep(table, rows, Format(output))
