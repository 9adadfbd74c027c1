"""`intertie status`: show a user's tasks, and the health conditions of a federation or region."""

from typing import Annotated

import typer

from intertie.cli.clients import open_client, open_pool, run
from intertie.cli.options import AtRegion, Format, Output
from intertie.cli.printing import print_lines, print_notice, print_structured, print_table
from intertie.cli.tasks.views import TASKS
from intertie.errors import Exit, IntertieError
from intertie.formats.text import format_age
from intertie.identity.spiffe import Role
from intertie.model.condition import Condition, ServiceStatus
from intertie.sdk.calls.names import quoted
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of

_MAX_ACTIVE = 20
_MAX_FINISHED = 3


def status(
    ctx: typer.Context,
    region: AtRegion = False,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 1 if any condition fails.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Show your tasks, and the health of the federation or a region.

    A user sees only the failing conditions, or all with -o wide. Each has a runbook.
    The result comes from the responding federation replica or from the regional scheduler.

    Example: intertie status --check
    """

    async def call() -> tuple[ServiceStatus, bool]:
        if region:
            async with open_pool(ctx) as pool:
                return await pool.status(), False
        async with open_client(ctx) as client:
            health = await client.status()
            is_user = client.connection.identity.current.identity.role is Role.PROJECT
            if is_user and output in (Format.TABLE, Format.WIDE):
                await _show_own_tasks(client, output)
            return health, is_user

    result, is_user = run(call())
    _show(result, output, only_failing=is_user and output is Format.TABLE)
    if check and not result.is_healthy:
        raise typer.Exit(Exit.ERROR)


async def _show_own_tasks(client: Client, output: Format) -> None:
    """List the user's unfinished tasks, workspaces and services, and the newest finished ones."""
    own = f"user = {quoted(client.connection.user)} AND finished = "
    try:
        active = [task async for task in client.list_tasks(f"{own}false", limit=_MAX_ACTIVE + 1)]
        ended = [task async for task in client.list_tasks(f"{own}true", limit=_MAX_FINISHED)]
    except IntertieError as exc:  # The conditions that follow can explain it.
        print_notice(f"warning: cannot list your tasks: {exc.message}")
        return
    if not (active or ended):
        print_lines([f"You have no tasks in {client.project}. See: intertie submit --help", ""])
        return
    print_lines([f"Your tasks in {client.project}:"])
    TASKS.print_list([*active[:_MAX_ACTIVE], *ended], output)
    print_lines(["There are more: intertie task list", ""] if len(active) > _MAX_ACTIVE else [""])


def _show(result: ServiceStatus, output: Format, *, only_failing: bool) -> None:
    match output:
        case Format.JSON | Format.YAML:
            print_structured(json_of(result), output)
            return
        case Format.NAME:
            print_lines(f"{c.subject} {c.name}" for c in result.conditions if not c.passed)
            return
    failing = [condition for condition in result.conditions if not condition.passed]
    summary = (
        f"{len(failing)} of {len(result.conditions)} conditions failing" if failing else "healthy"
    )
    print_lines(
        [
            f"{result.service} {result.id}: {summary} "
            f"({result.software}, up {format_age(result.started_ms)})",
        ]
    )
    passing = [
        condition for condition in result.conditions if condition.passed and not only_failing
    ]
    if not (failing or passing):
        return
    print_lines([""])
    print_table(
        ["SUBJECT", "CONDITION", "PASSED", "ACTUAL", "REQUIRED"],
        [_row(c, wide=output is Format.WIDE) for c in (*failing, *passing)],
        wide=output is Format.WIDE,
    )
    pages = dict.fromkeys(condition.runbook for condition in failing if condition.runbook)
    if pages:
        print_lines(["", *(f"runbook: docs/operate/runbooks.md, {page}" for page in pages)])


def _row(condition: Condition, *, wide: bool) -> list[str]:
    passed = "yes" if condition.passed else "no"
    required = condition.need if wide or not condition.passed else ""
    return [condition.subject, condition.name, passed, condition.have, required]
