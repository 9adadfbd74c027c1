"""`intertie project`: fair-share weights and priority entitlements."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, fetch_all, open_projects
from intertie.cli.formatting import format_time
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View
from intertie.errors import invalid
from intertie.model.project import MAX_WEIGHT, Project
from intertie.model.spec import Priority
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Show and configure projects.")

Id = Annotated[str, typer.Argument(metavar="PROJECT", help="Project ID.")]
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
Why = Annotated[str, typer.Option("--reason", help="Recorded in the audit log.")]

PROJECTS: View[Project] = View(
    "projects",
    [
        Column("PROJECT", lambda project: project.id),
        Column("WEIGHT", lambda project: str(project.weight)),
        Column("MAX PRIORITY", lambda project: project.max_priority),
        Column("RECENT USAGE", lambda project: f"{project.usage_ms / 3.6e6:.2f} device-hours"),
        Column("CREATED", lambda project: format_time(project.created_ms), wide=True),
    ],
    lambda project: f"projects/{project.id}",
    json_of,
)


@app.command("list")
def list_(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List projects. A user sees only their own."""
    PROJECTS.print_list(fetch_all(open_projects(ctx), lambda client: client.list()), output)


@app.command()
def show(ctx: typer.Context, project: Id, output: Output = Format.TABLE) -> None:
    """Show a project's weight, entitlement and recent usage."""
    PROJECTS.print_one(call_api(open_projects(ctx), lambda client: client.get(project)), output)


@app.command()
def create(
    ctx: typer.Context,
    project: Id,
    weight: Weight = None,
    max_priority: MaxPriority = None,
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Create a project before its first task, which would create it with default settings.

    Example: intertie project create vision --weight 3
    """
    created = call_api(
        open_projects(ctx),
        lambda client: client.set(
            project, create=True, weight=weight or 0, max_priority=max_priority, reason=reason
        ),
    )
    PROJECTS.print_one(created, output)


@app.command()
def update(
    ctx: typer.Context,
    project: Id,
    weight: Weight = None,
    max_priority: MaxPriority = None,
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Change a project. Runs that a region has already accepted keep the old settings.

    Example: intertie project update vision --max-priority guaranteed
    """
    if weight is None and max_priority is None:
        raise invalid("--weight", "or --max-priority is required")
    updated = call_api(
        open_projects(ctx),
        lambda client: client.set(
            project, weight=weight or 0, max_priority=max_priority, reason=reason
        ),
    )
    PROJECTS.print_one(updated, output)
