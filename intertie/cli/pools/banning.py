"""`intertie node revoke` and `intertie node bans`: who may not act at the region any more."""

from typing import Annotated

import typer

from intertie.cli.calling import open_operator, open_pool, run
from intertie.cli.joining.identity import BANS
from intertie.cli.options import Format, Output
from intertie.cli.printing import notice
from intertie.errors import invalid
from intertie.model.names import full_name
from intertie.sdk.membership.values import Ban


def add_to(nodes: typer.Typer) -> None:
    """Add the commands."""
    nodes.command()(revoke)
    nodes.command()(bans)


def revoke(
    ctx: typer.Context,
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")],
    node: Annotated[
        str,
        typer.Argument(metavar="[ID]", help="Of the node; or the SPIFFE ID of an operator."),
    ] = "",
    serial: Annotated[
        str, typer.Option("--serial", help="Ban one certificate instead, by its serial in hex.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Ban a node for good: its link is cut within seconds, and it gets no other certificate.

    What runs there goes on until its leases end, for nobody can reach it: switch the machine off,
    then say so with `intertie node remove`.
    """
    if bool(node) == bool(serial):
        raise invalid("ID", "and --serial: give one of the two.")
    subject = node if not node or node.startswith("spiffe://") else full_name("nodes", node)

    async def ask() -> Ban:
        async with open_operator(ctx) as client:
            ban = await client.revoke(subject=subject, serial=serial, reason=reason)
        # Not an error: a stolen node may not have connected since the scheduler started.
        if subject.startswith("nodes/"):
            async with open_pool(ctx) as pool:
                if subject not in [known.name async for known in pool.list_nodes()]:
                    notice(f"warning: {node} is not in `intertie node list`; check the spelling.")
        return ban

    BANS.one(run(ask()), output)


def bans(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List what the region banned itself; what the federation banned holds too."""

    async def ask() -> list[Ban]:
        async with open_operator(ctx) as client:
            return [ban async for ban in client.list_bans()]

    BANS.many(run(ask()), output)
