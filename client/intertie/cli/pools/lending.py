"""`intertie pool lending|lend|reclaim|give-back`: lend and reclaim capacity."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Annotated, TypeVar

import typer
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn

from intertie.base.partial import check_complete
from intertie.base.values import changed
from intertie.cli.clients import (
    call_api,
    fetch_all,
    open_client_as_operator,
    open_pool,
    region_of,
    run,
)
from intertie.cli.gate import GatedChange
from intertie.cli.homes import format_guest_term, related_homes
from intertie.cli.name_warnings import confirm_warnings
from intertie.cli.options import AuditReason, DryRun, Force, Format, NoWait, Output, Rehearse, Yes
from intertie.cli.printing import (
    Column,
    RelatedList,
    View,
    print_notice,
    print_structured,
    should_show_progress,
)
from intertie.errors import IntertieError, invalid
from intertie.formats.lending_file import lending_fields, load_lending
from intertie.formats.text import (
    format_age,
    format_cores,
    format_duration,
    format_size,
    format_time,
)
from intertie.model.home_agreement import HomeAgreement, HomeState
from intertie.model.lending import Hours, Lending, ProjectCap, Quantity, Reclaim, ReclaimState
from intertie.model.units import format_milli, parse_bytes, parse_delay, parse_milli, parse_millis
from intertie.sdk.pool import PoolClient
from intertie.sdk.protojson import json_of
from intertie.sdk.unmatched import mistyped_projects, unmatched_lending

POLL_INTERVAL_S = 0.5
MAX_INT32, MAX_INT64 = 2**31 - 1, 2**63 - 1
DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")

T = TypeVar("T")


def format_quantity(quantity: Quantity) -> str:
    """Format a resource quantity."""
    parts = (
        f"{quantity.devices} devices" if quantity.devices else "",
        f"{format_cores(quantity.cpu)} cpu" if quantity.cpu else "",
        f"{format_size(quantity.memory)} memory" if quantity.memory else "",
    )
    return ", ".join(part for part in parts if part) or "nothing"


def _format_uploads(reclaim: Reclaim) -> str:
    return ", ".join(
        f"{node} ({format_size(left)} left)" if left else node
        for node, left in sorted(reclaim.uploads.items())
    )


def _format_cap(cap: ProjectCap) -> str:
    """Show every limited resource. A limit of 0 matters most, because it blocks tasks."""
    texts = {
        "devices": str(cap.limit.devices),
        "cpu": format_cores(cap.limit.cpu),
        "memory": format_size(cap.limit.memory),
    }
    limits = ", ".join(f"{texts[name]} {name}" for name in cap.limited)
    return f"{cap.project}: {limits or 'no limit'}"


def _format_hours(hours: tuple[Hours, ...]) -> str:
    def at(minute: int) -> str:
        return f"{minute // 60:02d}:{minute % 60:02d}"

    spans = (
        f"{' '.join(DAYS[d] for d in span.days)} {at(span.start_minute)}-{at(span.end_minute)}"
        for span in hours
    )
    return "; ".join(spans) + " UTC" if hours else "always"


def _format_term(policy: Lending) -> str:
    if not (policy.home_projects or policy.protect_guests):
        return ""
    return format_guest_term(reclaims_for_home=not policy.protect_guests, notice_ms=policy.notice)


def _format_longest_run(policy: Lending) -> str:
    guests = format_duration(policy.longest_run) or "no limit"
    home = format_duration(policy.longest_home_run) or "no limit"
    return guests if guests == home else f"{guests} for guests, {home} at home"


def _run_time_option(text: str) -> object:
    return typer.Option(metavar="DURATION", help=f"{text}, or 'none'.")


LENDING: View[Lending] = View(
    "policies",
    (
        Column("HOME PROJECTS", lambda policy: ", ".join(policy.home_projects)),
        Column("GUESTS", _format_term),
        Column("LENDS", lambda policy: "yes" if policy.lends else "no"),
        Column("SHARE", lambda policy: format_milli(policy.share)),
        Column("FLOOR", lambda policy: format_quantity(policy.floor)),
        Column("DEVICES", lambda policy: ", ".join(policy.models) or "all"),
        Column("PROJECTS", lambda policy: ", ".join(policy.projects) or "all"),
        Column("CAPS", lambda policy: "; ".join(map(_format_cap, policy.caps))),
        Column("KINDS", lambda policy: ", ".join(policy.kinds) or "all"),
        Column("DATA", lambda policy: ", ".join(policy.data_classes) or "all"),
        Column("HOURS", lambda policy: _format_hours(policy.hours)),
        Column("NETWORK", lambda policy: policy.network or "internet", wide=True),
        Column("DEFAULT RUN", lambda policy: format_duration(policy.default_run)),
        Column("LONGEST RUN", _format_longest_run),
        Column("NOTICE", lambda policy: format_duration(policy.notice) or "none"),
        Column("EXEC", lambda policy: "yes" if policy.allow_exec else "no"),
        Column("BANNED USERS", lambda policy: ", ".join(policy.banned_users)),
        Column("REVISION", lambda policy: str(policy.revision)),
    ),
    lambda policy: str(policy.revision),
    json_of,
)
RECLAIMS: View[Reclaim] = View(
    "reclaims",
    (
        Column("RECLAIM", lambda reclaim: reclaim.name.removeprefix("reclaims/")),
        Column("STATE", lambda reclaim: reclaim.state.value),
        Column("AMOUNT", lambda reclaim: format_quantity(reclaim.quantity)),
        Column("REMAINING", lambda reclaim: f"{reclaim.guests_left} of {reclaim.guests}"),
        Column("UPLOADING", _format_uploads),
        Column("DEADLINE", lambda reclaim: format_duration(reclaim.deadline_ms), wide=True),
        Column("AGE", lambda reclaim: format_age(reclaim.created_ms), wide=True),
        Column("UNTIL", lambda reclaim: format_time(reclaim.until_ms) or "give-back"),
        Column("REASON", lambda reclaim: reclaim.reason),
        Column("RECLAIMED", lambda reclaim: format_time(reclaim.reclaimed_ms), wide=True),
        Column("RETURNED", lambda reclaim: format_time(reclaim.returned_ms), wide=True),
    ),
    lambda reclaim: reclaim.name,
    json_of,
)


def register_commands(app: typer.Typer) -> None:
    """Register the commands in the `pool` group."""
    app.command()(lending)
    app.command()(lend)
    app.command()(ban)
    app.command()(reclaim)
    app.command("give-back")(give_back)


def _with_region_column(ctx: typer.Context, view: View[T]) -> View[T]:
    """Add a leading REGION column, so that the user sees which region the context selects."""
    region = region_of(ctx)
    return replace(view, columns=(Column("REGION", lambda _: region), *view.columns))


def lending(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Show what the region lends, which projects go first in it, and what it has taken back.

    `-o yaml` prints the policy as a file, which you can edit and give to `pool lend`.

    Example: intertie pool lending
    """
    view = _with_region_column(ctx, LENDING)
    result = call_api(open_pool(ctx), lambda client: client.get_lending_policy())
    if output is Format.YAML:
        print_structured(lending_fields(result), output)
        return
    reclaims = fetch_all(open_pool(ctx), lambda client: client.list_reclaims())
    homes = related_homes(_fetch_homes(ctx, result) or ())
    view.print_one(result, output, homes, RelatedList("Reclaims", RECLAIMS, reclaims))


