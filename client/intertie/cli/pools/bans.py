"""`intertie pool node revoke`: ban identities within a region."""

from typing import Annotated

import typer

from intertie.cli.clients import open_operator, open_pool, run
from intertie.cli.joining.identity import BANS
from intertie.cli.options import AuditReason, Format, Output
from intertie.cli.printing import print_notice
from intertie.errors import invalid
from intertie.model.names import full_name
from intertie.sdk.membership.values import Ban


def revoke(
    ctx: typer.Context,
    reason: AuditReason,
    node: Annotated[
        str,
        typer.Argument(metavar="[ID]", help="Node ID, or the SPIFFE ID of an operator."),
    ] = "",
    serial: Annotated[
        str, typer.Option("--serial", help="Ban one certificate instead, by its serial in hex.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Ban a node permanently. Its session closes within seconds and it cannot renew its
    certificate.

    The region can no longer reach the node, so its runs continue until their leases expire. Power
    off the machine, then run `intertie pool node remove`.

    Example: intertie pool node revoke gpu-7 --reason "the machine was stolen"
    """
    if bool(node) == bool(serial):
        raise invalid("ID", "or --serial is required, but not both.")
    subject = node if not node or node.startswith("spiffe://") else full_name("nodes", node)

    async def call() -> Ban:
        async with open_operator(ctx) as client:
            ban = await client.revoke(subject=subject, serial=serial, reason=reason)
        # Not an error: a stolen node may not have connected since the scheduler started.
        if subject.startswith("nodes/"):
            async with open_pool(ctx) as pool:
                if subject not in [known.name async for known in pool.list_nodes()]:
                    print_notice(
                        f"warning: {node} is not in `intertie pool node list`; check the spelling."
                    )
        return ban

    BANS.print_one(run(call()), output)
