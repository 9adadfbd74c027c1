"""`intertie admin twin import`: turn a job trace into a snapshot."""

from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from intertie.cli.options import Format, Output
from intertie.cli.printing import print_structured, print_text
from intertie.formats.rehearsal import format_amount
from intertie.formats.snapshot_file import save_snapshot
from intertie.rules.scheduling.order import OrderMode
from twin.traces.convert import ImportOptions, TraceFormat, import_trace


def import_command(
    file: Annotated[Path, Argument(metavar="FILE", help="The trace. It may be gzipped.")],
    out: Annotated[Path, Option(help="The snapshot to write.")] = Path("snapshot.json"),
    kind: Annotated[TraceFormat, Option("--format", help="The trace's format.")] = "auto",
    nodes: Annotated[
        str, Option(metavar="SPEC", help="16xA100:8,4xcpu:64 or a node list. Default: a guess.")
    ] = "",
    since: Annotated[
        str, Option(metavar="TIME", help="A UTC date, or 7d to skip the first 7 days.")
    ] = "",
    until: Annotated[str, Option(help="The end of the period, like --since.")] = "",
    as_guests: Annotated[bool, Option("--as-guests", help="Import the jobs as guests.")] = False,
    skip: Annotated[bool, Option("--skip-invalid", help="Skip and count invalid rows.")] = False,
    order: Annotated[
        OrderMode | None, Option(help="The region's queue.order. Default for sacct: arrival.")
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Turn sacct output, or a Philly or openb trace, into a snapshot of the region `pool`.

    Example: intertie admin twin import jobs.sacct --nodes 16xA100:8 --out pool.json
    """
    options = ImportOptions(kind, nodes, since, until, as_guests, skip, order=order)
    snapshot = import_trace(file, options)
    save_snapshot(snapshot, out)
    jobs = len(snapshot.arrivals)
    period = format_amount(snapshot.duration_ms / 1000, "s")
    if output.is_structured:
        print_structured(
            {
                "jobs": jobs,
                "period": period,
                "notes": list(snapshot.notes),
                "missing": list(snapshot.missing),
            },
            output,
        )
    else:
        missing = (f"Missing input: {text}" for text in snapshot.missing)
        print_text([*snapshot.notes, *missing, f"Wrote {jobs} jobs in {period} to {out}."])
