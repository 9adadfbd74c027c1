"""`intertie status`: how a federation or a region is, condition by condition."""

from typing import Annotated

import typer

from intertie.cli.calling import open_client, open_pool, run
from intertie.cli.options import Format, Output
from intertie.cli.printing import lines, structured, table
from intertie.cli.shown import age
from intertie.errors import Exit
from intertie.model.condition import Condition, ServiceStatus
from intertie.sdk.protojson import json_of


def status(
    ctx: typer.Context,
    region: Annotated[
        bool, typer.Option("--region", help="Of the context's region, not of the federation.")
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 1 unless every condition holds.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Say what is well and what is not, with the page that says what to do.

    Asks the process itself: the replica that answers, or the region's scheduler.
    """

    async def ask() -> ServiceStatus:
        if region:
            async with open_pool(ctx) as pool:
                return await pool.status()
        async with open_client(ctx) as client:
            return await client.status()

    found = run(ask())
    _show(found, output)
    if check and not found.is_healthy:
        raise typer.Exit(Exit.ERROR)


def _show(found: ServiceStatus, output: Format) -> None:
    match output:
        case Format.JSON | Format.YAML:
            structured(json_of(found), output)
            return
        case Format.NAME:
            lines(f"{c.subject} {c.name}" for c in found.conditions if not c.passed)
            return
    wrong = [condition for condition in found.conditions if not condition.passed]
    told = f"{len(wrong)} of {len(found.conditions)} conditions do not hold" if wrong else "well"
    lines(
        [f"{found.service} {found.id}: {told} ({found.software}, up {age(found.started_ms)})", ""]
    )
    right = [condition for condition in found.conditions if condition.passed]
    table(["SUBJECT", "CONDITION", "HOLDS", "HAVE", "NEED"], [_row(c) for c in (*wrong, *right)])
    pages = dict.fromkeys(condition.runbook for condition in wrong if condition.runbook)
    if pages:
        lines(["", *(f"what to do: docs/operations.md, {page}" for page in pages)])


def _row(condition: Condition) -> list[str]:
    holds = "yes" if condition.passed else "no"
    return [condition.subject, condition.name, holds, condition.have, condition.need]
