"""`intertie admin twin snapshot`. It works in a client-only installation."""

from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_changes
from intertie.cli.options import Format, GlobalOptions, Output
from intertie.cli.printing import print_structured, print_text
from intertie.formats.snapshot_file import save_snapshot
from intertie.formats.text import format_duration
from intertie.model.units import parse_delay
from intertie.sdk.current_context import select_context


def snapshot_command(
    ctx: typer.Context,
    file: Annotated[Path, typer.Argument(help="The file to write. `.gz` compresses it.")],
    since: Annotated[
        str, typer.Option(metavar="DURATION", help="Include the arrivals of this period.")
    ] = "24h",
    replay: Annotated[bool, typer.Option(help="Start from the state before the period.")] = False,
    pool: Annotated[bool, typer.Option(help="Capture your region. Default for operators.")] = False,
    output: Output = Format.TABLE,
) -> None:
    """Save capacity, policies and recent tasks for a simulation, without any task's code or data.

    Example: intertie admin twin snapshot --since 6h today.json
    """
    since_ms = max(1, parse_delay(since, "--since"))
    context = select_context((ctx.find_object(GlobalOptions) or GlobalOptions()).context)
    is_operator = context.region is not None and context.region.identity == context.identity
    client = open_changes(ctx, region=pool or is_operator)
    found = call_api(client, lambda opened: opened.snapshot(since_ms, replay=replay))
    save_snapshot(found, file)
    counts = {"regions": len(found.regions), "tasks": len(found.arrivals)}
    if output.is_structured:
        print_structured(counts | {"duration_ms": found.duration_ms, "notes": found.notes}, output)
        return
    size = f"{len(found.arrivals)} tasks in {format_duration(found.duration_ms) or '0s'}"
    print_text([f"Wrote {file}: {found.source}, {size}.", *(f"note: {n}" for n in found.notes)])
