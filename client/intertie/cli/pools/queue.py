"""The overview that `intertie pool` prints: devices, queue, reservations and shares."""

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
from intertie.cli.storage import Storage, print_storage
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


def overview(ctx: typer.Context, storage: Storage = False, output: Output = Format.TABLE) -> None:
    """Show the pool and its queue; lend and reclaim capacity.

    Without a command, print the devices, the queued runs with their estimated start, the nodes
    that are kept for blocked runs, and each project's weight and recent usage.
    """
    if ctx.invoked_subcommand is not None:
        return
    if storage:
        print_storage(call_api(open_pool(ctx), lambda c: c.get_storage()), output, by_project=True)
        return
    status = call_api(open_pool(ctx), lambda client: client.get_queue())
    if output is Format.NAME:
        QUEUE.print_list(status.runs, output)
        return
    nodes = fetch_all(open_pool(ctx), lambda client: client.list_nodes())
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
    shown = status.runs if output is Format.WIDE else status.runs[:_OVERVIEW_RUNS]
    if shown:
        QUEUE.print_list(shown, output)
    if len(shown) < len(status.runs):
        print_notice("To list more runs: intertie pool -o wide")
    elif hidden := status.queued - len(status.runs):
        print_notice(f"{hidden} more are further back, or fit no connected node")
    print_lines(["", f"Runs that nodes are kept for: {len(status.reservations)}"])
    if status.reservations:
        RESERVATIONS.print_list(status.reservations, output)
    print_lines(["", f"Shares: {len(status.shares)}"])
    if status.shares:
        _shares_view(status).print_list(status.shares, output)
        print_notice("Eight CPU cores count as one device.")
