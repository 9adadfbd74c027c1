"""`intertie region approve|reject|cordon|uncordon|remove`: administrator commands."""

from collections.abc import Awaitable, Callable
from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_admin, open_region_admin, run
from intertie.cli.options import AuditReason, Format, Output, RegionId, Yes, confirm
from intertie.cli.pools.drains import drain
from intertie.cli.pools.views import REGIONS
from intertie.cli.printing import Column, View
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.text import format_age, format_time
from intertie.identity.requests import JoinState
from intertie.model.units import parse_millis
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.values import Join
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import Region

RequestId = Annotated[
    str,
    typer.Argument(metavar="ID", help="ID or full name of the join request or of its region."),
]

JOINS: View[Join] = View(
    "joins",
    (
        Column("REQUEST", lambda join: join.id),
        Column("REGION", lambda join: join.region),
        Column("STATE", lambda join: join.state.value if join.state else ""),
        Column("JURISDICTION", lambda join: join.jurisdiction),
        Column("FROM", lambda join: join.address),
        Column("AGE", lambda join: format_age(join.created_ms)),
        Column("INVITED BY", lambda join: join.inviter),
        Column("HOSTS", lambda join: ", ".join(join.hosts), wide=True),
        Column("KEY", lambda join: join.key_sha256, wide=True),
        Column("SOFTWARE", lambda join: join.software, wide=True),
        Column("DECIDED BY", lambda join: join.decider, wide=True),
        Column("REASON", lambda join: join.reason, wide=True),
    ),
    lambda join: join.id,
    json_of,
)


def register_commands(app: typer.Typer) -> None:
    """Register the commands in the `region` group."""
    app.command()(approve)
    app.command()(reject)
    app.command()(cordon)
    app.command()(uncordon)
    app.command()(drain)
    app.command()(remove)


def approve(
    ctx: typer.Context,
    request: RequestId,
    reason: AuditReason = "",
    output: Output = Format.TABLE,
) -> None:
    """Approve a join request. The region gets its CA certificate and can connect.

    Example: intertie region approve eu
    """

    async def call() -> Join:
        async with open_admin(ctx) as client:
            return await client.approve(await _resolve(client, request), reason)

    JOINS.print_one(run(call()), output)


def reject(
    ctx: typer.Context, request: RequestId, reason: AuditReason, output: Output = Format.TABLE
) -> None:
    """Reject a join request. The region's name becomes available again.

    Example: intertie region reject eu --reason "unknown operator"
    """

    async def call() -> Join:
        async with open_admin(ctx) as client:
            return await client.reject(await _resolve(client, request), reason)

    JOINS.print_one(run(call()), output)


def cordon(
    ctx: typer.Context,
    region: RegionId,
    reason: AuditReason,
    duration: Annotated[
        str,
        typer.Option("--for", help="Uncordon automatically after this time, such as 2h."),
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Stop routing new tasks to a region. Its current runs continue.

    Example: intertie region cordon eu --for 2h --reason "network upgrade"
    """
    for_ms = parse_millis(duration, "--for") if duration else 0
    _update_region(ctx, region, output, lambda client: client.cordon(region, reason, for_ms=for_ms))


def uncordon(
    ctx: typer.Context, region: RegionId, reason: AuditReason, output: Output = Format.TABLE
) -> None:
    """Resume routing tasks to a region.

    Example: intertie region uncordon eu --reason "upgrade finished"
    """
    _update_region(ctx, region, output, lambda client: client.uncordon(region, reason))


def remove(
    ctx: typer.Context,
    region: RegionId,
    reason: AuditReason,
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Remove a region permanently. Its session is closed and its name cannot be reused.

    Tasks that allow moving are rescheduled after all leases have expired. The others must be
    force-fenced with `intertie task fence`. Checkpoints and results that only this region has are
    lost. To avoid this, run `intertie region drain --leave` first.

    Example: intertie region remove eu --reason "contract ended"
    """
    confirm(f"Remove {region} permanently? Its name can never be used again.", yes=yes)
    _update_region(ctx, region, output, lambda client: client.remove(region, reason))


def _update_region(
    ctx: typer.Context,
    region: str,
    output: Format,
    update: Callable[[AdminClient], Awaitable[Region]],
) -> None:
    result = call_api(open_region_admin(ctx, region), update)
    REGIONS.print_one(result, output)


async def _resolve(client: AdminClient, text: str) -> str:
    """Return the ID of a join request, given that ID or the ID of its region."""
    text = text.rpartition("/")[2]
    known = [join async for join in client.list_joins(decided=True)]
    if any(join.id == text for join in known):
        return text
    waiting = [
        join.id for join in known if join.region == text and join.state is JoinState.REQUESTED
    ]
    if not waiting:
        raise _no_pending_request_error(text, [join for join in known if join.region == text])
    if len(waiting) > 1:
        raise invalid("ID", f"{text!r} has several pending requests: {', '.join(waiting)}.")
    return waiting[0]


def _no_pending_request_error(text: str, history: list[Join]) -> IntertieError:
    """Return the error for a region that has no pending join request."""
    if not history:
        return error(
            Reason.NOT_FOUND,
            f"There is no pending join request for {text!r}.",
            remedy="List them: intertie region list.",
        )
    last = max(history, key=lambda join: join.decided_ms)
    state = last.state.lower() if last.state else "decided"
    return error(
        Reason.WRONG_STATE,
        f"{text} was already {state} at {format_time(last.decided_ms)} by {last.decider}.",
        remedy="To make a new request, the region needs a new token.",
    )
