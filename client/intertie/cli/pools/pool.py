"""`intertie pool ...`: operator commands that call the region."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, fetch_all, open_pool, run
from intertie.cli.joining.identity import BANS
from intertie.cli.options import Attestation, AuditReason, Format, Output, confirm
from intertie.cli.pools import bans, circuit_breaker, devices, lending, native, pilots, queue
from intertie.cli.pools.forecast import forecast
from intertie.cli.pools.health import health_details
from intertie.cli.pools.partners import partners
from intertie.cli.pools.reservations import reservations
from intertie.cli.pools.views import NODES, RUNS
from intertie.cli.printing import RelatedList, print_fields, print_result
from intertie.cli.settings import scheduler
from intertie.errors import Reason, error, invalid
from intertie.sdk.membership.operator import OperatorClient
from intertie.sdk.pool import PoolClient
from intertie.sdk.pool_devices import natural_order
from intertie.sdk.resources import Node, PoolRun

nodes = typer.Typer(no_args_is_help=True, help="List and manage the nodes of your region.")
runs = typer.Typer(no_args_is_help=True, help="List and evict runs in your region.")
pool = typer.Typer()
pool.add_typer(nodes, name="node")
pool.add_typer(runs, name="run")
pool.add_typer(partners, name="partner")
pool.add_typer(reservations, name="reservation")
nodes.add_typer(circuit_breaker.nodes, name="circuit-breaker")
nodes.command()(bans.revoke)
native.register_commands(pool)
lending.register_commands(pool)
pool.callback(invoke_without_command=True)(queue.overview)
pool.add_typer(scheduler, name="scheduler")
pool.command()(forecast)
pool.command("devices")(devices.list_devices)

NodeId = Annotated[str, typer.Argument(metavar="ID", help="ID or full name of the node.")]
DeviceId = Annotated[
    str,
    typer.Option(
        "--device",
        metavar="INDEX|UUID",
        help="Index or UUID of one device, instead of the whole node.",
    ),
]
RunTask = Annotated[str, typer.Argument(metavar="TASK", help="Task ID or full name.")]


@nodes.command("list")
def list_nodes(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the region's nodes, the cluster jobs that start nodes (pilots), and banned nodes.

    It also shows why a provider fails, and whether the circuit breaker has paused rescheduling.
    The federation's bans apply too.

    Example: intertie pool node list -o wide
    """

    async def call(client: PoolClient) -> None:
        items = [node async for node in client.list_nodes()]
        providers = await client.list_providers()
        banned = [ban async for ban in OperatorClient(client.connection).list_bans()]
        NODES.print_list(
            sorted(items, key=natural_order),
            output,
            RelatedList("Pilots", pilots.PILOTS, [p for each in providers for p in each.pilots]),
            RelatedList("Bans", BANS, banned),
            circuit_breaker.if_tripped(await client.get_circuit_breaker()),
        )
        pilots.print_problems(providers)

    call_api(open_pool(ctx), call)


@nodes.command("show")
def show_node(
    ctx: typer.Context,
    node: NodeId,
    output: Output = Format.TABLE,
) -> None:
    """Show one node, with the reasons for its health and that of its devices.

    Example: intertie pool node show gpu-7
    """
    result = call_api(open_pool(ctx), lambda client: client.get_node(node))
    _print_node(result, output)


def _print_node(node: Node, output: Format) -> None:
    if output not in (Format.TABLE, Format.WIDE):
        NODES.print_one(node, output)
        return
    print_fields([*((c.title, c.text(node)) for c in NODES.columns), *health_details(node)])


