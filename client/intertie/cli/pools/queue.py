"""`intertie pool queue|reservations|shares`, and the overview that `intertie pool` prints."""

from collections import Counter

import typer

from intertie.cli.clients import call_api, fetch_all, open_pool
from intertie.cli.options import Format, Output
from intertie.cli.printing import (
    Column,
    View,
    print_lines,
    print_notice,
    print_structured,
    print_table,
)
from intertie.formats.text import (
    format_age,
    format_cores,
    format_percent,
    format_time,
    format_time_left,
)
from intertie.model.names import TaskName
from intertie.model.pool import ResourceRequest
from intertie.model.queueing import ProjectShare, QueuedRun, QueueStatus, ReservedNodes
from intertie.model.units import HOUR_MS
from intertie.sdk.pool_devices import pool_devices
from intertie.sdk.protojson import json_of

_OVERVIEW_RUNS = 10


def _needs(request: ResourceRequest) -> str:
    text = f"{format_cores(request.cpu)} cpu"
    if request.devices:
        model = "/".join(request.device_models) or "device" + "s" * (request.devices > 1)
        text = f"{request.devices}{' shared' * bool(request.sharing)} {model}, {text}"
    return f"{request.nodes} x ({text})" if request.nodes > 1 else text


def _hours(device_ms: int) -> str:
    return f"{device_ms / HOUR_MS:.2f}"


QUEUE: View[QueuedRun] = View(
    "runs",
    (
        Column("POSITION", lambda run: str(run.position)),
        Column("TASK", lambda run: TaskName.parse(run.task).id),
        Column("PROJECT", lambda run: TaskName.parse(run.task).project),
        Column("PRIORITY", lambda run: run.priority),
        Column("NEEDS", lambda run: _needs(run.resources)),
        Column("WAITED", lambda run: format_age(run.queued_ms), wide=True),
        Column(
            "START",
            lambda run: f"in about {format_time_left(run.next_ms)}" if run.next_ms else "unknown",
        ),
        Column("DEVICE HOURS", lambda run: _hours(run.attained_ms), wide=True),
    ),
    lambda run: run.task,
    json_of,
)
RESERVATIONS: View[ReservedNodes] = View(
    "reservations",
    (
        Column("TASK", lambda each: TaskName.parse(each.task).id),
        Column("STATE", lambda each: "preempting" if each.preempting else "waiting"),
        Column("BLOCKERS", lambda each: str(each.blockers)),
        Column("BACKFILLED", lambda each: str(each.backfilled)),
        Column("LATEST START", lambda each: format_time(each.until_ms) or "unknown"),
        Column("NODES", lambda each: ", ".join(each.nodes), brief=True),
    ),
    lambda each: each.task,
    json_of,
)


def _shares_view(status: QueueStatus) -> View[ProjectShare]:
    """Return the columns of the shares. Only projects that run or wait are entitled to a part."""
    active = [share for share in status.shares if share.devices or share.queued]
    weights, usage_ms = sum(s.weight for s in active), sum(s.usage_ms for s in status.shares)
    columns: tuple[Column[ProjectShare], ...] = (
        Column("PROJECT", lambda share: share.project),
        Column("WEIGHT", lambda share: str(share.weight)),
        Column("ENTITLED", lambda s: format_percent(s.weight / weights) if s in active else ""),
        Column("RECEIVED", lambda share: format_percent(share.usage_ms / max(1, usage_ms))),
        Column("DEVICE HOURS", lambda share: _hours(share.usage_ms)),
        Column("DEVICES NOW", lambda share: f"{share.devices:g}"),
        Column("QUEUED", lambda share: str(share.queued)),
    )
    return View("shares", columns, lambda share: share.project, json_of)


def _status(ctx: typer.Context) -> QueueStatus:
    return call_api(open_pool(ctx), lambda client: client.get_queue())


def queue(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the queued runs in order, with their estimated start.

    Example: intertie pool queue -o wide
    """
    status = _status(ctx)
    QUEUE.print_list(status.runs, output)
    if hidden := status.queued - len(status.runs):
        print_notice(f"{hidden} more are further back, or fit no connected node")


def reservations(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the nodes that are kept for blocked runs.

    Example: intertie pool reservations
    """
    RESERVATIONS.print_list(_status(ctx).reservations, output)


def shares(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Show each project's weight and recent usage, which decide its place in the queue.

    Eight CPU cores count as one device. Only the region's operators can see the shares.

    Example: intertie pool shares
    """
    status = _status(ctx)
    _shares_view(status).print_list(status.shares, output)
    if status.shares and output in (Format.TABLE, Format.WIDE):
        print_notice("Eight CPU cores count as one device.")


def overview(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Show the pool and its queue; lend and reclaim capacity.

    Without a command, print an overview of the devices, queue, reservations and shares.
    """
    if ctx.invoked_subcommand is not None:
        return
    nodes, status = fetch_all(open_pool(ctx), lambda client: client.list_nodes()), _status(ctx)
    counts = Counter((row.device.model, row.state) for row in pool_devices(nodes))
    if output.is_structured:
        devices = [{"model": m, "state": state, "count": n} for (m, state), n in counts.items()]
        print_structured(
            {"nodes": len(nodes), "devices": devices, "queue": json_of(status)}, output
        )
        return
    print_lines([f"Devices: {counts.total()} on {len(nodes)} nodes"])
    if counts:
        rows = [[model, state, str(count)] for (model, state), count in sorted(counts.items())]
        print_table(["MODEL", "STATE", "COUNT"], rows)
    print_lines(["", f"Queued runs: {status.queued}"])
    if status.runs:
        QUEUE.print_list(status.runs[:_OVERVIEW_RUNS], Format.TABLE)
    print_lines(["", f"Reservations: {len(status.reservations)}"])
    if status.reservations:
        RESERVATIONS.print_list(status.reservations, Format.TABLE)
    print_lines(["", f"Shares: {len(status.shares)}"])
    if status.shares:
        _shares_view(status).print_list(status.shares, Format.TABLE)
    print_lines(["", "For details: intertie pool devices|queue|reservations|shares, or --help."])


def register_commands(pool: typer.Typer) -> None:
    """Register the commands in the `pool` group."""
    pool.callback(invoke_without_command=True)(overview)
    for command in (queue, reservations, shares):
        pool.command()(command)
