"""`intertie region drain`: begin a drain and follow it; the drain goes on without us."""

import asyncio
from typing import Annotated

import typer
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn

from intertie.cli.calling import open_admin, run
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, lines, notice
from intertie.cli.shown import age, instant
from intertie.model.units import parse_millis
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.values import Drain, DrainState
from intertie.sdk.protojson import json_of

ASK_EVERY_S = 1.0


def _of_guests(drain: Drain, number: str) -> str:
    """A number of guests; nothing of a cancelled drain, which counts no more while they run on."""
    return "" if drain.state is DrainState.CANCELLED else number


DRAINS: View[Drain] = View(
    "drains",
    (
        Column("DRAIN", lambda drain: drain.name),
        Column("STATE", lambda drain: drain.state.value),
        Column(
            "STILL THERE",
            lambda drain: _of_guests(drain, f"{drain.guests_left} of {drain.guests}"),
        ),
        Column("WAITED FOR", lambda drain: _of_guests(drain, str(drain.guests_waited_for))),
        Column("DEADLINE", lambda drain: instant(drain.deadline_ms) or "none"),
        Column("LEAVE", lambda drain: "yes" if drain.leave else "no"),
        Column("AGE", lambda drain: age(drain.created_ms)),
        Column("WHY", lambda drain: drain.reason),
        Column("BY", lambda drain: drain.creator, wide=True),
        Column("ENDED", lambda drain: instant(drain.ended_ms), wide=True),
    ),
    lambda drain: drain.name,
    json_of,
)

_Region = Annotated[str, typer.Argument(metavar="ID", help="Id or full name of the region.")]
_Drains = Annotated[
    str,
    typer.Argument(
        metavar="ID", help="Id or full name of the region; or the full name of one drain."
    ),
]


def drain(
    ctx: typer.Context,
    region: _Region,
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")],
    deadline: Annotated[
        str,
        typer.Option(
            "--deadline", help="After which runs that may not be interrupted move too: 2h."
        ),
    ] = "",
    leave: Annotated[
        bool, typer.Option("--leave", help="Leave the federation once it is empty.")
    ] = False,
    detach: Annotated[bool, typer.Option("--detach", help="Return at once.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """Send a region no new tasks, and move away or wait for what runs there.

    Ctrl-C leaves the drain running; `intertie region drains ID` shows it.
    """
    wait_ms = parse_millis(deadline, "--deadline") if deadline else 0

    async def go() -> Drain:
        async with open_admin(ctx) as client:
            begun = await client.create_drain(region, reason, deadline_ms=wait_ms, leave=leave)
            return begun if detach else await _followed(client, begun)

    ended = run(go(), lambda: f"The drain goes on: intertie region drains {region}")
    DRAINS.one(ended, output)


def drains(
    ctx: typer.Context,
    of: _Drains,
    wait: Annotated[
        bool, typer.Option("--wait", help="Follow the one that runs to its end.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """List the drains of a region, the newest first. Ctrl-C leaves a drain running."""

    async def ask() -> list[Drain]:
        async with open_admin(ctx) as client:
            found = await _meant(client, of)
            if not wait:
                return found
            return [
                await _followed(client, each) if each.state is DrainState.RUNNING else each
                for each in found
            ]

    DRAINS.many(run(ask(), lambda: f"The drain goes on: intertie region drains {of}"), output)


def cancel_drain(
    ctx: typer.Context,
    of: _Drains,
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")],
    output: Output = Format.TABLE,
) -> None:
    """End the drain that runs; the region stays cordoned."""

    async def go() -> Drain | None:
        async with open_admin(ctx) as client:
            for found in await _meant(client, of):
                if found.state is DrainState.RUNNING:
                    return await client.cancel_drain(found.name, reason)
            return None

    ended = run(go())
    if ended is None:
        lines([f"{of}: no drain runs"])
    else:
        DRAINS.one(ended, output)
        notice(
            f"{ended.region} stays cordoned: it gets no new tasks, and what still runs there goes"
            " on."
        )
        notice(f"next: intertie region uncordon {ended.region} --reason WHY")


async def _meant(client: AdminClient, text: str) -> list[Drain]:
    """The drain of that name, or all of that region, the newest first."""
    if "/drains/" in text:
        return [await client.get_drain(text)]
    return [each async for each in client.list_drains(text)]


async def _followed(client: AdminClient, drain: Drain) -> Drain:
    """The drain once it has ended; shows how far it is."""
    console = Console(stderr=True)
    columns = (TextColumn("draining"), BarColumn(), TextColumn("{task.fields[told]}"))
    with Progress(*columns, console=console, disable=not console.is_terminal) as progress:
        bar = progress.add_task("", total=max(1, drain.guests), told="")
        told = ""
        while drain.state is DrainState.RUNNING:
            text = _told(drain)
            gone = max(0, drain.guests - drain.guests_left)
            progress.update(bar, completed=gone, told=text)
            if not console.is_terminal and text != told:
                notice(f"draining {drain.region}: {text}")
            told = text
            await asyncio.sleep(ASK_EVERY_S)
            drain = await client.get_drain(drain.name)
    return drain


def _told(drain: Drain) -> str:
    waiting = f", {drain.guests_waited_for} waited for" if drain.guests_waited_for else ""
    return f"{drain.guests_left} of {drain.guests} left{waiting}"
