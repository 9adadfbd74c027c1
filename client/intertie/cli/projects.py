"""`intertie project`: payers, weights, entitlements, budgets and quotas."""

from collections.abc import Callable
from typing import Annotated, Any

import typer

from intertie.base.values import changed
from intertie.cli import members
from intertie.cli.clients import call_api, fetch_all, open_admin, open_client, open_projects
from intertie.cli.homes import related_homes, warn_of_interruptions
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, RelatedList, View, print_notice
from intertie.cli.storage import Storage, print_storage
from intertie.errors import IntertieError, invalid
from intertie.formats.project_limits import format_user_limit, parse_limits
from intertie.formats.text import format_money, format_time
from intertie.identity.spiffe import Role
from intertie.model.home_agreement import HomeAgreement
from intertie.model.lists import parse_ids
from intertie.model.project import MAX_WEIGHT, Project, ProjectSettings
from intertie.model.spec import Priority
from intertie.model.states import OnDisconnect
from intertie.model.units import format_milli, format_size
from intertie.sdk.projects import ProjectClient
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import Region

app = typer.Typer(no_args_is_help=True, help="Show and configure projects.")
app.add_typer(members.app, name="member")

Id = Annotated[str, typer.Argument(metavar="PROJECT", help="Project ID.")]
OwnId = Annotated[str, typer.Argument(help="Project ID. Default: your project.")]
Weight = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=MAX_WEIGHT,
        help="Fair-share weight. Busy projects get resources in proportion to their weights.",
    ),
]
MaxPriority = Annotated[
    Priority | None, typer.Option(help="Highest priority class that its tasks may use.")
]
Home = Annotated[
    str, typer.Option(metavar="REGION", help="Where its tasks go first, before guests, or 'none'.")
]
DisconnectDefault = Annotated[
    str,
    typer.Option(
        metavar="POLICY", help="Default tolerance.on_disconnect at home: 'stay' or 'none'."
    ),
]
Why = Annotated[str, typer.Option("--reason", help="Recorded in the audit log.")]


def _quota(what: str) -> object:
    return typer.Option(metavar="LIMIT", help=f"{what}, or 'default'.", rich_help_panel="Quotas")


def _used(name: str, text: Callable[[int], str] = str) -> Callable[[Project], str]:
    """Return the formatter of one quota and its use."""

    def format_used(project: Project) -> str:
        used, limit = getattr(project.quota_usage, name), getattr(project.quotas, name)
        return text(used) if limit is None else f"{text(used)} of {text(limit)}"

    return format_used


def _user_limit(project: Project) -> str:
    limit = project.quotas.user_device_millis
    general = [] if limit is None else [f"up to {format_milli(limit)}"]
    return "; ".join((*general, *map(format_user_limit, project.user_limits)))


def _spent(project: Project) -> str:
    spent = project.spent and format_money(project.spent.to_decimal(), project.spent.currency)
    return (spent or "0") + (f" of {project.monthly_budget}" if project.monthly_budget else "")


def _residency(project: Project) -> str:
    text = project.trust.residency_text
    return f"{text} (relay allowed)" if text and project.trust.allow_relay else text


PROJECTS: View[Project] = View(
    "projects",
    [
        Column("PROJECT", lambda project: project.id),
        Column("PAYER", lambda project: project.payer),
        Column("WEIGHT", lambda project: str(project.weight)),
        Column("MAX PRIORITY", lambda project: project.max_priority),
        Column("THIS MONTH", _spent),
        Column("DEVICES", _used("device_millis", format_milli)),
        Column("QUEUED TASKS", _used("queued_tasks")),
        Column("DEVICES PER USER", _user_limit, wide=True),
        Column("HOME", lambda project: project.home, wide=True),
        Column("ON DISCONNECT", lambda project: project.on_disconnect or "", wide=True),
        Column("LOCATION", lambda project: project.location, wide=True),
        Column("TRUSTED REGIONS", lambda p: ", ".join(p.trust.regions) or "all", wide=True),
        Column("RESIDENCY", _residency, wide=True),
        Column("SPECS", _used("spec_bytes", format_size), wide=True),
        Column("STORED FILES", _used("stored_bytes", format_size), wide=True),
        Column("REQUEST RATE", lambda p: f"up to {p.quotas.requests_per_second}/s", wide=True),
        Column("RECENT USAGE", lambda p: f"{p.usage_ms / 3.6e6:.2f} device-hours", wide=True),
        Column("CREATED", lambda project: format_time(project.created_ms), wide=True),
    ],
    lambda project: f"projects/{project.id}",
    json_of,
)


