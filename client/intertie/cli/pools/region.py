"""`intertie region ...`: the regions of the federation."""

from typing import Annotated, Any

import typer

from intertie.cli.clients import call_api, open_client, region_of, run
from intertie.cli.homes import related_homes
from intertie.cli.options import Format, Output, RegionId, reject_options
from intertie.cli.pools import circuit_breaker, region_admin
from intertie.cli.pools.drains import DRAINS, wait_for_drain
from intertie.cli.pools.free_devices import FREE_DEVICES, read_free_devices
from intertie.cli.pools.rtt import from_here, show_rtts
from intertie.cli.pools.views import REGIONS
from intertie.cli.printing import RelatedList
from intertie.errors import invalid
from intertie.identity.spiffe import Role
from intertie.model.spec import HERE
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.resources import Rtt

app = typer.Typer(no_args_is_help=True, help="List and manage the regions of the federation.")
region_admin.register_commands(app)
app.add_typer(circuit_breaker.regions, name="circuit-breaker")


@app.command("list")
def list_(
    ctx: typer.Context,
    decided: Annotated[
        bool, typer.Option("--all", help="Include approved and rejected join requests.")
    ] = False,
    by_model: Annotated[
        bool, typer.Option("--by-model", help="Show the free GPUs and other devices, with prices.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """List the regions. Administrators also see the pending join requests.

    Administrators and operators see whether the circuit breaker has paused rescheduling.

    Example: intertie region list -o wide

    Example: intertie region list --by-model
    """
    if by_model:
        reject_options(ctx, "--all", why="with --by-model")
        FREE_DEVICES.print_list(call_api(open_client(ctx), read_free_devices), output)
        return

    async def call(client: Client) -> None:
        regions = [region async for region in client.list_regions()]
        admin = AdminClient(client.connection)
        related: list[RelatedList[Any]] = []
        if admin.is_admin or decided:
            joins = [join async for join in admin.list_joins(decided=decided)]
            related.append(RelatedList("Join requests", region_admin.JOINS, joins))
        if admin.role in (Role.ADMIN, Role.OPERATOR):
            related.append(circuit_breaker.if_tripped(await admin.get_circuit_breaker()))
        REGIONS.print_list(regions, output, *related)

    call_api(open_client(ctx), call)


@app.command()
def show(
    ctx: typer.Context,
    region: RegionId,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until the running drain ends.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Show one region. Administrators and its operators also see its drains, newest first.

    Example: intertie region show eu
    """

    async def call(client: Client) -> None:
        admin = AdminClient(client.connection)
        is_own = admin.role is Role.OPERATOR and region_of(ctx) == region.removeprefix("regions/")
        related = []
        if admin.is_admin or is_own or wait:
            drains = [drain async for drain in admin.list_drains(region)]
            if wait and drains:
                drains[0] = await wait_for_drain(admin, drains[0])
            related.append(RelatedList("Drains", DRAINS, drains))
        found = await client.get_region(region)
        REGIONS.print_one(found, output, related_homes(found.homes), *related)

    call_api(open_client(ctx), call)


@app.command()
def rtt(
    ctx: typer.Context,
    origin: Annotated[
        str,
        typer.Option(
            "--from", metavar="ID|here", help="Measure only from this region, or from this machine."
        ),
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Show round-trip times between regions in milliseconds, with one row per origin.

    The table shows the 95th percentiles that `latency.max_rtt` is checked against. `-o wide` and
    `-o json` show all measurements. With --from here, this machine probes the regions, as it does
    for a task with `latency.origin: here`.

    Example: intertie region rtt --from here
    """
    origin = origin.removeprefix("regions/")

    async def call() -> list[Rtt]:
        async with open_client(ctx) as client:
            if origin != HERE:
                return [p async for p in client.list_rtts() if origin in ("", p.origin)]
            measurements = await client.measure_rtts()
            return [from_here(r.id, measurements.get(r.id)) async for r in client.list_regions()]

    pairs = run(call())
    if origin and not pairs:
        raise invalid(
            "--from",
            f"there is no region {origin[:60]!r}",
            remedy="List them: intertie region list.",
        )
    show_rtts(pairs, output, is_list=bool(origin))
