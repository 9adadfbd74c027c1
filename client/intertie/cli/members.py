"""`intertie project member`: invite, appoint and remove the members of a project."""

from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.clients import call_api, open_admin, open_client, open_projects
from intertie.cli.joining.token import print_new_token
from intertie.cli.options import (
    AuditReason,
    Format,
    Output,
    Project,
    Yes,
    confirm,
    reject_options,
)
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.formats.project_limits import format_user_limit
from intertie.formats.times import parse_time
from intertie.identity.join_string import Purpose
from intertie.model.members import MemberRemoval, ProjectMember
from intertie.model.project import ProjectSettings, UserLimit
from intertie.model.units import format_milli, parse_milli
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Invite, appoint and remove the members of a project.")

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the member.")]
Manager = Annotated[bool, typer.Option(help="Whether they manage the project.")]

MEMBERS: View[ProjectMember] = View(
    "members",
    (
        Column("NAME", lambda member: member.name),
        Column("ROLE", lambda member: member.role + (" (by group)" if member.by_group else "")),
    ),
    lambda member: member.name,
    json_of,
)


@app.command()
def invite(
    ctx: typer.Context,
    name: Name,
    manager: Manager = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Create a token with which one person can join the project, or you can add a computer.

    It lasts 7 days, or an hour for a manager. For another computer, give your own name.

    Example: intertie project member invite bob
    """
    project = open_client(ctx, project).project
    token = call_api(
        open_admin(ctx),
        lambda c: c.create_token(Purpose.CLIENT, project=project, member=name, manager=manager),
    )
    print_new_token(token, output)


@app.command()
def update(
    ctx: typer.Context,
    name: Name,
    manager: Annotated[bool | None, typer.Option(help="Whether they manage the project.")] = None,
    max_devices: Annotated[
        str,
        typer.Option(metavar="LIMIT", help="Accelerators that they have at a time, or 'default'."),
    ] = "",
    until: Annotated[
        str, typer.Option(help="When that limit ends: a time in UTC, or a duration such as 7d.")
    ] = "",
    reason: Annotated[str, typer.Option(help="Why they get it. Recorded in the audit log.")] = "",
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Appoint or demote a manager, or give one member another device limit.

    Example: intertie project member update bob --manager

    Example: intertie project member update bob --max-devices 8 --until 14d --reason "deadline"
    """
    project = open_client(ctx, project).project
    if manager is not None:
        reject_options(ctx, "--max-devices", "--until", "--reason", why="with a change of role")
        member = call_api(
            open_admin(ctx), lambda c: c.update_member(project, name, manager=manager)
        )
        MEMBERS.print_one(member, output)
        return
    if not max_devices:
        ctx.fail("Give --manager, --no-manager or --max-devices.")
    limit = UserLimit(user=name)
    line = f"{name} has the device limit of all members of {project}"
    if max_devices == "default":
        reject_options(ctx, "--until", why="with --max-devices default")
    else:
        now_ms = SystemClock().now().utc_ms
        limit = UserLimit(
            user=name,
            device_millis=parse_milli(max_devices, "--max-devices"),
            until_ms=parse_time(until, "--until", now_ms, is_future=True) if until else 0,
        )
        line = f"device limit of {format_user_limit(limit)}"
    settings = ProjectSettings(user_limit=limit)
    result = call_api(open_projects(ctx), lambda c: c.set(project, settings, reason=reason))
    quota = result.quotas.device_millis
    if quota is not None and quota < (limit.device_millis or 0):
        print_notice(f"warning: the whole project may use only {format_milli(quota)} devices.")
    print_result(json_of(result), output, [line])


@app.command()
def remove(
    ctx: typer.Context,
    name: Name,
    reason: AuditReason,
    end_work: Annotated[
        bool, typer.Option("--end-work", help="Also end their tasks, workspaces and services.")
    ] = False,
    yes: Yes = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Remove a member permanently, and revoke their keys. Their files are kept.

    Example: intertie project member remove bob --reason graduated --end-work
    """
    project = open_client(ctx, project).project

    def call(*, dry_run: bool) -> MemberRemoval:
        return call_api(
            open_admin(ctx),
            lambda c: c.remove_member(project, name, reason, end_work=end_work, dry_run=dry_run),
        )

    for line in removal_lines(call(dry_run=True), project, name, end_work=end_work):
        print_notice(line)
    confirm(f"Remove {name} from {project}? The name cannot be used again.", yes=yes)
    print_result(json_of(call(dry_run=False)), output, [f"removed {name} from {project}"])


def removal_lines(removal: MemberRemoval, project: str, name: str, *, end_work: bool) -> list[str]:
    """Describe what the removal of a member does to their keys and their work."""
    fate = "end" if end_work else "get no new run"
    unlisted = removal.task_count - len(removal.tasks)
    groups = {
        "API keys that stop working": removal.keys,
        "service accounts that need a new secret": removal.service_accounts,
        f"tasks that {fate}": (*removal.tasks, f"{unlisted} more") if unlisted else removal.tasks,
        f"workspaces that {'stop' if end_work else 'stay'}": removal.workspaces,
        f"services that {fate}": removal.services,
    }
    lines = [f"{title}: {', '.join(names)}" for title, names in groups.items() if names]
    command = f"intertie project member remove {name} --project {project} --end-work --reason TEXT"
    has_work = removal.tasks or removal.workspaces or removal.services
    if has_work:
        lines.append("An unreachable region can still start its queued runs, until it reconnects.")
    if has_work and not end_work:
        lines.append(f"Started runs continue and are billed. To end them, run: {command}")
        lines.append("To allow new runs of a task, run: intertie task retry ID")
    if removal.was_last_manager:
        lines.append(f"warning: {project} has no manager now. See: intertie project member update")
    return lines