@app.command("list")
def list_(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List projects. A user sees only their own.

    Example: intertie project list -o wide
    """
    PROJECTS.print_list(fetch_all(open_projects(ctx), lambda client: client.list()), output)


@app.command()
def show(
    ctx: typer.Context,
    project: OwnId = "",
    storage: Storage = False,
    output: Output = Format.TABLE,
) -> None:
    """Show a project's settings and members, and how much of its budget and quotas it uses.

    Example: intertie project show vision
    """
    project = project or open_client(ctx).project
    if storage:
        print_storage(call_api(open_client(ctx, project), lambda c: c.get_storage()), output)
        return
    found = call_api(open_projects(ctx), lambda client: client.get(project))
    admin = open_admin(ctx)
    related: list[RelatedList[Any]] = []
    if admin.role not in (Role.BILLING, Role.BILLING_READER):
        related.append(_homes(found, _regions(ctx)))
        people = fetch_all(admin, lambda client: client.list_members(found.id))
        related.append(RelatedList("Members", members.MEMBERS, people))
    PROJECTS.print_one(found, output, *related)


def _regions(ctx: typer.Context) -> list[Region]:
    return fetch_all(open_client(ctx), lambda client: client.list_regions())


def _homes(project: Project, regions: list[Region]) -> RelatedList[HomeAgreement]:
    homes = (home for region in regions for home in region.homes)
    return related_homes(home for home in homes if home.project == project.id)


@app.command()
def trust(
    ctx: typer.Context,
    project: OwnId = "",
    add: Annotated[str, typer.Option(metavar="REGION", help="Trust one more region.")] = "",
    regions: Annotated[
        str | None, typer.Option(help="The trusted regions, separated by commas, or 'all'.")
    ] = None,
    within: Annotated[
        str | None, typer.Option(help="Areas that all tasks stay in, such as DE,FR, or 'any'.")
    ] = None,
    not_within: Annotated[
        str | None, typer.Option(help="Areas that no task may enter, or 'none'.")
    ] = None,
    allow_relay: Annotated[
        bool | None, typer.Option(help="Let data pass through a federation outside these areas.")
    ] = None,
    stop_runs: Annotated[
        bool, typer.Option("--stop-runs", help="Stop the runs in regions that become untrusted.")
    ] = False,
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Choose the regions that may get a project's code and data. For managers and administrators.

    A task can only narrow these settings. Options that you omit keep their value.

    Example: intertie project trust vision --regions north,east --within DE
    """
    options = {
        "regions": _names("--regions", regions, "all"),
        "within": _names("--within", within, "any"),
        "not_within": _names("--not-within", not_within, "none"),
        "allow_relay": allow_relay,
    }
    changes = {name: value for name, value in options.items() if value is not None}
    project = project or open_client(ctx).project
    if not (changes or add):
        raise invalid("options", "name no change", remedy="See: intertie project trust --help")

    current = call_api(open_projects(ctx), lambda client: client.get(project))

    async def call(client: ProjectClient) -> Project:
        new = changed(current.trust, **changes)
        if add and new.regions:  # An empty list already trusts all regions.
            new = changed(new, regions=(*new.regions, add))
        new = await client.set_trust(project, new, stop_runs=stop_runs, reason=reason)
        if new.has_residency and new.residency != current.trust.residency:
            print_notice(
                "warning: existing secrets and task files stay where they are stored, also outside "
                "this residency. To move a secret, its owner must run `intertie secret set` again."
            )
        return changed(current, trust=new)

    result = call_api(open_projects(ctx), call)
    known = _regions(ctx)
    PROJECTS.print_one(result, output, _homes(result, known))
    for region in known:
        if region.id == add or (_trusts(result, region) and not _trusts(current, region)):
            warn_of_interruptions(result.id, region)


def _trusts(project: Project, region: Region) -> bool:
    return not project.trust.regions or region.id in project.trust.regions


def _names(option: str, text: str | None, no_limit: str) -> tuple[str, ...] | None:
    if text is None:
        return None
    names = parse_ids(text, option)
    if not names:
        raise invalid(option, "has an empty name", remedy=f"To lift the limit, use '{no_limit}'.")
    return () if text == no_limit else names


@app.command(
    "update",
    help="Change a project. Runs that are already assigned keep the old settings.\n\n"
    "Example: intertie project update vision --monthly-budget '500 EUR' --max-devices 8\n\n"
    "Example: intertie project update vision --home north",
)
@app.command(
    "create",
    help="Create a project. For the default settings, you need not: its first task creates it.\n\n"
    "Example: intertie project create vision --payer acme --weight 3",
)
def set_(
    ctx: typer.Context,
    project: Id,
    payer: Annotated[
        str, typer.Option(help="Billing account. Default: one with the project's name.")
    ] = "",
    weight: Weight = None,
    max_priority: MaxPriority = None,
    monthly_budget: Annotated[
        str, typer.Option(help="Spending limit per UTC month, such as '500 EUR', or 'none'.")
    ] = "",
    location: Annotated[
        str, typer.Option(help="Where members read results by default, such as DE, or 'none'.")
    ] = "",
    home: Home = "",
    on_disconnect: DisconnectDefault = "",
    max_devices: Annotated[str, _quota("Accelerators in use at a time")] = "",
    max_user_devices: Annotated[str, _quota("Accelerators that one user has at a time")] = "",
    max_queued_tasks: Annotated[str, _quota("Unfinished tasks that are not running")] = "",
    max_spec_bytes: Annotated[str, _quota("Size of all unfinished specs, such as 64MiB")] = "",
    max_stored_bytes: Annotated[str, _quota("Size of all uploaded files, such as 1TiB")] = "",
    max_request_rate: Annotated[str, _quota("API calls per second")] = "",
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Create or change a project, depending on the name of the command."""
    create = ctx.command.name == "create"
    limits = {
        "monthly_budget": ("--monthly-budget", monthly_budget),
        "device_millis": ("--max-devices", max_devices),
        "user_device_millis": ("--max-user-devices", max_user_devices),
        "queued_tasks": ("--max-queued-tasks", max_queued_tasks),
        "spec_bytes": ("--max-spec-bytes", max_spec_bytes),
        "stored_bytes": ("--max-stored-bytes", max_stored_bytes),
        "requests_per_second": ("--max-request-rate", max_request_rate),
    }
    settings = changed(
        parse_limits(limits), payer=payer, weight=weight or 0, max_priority=max_priority
    )
    if location == "none":
        settings = changed(settings, reset=(*settings.reset, "location"))
    else:
        settings = changed(settings, location=location)
    if on_disconnect not in ("", "stay", "none"):
        raise invalid("--on-disconnect", "must be stay or none")
    has_settings = create or settings != ProjectSettings()
    if not (has_settings or home or on_disconnect):
        raise invalid("options", "name no change", remedy="See: intertie project update --help")
    if has_settings:
        result = call_api(
            open_projects(ctx),
            lambda client: client.set(project, settings, create=create, reason=reason),
        )
    related = []
    if home or on_disconnect:
        try:
            result = _set_home(ctx, project, home, on_disconnect, reason)
        except IntertieError:
            if has_settings:
                print_notice("notice: all options but --home and --on-disconnect were applied.")
            raise
        related.append(_homes(result, _regions(ctx)))
    PROJECTS.print_one(result, output, *related)


def _set_home(ctx: typer.Context, project: str, home: str, policy: str, reason: str) -> Project:
    """Apply `--home` and `--on-disconnect`. An empty one keeps its value."""

    async def call(client: ProjectClient) -> Project:
        current = await client.get(project)
        region = "" if home == "none" else home or current.home
        default = {"": current.on_disconnect, "stay": OnDisconnect.STAY, "none": None}[policy]
        return await client.set_home(project, region, on_disconnect=default, reason=reason)

    return call_api(open_projects(ctx), call)
