"""`intertie pool reservation ...`: keep whole nodes for some people, or for maintenance."""

from fnmatch import fnmatchcase
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.clients import call_api, fetch_all, open_pool
from intertie.cli.name_warnings import confirm_warnings
from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.errors import invalid
from intertie.formats.text import format_time, format_time_left
from intertie.formats.times import parse_time
from intertie.model.lists import parse_ids
from intertie.model.names import TaskName, full_name
from intertie.model.reservations import InterruptedRun, NodeReservation
from intertie.model.texts import abbreviated
from intertie.model.units import parse_millis
from intertie.sdk.protojson import json_of
from intertie.sdk.unmatched import unmatched_holders

reservations = typer.Typer(
    no_args_is_help=True, help="Reserve nodes for projects, for people or for maintenance."
)

ReservationId = Annotated[str, typer.Argument(metavar="NAME", help="Name of the reservation.")]


def _state(reservation: NodeReservation) -> str:
    if reservation.since_ms > SystemClock().now().utc_ms:
        return f"begins in {format_time_left(reservation.since_ms)}"
    return "active"


NODE_RESERVATIONS: View[NodeReservation] = View(
    "reservations",
    (
        Column("NAME", lambda each: each.id),
        Column("STATE", _state),
        Column("NODES", lambda each: ", ".join(each.nodes), brief=True),
        Column("FOR", lambda each: ", ".join(_holders(each)) or "(maintenance)"),
        Column("START", lambda each: format_time(each.since_ms)),
        Column("END", lambda each: format_time(each.until_ms) or "when deleted"),
        Column("UNAVAILABLE", lambda each: ", ".join(each.unavailable_nodes), brief=True),
        Column("REASON", lambda each: each.reason),
    ),
    lambda each: each.id,
    json_of,
)


@reservations.command()
def create(
    ctx: typer.Context,
    name: ReservationId,
    nodes: Annotated[
        list[str],
        typer.Option("--nodes", help="Node IDs or patterns, such as w1,w2 or 'gpu-*' or '*'."),
    ],
    reason: Annotated[str, typer.Option("--reason", help="Reason, shown to the affected users.")],
    since: Annotated[
        str,
        typer.Option(
            "--since", help="Start in UTC, such as 2027-03-05T08:00, or +2d. Default: now."
        ),
    ] = "",
    duration: Annotated[
        str, typer.Option("--for", help="Length of the period. Default: until it is deleted.")
    ] = "",
    until: Annotated[str, typer.Option("--until", help="End in UTC, instead of --for.")] = "",
    projects: Annotated[
        list[str] | None,
        typer.Option("--project", help="A project that may use the nodes. Repeatable."),
    ] = None,
    users: Annotated[
        list[str] | None,
        typer.Option(
            "--user",
            help="A person who may use them: a member of a home project, PROJECT/NAME or a "
            "pseudonym. Repeatable.",
        ),
    ] = None,
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Reserve whole nodes for a period: for --project, for --user, or else for maintenance.

    Other tasks start there only if they end or can save in time. Those that still run get their
    notice before the period, and are queued again. The command lists them, and asks first.
    It also asks about a holder that the region does not know. Maintenance wins over a reservation.

    Example: intertie pool reservation create cvpr --nodes w1 --user alice --for 3d --reason paper
    """
    if duration and until:
        raise invalid("--until", "and --for exclude each other", remedy="Give one of them.")
    now_ms = SystemClock().now().utc_ms
    starts_now = since in ("", "now")
    new = NodeReservation(
        name=full_name("reservations", name),
        nodes=_matching_nodes(ctx, parse_ids(nodes, "--nodes")),
        since_ms=0 if starts_now else parse_time(since, "--since", now_ms, is_future=True),
        until_ms=parse_time(until, "--until", now_ms, is_future=True) if until else 0,
        projects=parse_ids(projects or (), "--project"),
        users=parse_ids(users or (), "--user"),
        reason=reason,
    )
    if duration:
        until_ms = (new.since_ms or now_ms) + parse_millis(duration, "--for")
        new = changed(new, until_ms=until_ms)
    created = _create_with_consent(ctx, new, yes=yes)
    NODE_RESERVATIONS.print_one(created, output)
    _notify_of_overlaps(ctx, created)


def _create_with_consent(ctx: typer.Context, new: NodeReservation, *, yes: bool) -> NodeReservation:
    interrupted = call_api(open_pool(ctx), lambda client: client.plan_reservation(new))
    warnings = call_api(open_pool(ctx), lambda client: unmatched_holders(client, [new]))
    confirm_warnings(warnings, "Reserve the nodes for these names?", yes=yes)
    for run in interrupted:
        print_notice(_describe_interruption(run))
    if interrupted:
        confirm(f"Interrupt {'these runs' if len(interrupted) > 1 else 'this run'}?", yes=yes)
    return call_api(
        open_pool(ctx),
        lambda client: client.create_reservation(new, may_interrupt=yes or bool(interrupted)),
    )


def _notify_of_overlaps(ctx: typer.Context, created: NodeReservation) -> None:
    for other in call_api(open_pool(ctx), lambda client: client.list_reservations()):
        if other.name != created.name and (shared := other.overlap(created)):
            held, maintenance = (other, created) if created.is_maintenance else (created, other)
            print_notice(
                f"notice: the maintenance {maintenance.id} takes {abbreviated(shared)} from "
                f"{held.id}. The tasks of {', '.join(_holders(held))} show that."
            )


def _holders(reservation: NodeReservation) -> tuple[str, ...]:
    return (*reservation.projects, *reservation.users)


def _matching_nodes(ctx: typer.Context, patterns: tuple[str, ...]) -> tuple[str, ...]:
    known = [node.id for node in fetch_all(open_pool(ctx), lambda client: client.list_nodes())]
    nodes = []
    for pattern in patterns:
        matches = [node for node in known if fnmatchcase(node, pattern.removeprefix("nodes/"))]
        if not matches:
            remedy = "List the nodes: intertie pool node list."
            raise invalid("--nodes", f"{pattern[:80]!r} matches no node", remedy=remedy)
        nodes += matches
    return tuple(nodes)


def _describe_interruption(run: InterruptedRun) -> str:
    task = TaskName.parse(run.task)
    when = "now"
    if run.at_ms > SystemClock().now().utc_ms:
        when = f"at {format_time(run.at_ms)} if it still runs"
    effect = "it can save" if run.can_save else "it cannot save, and would lose its work"
    return f"{task.id} of {task.project}/{run.user} on {run.node} gets notice {when}: {effect}"


@reservations.command("list")
def list_reservations(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the current and future reservations, and those of their nodes that are unavailable.

    Example: intertie pool reservation list
    """
    found = call_api(open_pool(ctx), lambda client: client.list_reservations())
    NODE_RESERVATIONS.print_list(found, output)
    for warning in call_api(open_pool(ctx), lambda client: unmatched_holders(client, found)):
        print_notice(f"warning: {warning}")


@reservations.command()
def delete(ctx: typer.Context, name: ReservationId, output: Output = Format.TABLE) -> None:
    """End a reservation now, or withdraw one that has not begun.

    The runs of a guest that held it are then subject to the lending policy again.

    Example: intertie pool reservation delete paper
    """
    call_api(open_pool(ctx), lambda client: client.delete_reservation(name))
    print_result({"name": full_name("reservations", name)}, output, [f"deleted {name}"])
