"""`intertie node ...`, `run ...` and `pool ...`: for a region's operator, on its own server."""

import re
from typing import Annotated

import typer

from intertie.cli.calling import open_pool, run
from intertie.cli.options import Format, Output
from intertie.cli.pools import banning, guards, lending, native
from intertie.cli.pools.views import NODES, RUNS
from intertie.cli.printing import notice
from intertie.errors import Reason, error, invalid
from intertie.sdk.resources import Node, PoolRun

nodes = typer.Typer(no_args_is_help=True, help="See the nodes of the context's region.")
runs = typer.Typer(no_args_is_help=True, help="See and evict runs of the context's region.")
pool = typer.Typer(no_args_is_help=True, help="The pool of the context's region.")
nodes.add_typer(guards.nodes, name="guard")
banning.add_to(nodes)
native.add_to(pool)
lending.add_to(pool)


@nodes.command("list")
def list_nodes(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the nodes of the region."""

    async def ask() -> list[Node]:
        async with open_pool(ctx) as client:
            return [node async for node in client.list_nodes()]

    NODES.many(sorted(run(ask()), key=_natural_order), output)


def _natural_order(node: Node) -> str:
    """Sorts node-2 before node-10."""
    return re.sub(r"[0-9]+", lambda number: number[0].zfill(20), node.id)


@nodes.command("show")
def show_node(
    ctx: typer.Context,
    node: Annotated[str, typer.Argument(metavar="ID")],
    output: Output = Format.TABLE,
) -> None:
    """Show one node."""

    async def ask() -> Node:
        async with open_pool(ctx) as client:
            return await client.get_node(node)

    NODES.one(run(ask()), output)


@nodes.command("remove")
def remove_node(
    ctx: typer.Context,
    node: Annotated[str, typer.Argument(metavar="ID")],
    reason: Annotated[str, typer.Option("--reason", help="How it is known, for the record.")],
    dead: Annotated[
        bool,
        typer.Option("--it-is-dead", help="The machine is off, or was started again; required."),
    ] = False,
) -> None:
    """Declare that a node is dead, so that what ran there may run elsewhere.

    If a task still runs there, it will run twice: only its effects are fenced.
    """
    if not dead:
        raise invalid(
            "--it-is-dead",
            "is missing",
            remedy="Switch the machine off, or start it again, and say so with --it-is-dead.",
        )

    async def ask() -> int:
        async with open_pool(ctx) as client:
            return await client.remove_node(node, reason)

    notice(f"{node} is removed; {run(ask())} runs were there")


@nodes.command()
def quarantine(
    ctx: typer.Context,
    node: Annotated[str, typer.Argument(metavar="ID")],
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")],
    output: Output = Format.TABLE,
) -> None:
    """Set a node aside: it gets no new work, and what runs there goes on."""

    async def ask() -> Node:
        async with open_pool(ctx) as client:
            return await client.quarantine_node(node, reason)

    NODES.one(run(ask()), output)


@nodes.command()
def release(
    ctx: typer.Context,
    node: Annotated[str, typer.Argument(metavar="ID")],
    reason: Annotated[str, typer.Option("--reason", help="What was done about it.")],
    output: Output = Format.TABLE,
) -> None:
    """Give a node that was set aside work again."""

    async def ask() -> Node:
        async with open_pool(ctx) as client:
            return await client.release_node(node, reason)

    NODES.one(run(ask()), output)


@runs.command("list")
def list_runs(
    ctx: typer.Context,
    live: Annotated[bool, typer.Option("--live", help="Only those that have not ended.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """List the runs in the pool, native and guest, newest first."""

    async def ask() -> list[PoolRun]:
        async with open_pool(ctx) as client:
            return [found async for found in client.list_runs(live_only=live)]

    RUNS.many(run(ask()), output)


@runs.command()
def evict(
    ctx: typer.Context,
    task: Annotated[str, typer.Argument(metavar="TASK", help="Full name, or its unique end.")],
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")],
    output: Output = Format.TABLE,
) -> None:
    """Stop a run; a guest's returns to the federation."""

    async def ask() -> PoolRun:
        async with open_pool(ctx) as client:
            live = [found.task async for found in client.list_runs(live_only=True)]
            return await client.evict_run(_meant(task, live), reason)

    RUNS.one(run(ask()), output)


@runs.command()
def fence(
    ctx: typer.Context,
    task: Annotated[str, typer.Argument(metavar="TASK", help="Full name, or its unique end.")],
    attest: Annotated[
        str, typer.Option("--attest", help="How you know that no process of the run lives.")
    ],
    output: Output = Format.TABLE,
) -> None:
    """Vouch that a run of a silent node is dead, so that it may start elsewhere.

    Your word is kept with the run. If it lives after all, the task runs twice: only its effects are
    fenced.
    """

    async def ask() -> PoolRun:
        async with open_pool(ctx) as client:
            live = [found.task async for found in client.list_runs(live_only=True)]
            return await client.fence_run(_meant(task, live), attest)

    RUNS.one(run(ask()), output)


def _meant(text: str, live: list[str]) -> str:
    found = sorted({task for task in live if text in (task, task.rpartition("/")[2])})
    found = found or sorted({t for t in live if t.rpartition("/")[2].startswith(text)})
    if not found or not text:
        raise error(
            Reason.NOT_FOUND,
            f"No live run is of a task {text!r}.",
            remedy="List them: intertie run list --live.",
        )
    if len(found) > 1:
        raise invalid(
            "TASK", f"{text!r} is not unique: {len(found)} tasks match, such as {found[0]}"
        )
    return found[0]
