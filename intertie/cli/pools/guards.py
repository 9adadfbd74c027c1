"""`intertie region guard ...`, `intertie node guard ...`: what the guard holds, and its release."""

from typing import Annotated

import typer

from intertie.cli.calling import open_admin, open_pool, run
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View
from intertie.cli.shown import age, left
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.sdk.protojson import json_of

Why = Annotated[str, typer.Option("--reason", help="How you know that they are dead.")]

GUARD: View[CircuitBreakerStatus] = View(
    "guards",
    (
        Column("GUARD", lambda guard: "FROZEN" if guard.is_open else "watching"),
        Column("FOR", lambda guard: age(guard.since_ms)),
        Column("HELD", lambda guard: str(guard.held)),
        Column("SILENT", lambda guard: ", ".join(guard.unreachable)),
        Column("WHY", lambda guard: guard.reason),
        Column("LETS GO", lambda guard: _lets_go(guard)),
    ),
    lambda guard: "frozen" if guard.is_open else "watching",
    json_of,
)

regions = typer.Typer(no_args_is_help=True, help="The guard over the regions.")
nodes = typer.Typer(no_args_is_help=True, help="The guard over the nodes of your region.")


def _lets_go(guard: CircuitBreakerStatus) -> str:
    if not guard.is_open:
        return ""
    slowly = f"1% a second in {left(guard.next_ms)}" if guard.next_ms else "1% a second"
    return f"when half are back, by ack, or {slowly}"


@regions.command("show")
def show_regions(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Say whether reassignments between regions are frozen, and why."""

    async def ask() -> CircuitBreakerStatus:
        async with open_admin(ctx) as client:
            return await client.get_guard()

    GUARD.one(run(ask()), output)


@regions.command("ack")
def ack_regions(ctx: typer.Context, reason: Why, output: Output = Format.TABLE) -> None:
    """Let what is held move to other regions: the silent ones are dead indeed."""

    async def ask() -> CircuitBreakerStatus:
        async with open_admin(ctx) as client:
            return await client.acknowledge_guard(reason)

    GUARD.one(run(ask()), output)


@nodes.command("show")
def show_nodes(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Say whether runs of silent nodes are held, and why."""

    async def ask() -> CircuitBreakerStatus:
        async with open_pool(ctx) as client:
            return await client.get_guard()

    GUARD.one(run(ask()), output)


@nodes.command("ack")
def ack_nodes(ctx: typer.Context, reason: Why, output: Output = Format.TABLE) -> None:
    """Let what is held move to other nodes: the silent ones are dead indeed."""

    async def ask() -> CircuitBreakerStatus:
        async with open_pool(ctx) as client:
            return await client.acknowledge_guard(reason)

    GUARD.one(run(ask()), output)