@nodes.command("remove")
def remove_node(
    ctx: typer.Context,
    node: NodeId,
    reason: Annotated[str, typer.Option("--reason", help="How you verified that it is down.")],
    yes: Annotated[
        bool,
        typer.Option("-y", "--yes", help="Confirm that the machine is off or was rebooted."),
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Remove a dead node, so that its runs can be rescheduled and a new host can take its name.

    If a task is still running on the node, it will run twice. Intertie ignores the
    results of the old run, but cannot prevent its side effects, such as writes to other systems.

    Example: intertie pool node remove gpu-7 --reason "the machine is off"
    """
    confirm(f"Is {node} switched off, or was it rebooted?", yes=yes)
    run_count = call_api(open_pool(ctx), lambda client: client.remove_node(node, reason))
    print_result(
        {"node": node, "runs": run_count}, output, [f"removed {node}, which had {run_count} runs"]
    )


@nodes.command()
def quarantine(
    ctx: typer.Context,
    node: NodeId,
    reason: Annotated[str, typer.Option("--reason", help="Reason, shown to users who wait.")],
    device: DeviceId = "",
    output: Output = Format.TABLE,
) -> None:
    """Stop placing new runs on a node or device until it is released. Current runs continue.

    For planned maintenance, use `intertie pool reservation create`.

    Example: intertie pool node quarantine gpu-7 --device 3 --reason "fan is noisy"
    """
    result = call_api(open_pool(ctx), lambda client: client.quarantine_node(node, reason, device))
    _print_node(result, output)


@nodes.command()
def release(
    ctx: typer.Context,
    node: NodeId,
    reason: Annotated[str, typer.Option("--reason", help="How the problem was fixed.")],
    device: DeviceId = "",
    output: Output = Format.TABLE,
) -> None:
    """Release a node or device from quarantine, and clear its failure history.

    Example: intertie pool node release gpu-7 --device 3 --reason "replaced the fan"
    """
    result = call_api(open_pool(ctx), lambda client: client.release_node(node, reason, device))
    _print_node(result, output)


@runs.command("list")
def list_runs(
    ctx: typer.Context,
    live: Annotated[bool, typer.Option("--live", help="Only runs that have not ended.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """List the pool's runs, newest first, whether a federation or its operator submitted them.

    Example: intertie pool run list --live
    """
    items = fetch_all(open_pool(ctx), lambda client: client.list_runs(live_only=live))
    RUNS.print_list(items, output)


@runs.command()
def evict(
    ctx: typer.Context,
    task: RunTask,
    reason: AuditReason,
    output: Output = Format.TABLE,
) -> None:
    """Stop a run. If a federation sent its task, that federation schedules the task again.

    Example: intertie pool run evict TASK_ID --reason "it overloads the network"
    """

    async def call() -> PoolRun:
        async with open_pool(ctx) as client:
            live = [pool_run.task async for pool_run in client.list_runs(live_only=True)]
            return await client.evict_run(_resolve(task, live), reason)

    RUNS.print_one(run(call()), output)


@runs.command()
def fence(
    ctx: typer.Context,
    task: RunTask,
    attest: Attestation,
    output: Output = Format.TABLE,
) -> None:
    """Declare a run on an unreachable node dead, so that it can be rescheduled.

    Your attestation is stored with the run. If the run is still alive, the task runs twice.
    Intertie ignores the results of the old run, but cannot prevent its side effects, such as writes
    to other systems.

    Example: intertie pool run fence TASK_ID --attest "the machine is off"
    """

    async def call() -> PoolRun:
        async with open_pool(ctx) as client:
            live = [pool_run.task async for pool_run in client.list_runs(live_only=True)]
            return await client.fence_run(_resolve(task, live), attest)

    RUNS.print_one(run(call()), output)


def _resolve(text: str, live: list[str]) -> str:
    matches = sorted({task for task in live if text in (task, task.rpartition("/")[2])})
    if not matches:
        raise error(
            Reason.NOT_FOUND,
            f"No active run has the task ID {text!r}.",
            remedy="List them: intertie pool run list --live.",
        )
    if len(matches) > 1:
        raise invalid(
            "TASK", f"{text!r} is not unique: {len(matches)} tasks match, such as {matches[0]}"
        )
    return matches[0]