def _fetch_homes(ctx: typer.Context, policy: Lending) -> tuple[HomeAgreement, ...] | None:
    """Ask the federation which projects agree. Return None if that fails."""
    try:
        return call_api(open_client_as_operator(ctx), lambda c: c.get_region(region_of(ctx))).homes
    except IntertieError as exc:
        if policy.home_projects:
            print_notice(f"notice: cannot check that the home projects agree: {exc.message}")
        return None


def lend(
    ctx: typer.Context,
    reason: AuditReason,
    file: Annotated[
        Path | None, typer.Argument(metavar="[FILE]", help="Lending policy file (YAML).")
    ] = None,
    add_home: Annotated[
        str, typer.Option(metavar="PROJECT", help="Agree to be this project's home.")
    ] = "",
    remove_home: Annotated[
        str, typer.Option(metavar="PROJECT", help="Stop being this project's home.")
    ] = "",
    default_run: Annotated[str, _run_time_option("Time limit of tasks without run.timeout")] = "",
    longest_run: Annotated[str, _run_time_option("Longest run of guests and home projects")] = "",
    longest_home_run: Annotated[str, _run_time_option("Longest run of home projects")] = "",
    etag: Annotated[
        str, typer.Option("--etag", help="Fail unless the policy is at this revision.")
    ] = "",
    rehearse: Rehearse = False,
    force: Force = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Set what the region lends. Guests that the new policy would not admit get notice to stop.

    docs/operate/run-a-region.md describes the file. It changes only what it names, unless it is the
    output of `pool lending -o yaml`. Bans stay until `pool ban --lift`.

    Example: intertie pool lend lending.yaml --reason "lend at night"

    Example: intertie pool lend --add-home vision --reason "they bought the machines"

    Example: intertie pool lend --default-run 4h --longest-run 3d --reason "take turns"
    """
    run_times = _parse_run_times(
        default_run=default_run,
        longest_run=longest_run,
        longest_home_run=longest_home_run or longest_run,
    )
    if not (file or add_home or remove_home or run_times):
        raise invalid("FILE", "is required without an option that changes the policy")
    gated = GatedChange(ctx, output, rehearse, force, dry_run, region=True)
    view = _with_region_column(ctx, LENDING)

    async def call() -> Lending:
        async with open_pool(ctx) as client:
            current = await client.get_lending_policy()
            check_complete(type(current))  # A file would replace a setting that was never shown.
            policy = load_lending(file, current=current) if file else current
            policy = changed(_with_homes(policy, add_home, remove_home), **run_times)
            if policy.models != current.models:
                warnings = await unmatched_lending(client, policy)
                confirm_warnings(warnings, "Set this policy?", yes=yes or dry_run)
            for warning in await mistyped_projects(client, policy):
                print_notice(f"warning: {warning}")
            banned = tuple(sorted({*current.banned_users, *policy.banned_users}))
            new = changed(policy, banned_users=banned)
            if file:
                _list_changes(current, changed(new, revision=current.revision))
            revision = etag or str(current.revision)
            return await gated.run(
                client.set_lending_policy(new, reason, revision, gate=gated.gate, replace_home=True)
            )

    result = run(call())
    gated.view(view).print_one(result, output)
    if result.home_projects:
        _notify_of_missing_consent(ctx, result)


def _parse_run_times(**texts: str) -> dict[str, int]:
    """Return the values of the options that are given, by their field in the policy."""
    return {
        name: 0 if text == "none" else parse_millis(text, f"--{name.replace('_', '-')}")
        for name, text in texts.items()
        if text
    }


def _list_changes(current: Lending, new: Lending) -> None:
    """Show each field that a file changes, so that no rule goes unnoticed."""
    before = lending_fields(current)
    for name, value in lending_fields(new).items():
        if value != before[name]:
            old_text, new_text = (json.dumps(v, ensure_ascii=False) for v in (before[name], value))
            print_notice(f"notice: {name} changes from {old_text} to {new_text}")


def _with_homes(policy: Lending, add: str, remove: str) -> Lending:
    if remove and remove not in policy.home_projects:
        remedy = "See: intertie pool lending"
        raise invalid("--remove-home", f"{remove} is not a home project", remedy=remedy)
    homes = [project for project in policy.home_projects if project != remove]
    if add and add not in homes:
        homes.append(add)
    return changed(policy, home_projects=tuple(homes))


def _notify_of_missing_consent(ctx: typer.Context, policy: Lending) -> None:
    """The federation may not have the new policy yet, so only the projects' side comes from it."""
    homes = _fetch_homes(ctx, policy)
    if homes is None:
        return
    chosen = {home.project for home in homes if home.state is not HomeState.NEEDS_MANAGER}
    for project in sorted(set(policy.home_projects) - chosen):
        home = HomeAgreement(project=project, region=region_of(ctx), state=HomeState.NEEDS_MANAGER)
        print_notice(f"notice: a manager of {project} must also agree, with: {home.command}")


def ban(
    ctx: typer.Context,
    user: Annotated[
        str, typer.Argument(metavar="USER", help="A pseudonym from `pool run list -o wide`.")
    ],
    reason: AuditReason,
    lift: Annotated[bool, typer.Option("--lift", help="End the ban instead.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """Ban one user from the region. Their runs receive notice to stop, and move elsewhere.

    Example: intertie pool ban p-6ad5cc11514e7e2193e62f45 --reason "port scans"
    """

    async def call(client: PoolClient) -> Lending:
        current = await client.get_lending_policy()
        banned = set(current.banned_users)
        if lift and user not in banned:
            raise invalid("USER", "is not banned", remedy="See: intertie pool lending")
        banned = banned - {user} if lift else banned | {user}
        policy = changed(current, banned_users=tuple(sorted(banned)))
        return await client.set_lending_policy(policy, reason, str(current.revision))

    _with_region_column(ctx, LENDING).print_one(call_api(open_pool(ctx), call), output)


def reclaim(
    ctx: typer.Context,
    reason: Annotated[str, typer.Option("--reason", help="Reason, reported to the guests.")],
    devices: Annotated[int, typer.Option("--devices", min=0, help="Number of devices.")] = 0,
    cpu: Annotated[str, typer.Option("--cpu", help="Number of cores, such as 4 or 0.5.")] = "",
    memory: Annotated[str, typer.Option("--memory", help="Amount of memory, such as 64GiB.")] = "",
    deadline: Annotated[
        str, typer.Option("--deadline", help="How long guests may keep using the capacity.")
    ] = "2m",
    duration: Annotated[
        str, typer.Option("--for", help="Lend it again after this time. Default: until give-back.")
    ] = "",
    now: Annotated[
        bool,
        typer.Option("--now", help="Signal the guests at once, without preparing their moves."),
    ] = False,
    no_wait: NoWait = False,
    output: Output = Format.TABLE,
) -> None:
    """Take lent capacity back. The tasks that use it get notice, save their state and move.

    Any task at home can use what is freed. To keep nodes for one person or project, use
    `intertie pool reservation create`.

    Ctrl-C leaves the reclaim running; `intertie pool lending` shows it.

    Example: intertie pool reclaim --devices 4 --for 8h --reason "we need them ourselves"
    """
    quantity = Quantity(
        cpu=parse_milli(cpu, "--cpu") if cpu else 0,
        memory=parse_bytes(memory, "--memory") if memory else 0,
        devices=devices,
    )
    _check(quantity)
    deadline_ms = parse_delay(deadline, "--deadline")
    duration_ms = parse_millis(duration, "--for") if duration else 0
    view = _with_region_column(ctx, RECLAIMS)

    async def call() -> Reclaim:
        async with open_pool(ctx) as client:
            created = await client.create_reclaim(
                quantity, reason, deadline_ms=deadline_ms, lasts_ms=duration_ms, immediate=now
            )
            return created if no_wait else await _wait_with_progress(client, created)

    result = run(call(), lambda: "The reclaim continues: intertie pool lending")
    view.print_one(result, output)
    if result.uploads:
        print_notice(
            f"Leave {_format_uploads(result)} on: guests are still uploading their files. "
            "To see the progress: intertie pool lending"
        )


def _check(quantity: Quantity) -> None:
    if quantity == Quantity():
        raise invalid(
            "--devices, --cpu, --memory",
            "at least one must be greater than 0",
            remedy="Specify an amount, for example --devices 4.",
        )
    for option, value, maximum in (
        ("--devices", quantity.devices, MAX_INT32),
        ("--cpu", quantity.cpu, MAX_INT32),
        ("--memory", quantity.memory, MAX_INT64),
    ):
        if value > maximum:
            raise invalid(option, "is too large")


async def _wait_with_progress(client: PoolClient, created: Reclaim) -> Reclaim:
    """Show progress until the guests have stopped, then return the reclaim."""
    columns = (
        TextColumn("guests stopped"),
        BarColumn(),
        TextColumn("{task.completed}/{task.total}"),
    )
    with Progress(
        *columns, console=Console(stderr=True), transient=True, disable=not should_show_progress()
    ) as progress:
        bar = progress.add_task("", total=created.guests)
        current = created
        while current.state is ReclaimState.RECLAIMING:
            progress.update(bar, completed=max(0, current.guests - current.guests_left))
            await asyncio.sleep(POLL_INTERVAL_S)
            current = await client.get_reclaim(created.name)
    return current


def give_back(
    ctx: typer.Context,
    name: Annotated[str, typer.Argument(metavar="RECLAIM", help="ID or full name of the reclaim.")],
    output: Output = Format.TABLE,
) -> None:
    """Lend the capacity again that `pool reclaim` has taken back.

    Example: intertie pool give-back RECLAIM_ID
    """
    view = _with_region_column(ctx, RECLAIMS)
    result = call_api(open_pool(ctx), lambda client: client.cancel_reclaim(name))
    view.print_one(result, output)
