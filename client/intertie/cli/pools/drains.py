"""`intertie region drain`. A drain runs on the server, not in the CLI."""

import asyncio
from typing import Annotated

import typer
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn

from intertie.cli.clients import open_region_admin, run
from intertie.cli.gate import GatedChange
from intertie.cli.options import (
    AuditReason,
    DryRun,
    Force,
    Format,
    NoWait,
    Output,
    RegionId,
    Rehearse,
    reject_options,
)
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.formats.text import format_age, format_time
from intertie.model.units import format_size, parse_delay
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.values import Drain, DrainState
from intertie.sdk.protojson import json_of

POLL_INTERVAL_S = 1.0
_START_OPTIONS = (
    *("--deadline", "--leave", "--discard-data", "--now"),
    *("--no-wait", "--rehearse", "--force", "--dry-run"),
)


def _unless_cancelled(drain: Drain, number: str) -> str:
    """Hide the guest counts of a cancelled drain, because they are no longer updated."""
    return "" if drain.state is DrainState.CANCELLED else number


def _format_handover(drain: Drain) -> str:
    if not (drain.handover_tasks or drain.handover_secrets):
        return "discarded" if drain.discard_data else ""
    tasks = "1 task" if drain.handover_tasks == 1 else f"{drain.handover_tasks} tasks"
    if secrets := drain.handover_secrets:
        tasks += " and 1 secret" if secrets == 1 else f" and {secrets} secrets"
    problem = f": {drain.handover_problem}" if drain.handover_problem else ""
    return f"{format_size(drain.handover_bytes)} of {tasks}{problem}"


DRAINS: View[Drain] = View(
    "drains",
    (
        Column("DRAIN", lambda drain: drain.name),
        Column("STATE", lambda drain: drain.state.value),
        Column(
            "REMAINING",
            lambda drain: _unless_cancelled(drain, f"{drain.guests_left} of {drain.guests}"),
        ),
        Column("WAITING FOR", lambda drain: _unless_cancelled(drain, str(drain.guests_waited_for))),
        Column("DEADLINE", lambda drain: format_time(drain.deadline_ms) or "none"),
        Column("LEAVE", lambda drain: "yes" if drain.leave else "no"),
        Column("HANDOVER", _format_handover, brief=True),
        Column("AGE", lambda drain: format_age(drain.created_ms)),
        Column("REASON", lambda drain: drain.reason),
        Column("BY", lambda drain: drain.creator, wide=True),
        Column("ENDED", lambda drain: format_time(drain.ended_ms), wide=True),
    ),
    lambda drain: drain.name,
    json_of,
)


def drain(
    ctx: typer.Context,
    region: RegionId,
    reason: AuditReason,
    deadline: Annotated[
        str,
        typer.Option(
            "--deadline", help="Also move non-interruptible runs after this time, such as 2h."
        ),
    ] = "",
    leave: Annotated[
        bool,
        typer.Option("--leave", help="Hand over all stored data, and then leave the federation."),
    ] = False,
    discard_data: Annotated[
        bool,
        typer.Option(
            "--discard-data",
            help="With --leave: do not wait for the handover. Users lose the data kept only here.",
        ),
    ] = False,
    now: Annotated[
        bool,
        typer.Option("--now", help="Signal the guests at once, without preparing their moves."),
    ] = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Cancel the running drain. The region stays cordoned.")
    ] = False,
    no_wait: NoWait = False,
    rehearse: Rehearse = False,
    force: Force = None,
    dry_run: DryRun = False,
    output: Output = Format.TABLE,
) -> None:
    """Stop routing tasks to a region, move its interruptible runs and wait for the others.

    Ctrl-C leaves the drain running; `intertie region show ID` shows it.

    Example: intertie region drain eu --deadline 2h --reason maintenance
    """
    if cancel:
        reject_options(ctx, *_START_OPTIONS, why="with --cancel")
        _cancel(ctx, region, reason, output)
        return
    wait_ms = parse_delay(deadline, "--deadline") if deadline else 0
    gated = GatedChange(ctx, output, rehearse, force, dry_run, drained=region)

    async def call() -> Drain:
        async with open_region_admin(ctx, region) as client:
            created = await gated.run(
                client.create_drain(
                    region,
                    reason,
                    deadline_ms=wait_ms,
                    leave=leave,
                    discard_data=discard_data,
                    immediate=now,
                    gate=gated.gate,
                )
            )
            return created if no_wait else await wait_for_drain(client, created)

    ended = run(call(), lambda: f"The drain continues: intertie region show {region}")
    gated.view(DRAINS).print_one(ended, output)


def _cancel(ctx: typer.Context, target: str, reason: str, output: Format) -> None:
    async def call() -> Drain | None:
        async with open_region_admin(ctx, target) as client:
            for candidate in [each async for each in client.list_drains(target)]:
                if candidate.state is DrainState.RUNNING:
                    return await client.cancel_drain(candidate.name, reason)
            return None

    ended = run(call())
    if ended is None:
        print_result({"name": ""}, output, [f"{target}: no drain is running"])
    else:
        DRAINS.print_one(ended, output)
        print_notice(
            f"{ended.region} stays cordoned: it gets no new tasks, and its current runs continue."
        )
        print_notice(f"next: intertie region uncordon {ended.region} --reason REASON")


async def wait_for_drain(client: AdminClient, drain: Drain) -> Drain:
    """Show progress until the drain ends, then return it."""
    console = Console(stderr=True)
    columns = (TextColumn("draining"), BarColumn(), TextColumn("{task.fields[status]}"))
    with Progress(*columns, console=console, disable=not console.is_terminal) as progress:
        bar = progress.add_task("", total=max(1, drain.guests), status="")
        last_text = ""
        while drain.state is DrainState.RUNNING:
            text = _format_progress(drain)
            gone = max(0, drain.guests - drain.guests_left)
            progress.update(bar, completed=gone, status=text)
            if not console.is_terminal and text != last_text:
                print_notice(f"draining {drain.region}: {text}")
            last_text = text
            await asyncio.sleep(POLL_INTERVAL_S)
            drain = await client.get_drain(drain.name)
    return drain


def _format_progress(drain: Drain) -> str:
    waiting = (
        f", waiting for {drain.guests_waited_for} to finish" if drain.guests_waited_for else ""
    )
    text = f"{drain.guests_left} of {drain.guests} left{waiting}"
    if drain.handover_tasks or drain.handover_secrets:
        text += f"; still to hand over: {_format_handover(drain)}"
    if drain.handover_problem:
        text += ". To leave anyway, repeat the command with --discard-data"
    return text
