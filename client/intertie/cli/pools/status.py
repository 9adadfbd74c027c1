"""`intertie status`: show a user's tasks, and the health conditions of a federation or region."""

import sys
from collections.abc import Awaitable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import open_client, open_pool, region_of, run
from intertie.cli.options import AtRegion, Format, Output
from intertie.cli.pools.overview import print_overview
from intertie.cli.printing import print_lines, print_notice, print_structured, print_table
from intertie.cli.tasks.views import TASKS
from intertie.errors import Exit, IntertieError
from intertie.formats.text import format_age
from intertie.identity.spiffe import Role
from intertie.model.condition import Condition, ServiceStatus
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.sdk.calls.names import quoted
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of

_MAX_ACTIVE = 20
_MAX_FINISHED = 3


@dataclass(slots=True)
class _Report:
    """What the servers have answered. The first of `services` is the one that was asked for."""

    services: list[ServiceStatus] = field(default_factory=list)
    pool: PoolOverview | None = None
    is_user: bool = False


def status(
    ctx: typer.Context,
    region: AtRegion = False,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 1 if any condition fails.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Show your tasks, who uses the devices of your project's own region, and what is wrong.

    A user sees only failures and warnings, or all with -o wide. Each has a runbook.
    On the head of a lab, it checks both the federation and the region.

    Example: intertie status --check
    """
    report = _Report()
    try:
        run(_ask_region(ctx, report) if region else _ask_federation(ctx, report, output))
    except IntertieError:
        if output in (Format.TABLE, Format.WIDE):
            _show(report, output)  # The machines of a lab work without the federation.
        raise
    _show(report, output)
    if check and not all(service.is_healthy for service in report.services):
        raise typer.Exit(Exit.ERROR)


async def _ask_region(ctx: typer.Context, report: _Report) -> None:
    async with open_pool(ctx) as pool:
        report.services.append(await pool.status())
        report.pool = await _overview_or_warning(pool.get_overview())


async def _ask_federation(ctx: typer.Context, report: _Report, output: Format) -> None:
    async with open_client(ctx) as client:
        report.is_user = client.connection.identity.current.identity.role is Role.PROJECT
        try:
            report.services.append(await client.status())
        except IntertieError:
            await _ask_own_home(ctx, report, client)
            raise
        if report.is_user and output in (Format.TABLE, Format.WIDE):
            await _show_own_tasks(client, output)
        await _ask_own_home(ctx, report, client)
        if report.is_user and report.pool is None:
            report.pool = await _overview_or_warning(client.get_home_overview())


async def _ask_own_home(ctx: typer.Context, report: _Report, client: Client) -> None:
    """Add the region's own answers, if the user also operates their project's home."""
    if not (report.is_user and region_of(ctx)):
        return
    try:
        async with open_pool(ctx) as pool:
            policy = await pool.get_lending_policy()
        if client.project in policy.home_projects:
            await _ask_region(ctx, report)
    except IntertieError as exc:
        print_notice(f"warning: cannot check {region_of(ctx)}: {exc.message} {exc.remedy}")


async def _overview_or_warning(call: Awaitable[PoolOverview | None]) -> PoolOverview | None:
    try:
        return await call
    except IntertieError as exc:
        print_notice(f"warning: {exc.message} {exc.remedy}")
        return None


async def _show_own_tasks(client: Client, output: Format) -> None:
    """List the user's unfinished tasks, workspaces and services, and the newest finished ones."""
    own = f"user = {quoted(client.connection.user)} AND finished = "
    try:
        list_tasks = partial(client.list_tasks, skip_unreadable=True)
        active = [task async for task in list_tasks(f"{own}false", limit=_MAX_ACTIVE + 1)]
        ended = [task async for task in list_tasks(f"{own}true", limit=_MAX_FINISHED)]
    except IntertieError as exc:  # The conditions that follow can explain it.
        print_notice(f"warning: cannot list your tasks: {exc.message}")
        return
    if not (active or ended):
        print_lines([f"You have no tasks in {client.project}. See: intertie submit --help", ""])
        return
    print_lines([f"Your tasks in {client.project}:"])
    TASKS.print_list([*active[:_MAX_ACTIVE], *ended], output)
    print_lines(["There are more: intertie task list", ""] if len(active) > _MAX_ACTIVE else [""])


def _show(report: _Report, output: Format) -> None:
    match output:
        case Format.JSON | Format.YAML:
            document, *home = map(json_of, report.services)
            if home:
                document["home"] = home[0]
            if report.pool is not None:
                document["pool"] = json_of(report.pool)
            print_structured(document, output)
        case Format.NAME:
            for service in report.services:
                print_lines(f"{c.subject} {c.name}" for c in service.conditions if not c.passed)
        case _:
            if report.pool is not None:
                print_overview(report.pool, wide=output is Format.WIDE)
            for number, service in enumerate(report.services):
                if number:
                    print_lines([""])
                _show_health(
                    service, output, only_failing=report.is_user and output is Format.TABLE
                )


def _show_health(result: ServiceStatus, output: Format, *, only_failing: bool) -> None:
    failing = [condition for condition in result.conditions if not condition.passed]
    summary = (
        f"{len(failing)} of {len(result.conditions)} conditions failing" if failing else "healthy"
    )
    warnings = [condition for condition in result.conditions if condition.is_warning]
    if warnings:
        summary += f", with {len(warnings)} warning{'' if len(warnings) == 1 else 's'}"
    print_lines(
        [
            (
                f"{result.service} {result.id}: {summary} "
                f"({result.software}, up {format_age(result.started_ms)})"
            ),
        ]
    )
    problems = [*failing, *warnings]
    passing = [each for each in result.conditions if not (each.needs_attention or only_failing)]
    if not (problems or passing):
        return
    print_lines([""])
    print_table(
        ["SUBJECT", "CONDITION", "PASSED", "ACTUAL", "REQUIRED"],
        [_row(c, wide=output is Format.WIDE) for c in (*problems, *passing)],
        wide=output is Format.WIDE,
    )
    pages = dict.fromkeys(condition.runbook for condition in problems if condition.runbook)
    if pages:
        print_lines(["", *(f"runbook: {_runbooks()}, {page}" for page in pages)])


def _runbooks() -> str:
    """Return the path of the runbooks in this release archive, or else in the repository."""
    relative = "docs/operate/runbooks.md"
    bundled = Path(sys.executable).resolve().parents[1] / relative
    return str(bundled) if bundled.is_file() else relative


def _row(condition: Condition, *, wide: bool) -> list[str]:
    passed = "yes" if condition.passed else "no"
    if condition.is_warning:
        passed = "warning"
    required = condition.need if wide or condition.needs_attention else ""
    return [condition.subject, condition.name, passed, condition.have, required]
