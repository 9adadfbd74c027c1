"""`intertie pool reservation ...`: keep whole nodes for some people, or for maintenance."""

from collections.abc import Sequence
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.clients import call_api, fetch_all, open_pool
from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.errors import IntertieError, invalid
from intertie.formats.text import format_time, format_time_left
from intertie.model.names import TaskName, full_name
from intertie.model.partners import federation_of
from intertie.model.reservations import InterruptedRun, NodeReservation
from intertie.model.tags import suggestion
from intertie.model.texts import abbreviated
from intertie.model.units import parse_millis
from intertie.sdk.pool import PoolClient
from intertie.sdk.protojson import json_of

reservations = typer.Typer(
    no_args_is_help=True, help="Reserve nodes for projects, for people or for maintenance."
)

_RECENT_RUNS = 1_000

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
    new = NodeReservation(
        name=full_name("reservations", name),
        nodes=_matching_nodes(ctx, _split(nodes)),
        since_ms=_parse_future(since, "--since", now_ms) if since not in ("", "now") else 0,
        until_ms=_parse_future(until, "--until", now_ms) if until else 0,
        projects=_split(projects),
        users=_split(users),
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
    if _warn_of_unknown_holders(ctx, [new]):
        confirm("Reserve the nodes for these names?", yes=yes)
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


def _warn_of_unknown_holders(ctx: typer.Context, found: Sequence[NodeReservation]) -> bool:
    """Warn about each holder that neither the policy nor a recent run names. Return True if so.

    A region has no list of projects and users, so it cannot refuse a misspelled one.
    """
    holders = {holder for each in found for holder in _holders(each)}
    if not holders:
        return False
    known = call_api(open_pool(ctx), lambda client: _known_holders(client, holders))
    for reservation in found:
        for holder in _holders(reservation):
            if holder not in known:
                print_notice(_describe_unknown_holder(reservation, holder, known))
    return not holders <= known


async def _known_holders(client: PoolClient, wanted: set[str]) -> set[str]:
    """Return each way to name known projects and users. It stops once it has all `wanted`."""
    policy = await client.get_lending_policy()
    known = {*policy.home_projects, *policy.projects, *(cap.project for cap in policy.caps)}
    examined = 0
    async for run in client.list_runs():
        project = TaskName.parse(run.task).project
        known.add(project)
        if not federation_of(project):  # The users of a partner cannot be holders.
            known.add(run.principal)
            if run.user:
                known.add(f"{project}/{run.user}")
            if run.user and project in policy.home_projects:
                known.add(run.user)
        examined += 1
        if examined == _RECENT_RUNS or wanted <= known:
            break
    return known


def _describe_unknown_holder(reservation: NodeReservation, holder: str, known: set[str]) -> str:
    text = (
        f"warning: {reservation.id}: the region has no recent run of {holder}"
        f"{suggestion(holder, tuple(sorted(known)))}. If the name is wrong, the nodes stay idle."
    )
    project, slash, _ = holder.partition("/")
    if slash and not any(name.startswith(f"{project}/") for name in known):
        text += (
            f" The region recognizes a member of {project} only if that project lists it as "
            "trusted (`intertie project trust --regions`). Otherwise give --user the pseudonym "
            "from `intertie pool run list -o wide`."
        )
    return text


def _split(values: list[str] | None) -> tuple[str, ...]:
    return tuple(part.strip() for value in values or () for part in value.split(","))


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


def _parse_future(text: str, option: str, now_ms: int) -> int:
    """Parse a time, which is in UTC unless it has an offset, or a delay after `now_ms`."""
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        try:
            return now_ms + parse_millis(text.removeprefix("+"), option)
        except IntertieError:
            remedy = "Write a time in UTC, such as 2027-03-05T08:00, or a delay, such as +2d."
            raise invalid(option, f"{text[:40]!r} is not a time", remedy=remedy) from None
    return max(1, int((at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp() * 1000))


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
    _warn_of_unknown_holders(ctx, found)


@reservations.command()
def delete(ctx: typer.Context, name: ReservationId, output: Output = Format.TABLE) -> None:
    """End a reservation now, or withdraw one that has not begun.

    The runs of a guest that held it are then subject to the lending policy again.

    Example: intertie pool reservation delete paper
    """
    call_api(open_pool(ctx), lambda client: client.delete_reservation(name))
    print_result({"name": full_name("reservations", name)}, output, [f"deleted {name}"])
