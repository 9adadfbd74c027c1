"""The `--storage` option of `task show`, `project show` and `pool`."""

from typing import Annotated

import typer

from intertie.cli.options import Format
from intertie.cli.printing import Column, RelatedList, View, print_notice, print_structured
from intertie.formats.text import format_time
from intertie.model.storage import StorageReport, StoredData
from intertie.model.units import format_size
from intertie.sdk.protojson import json_of

Storage = Annotated[
    bool, typer.Option("--storage", help="Show the stored bytes instead, and when they expire.")
]


def print_storage(report: StorageReport, output: Format, *, by_project: bool = False) -> None:
    """Print a report. Its first column is the region, or with `by_project` the project."""
    first: Column[StoredData] = Column("STORED AT", lambda each: each.region or "(federation)")
    if by_project:
        first = Column("PROJECT", lambda each: each.project)
    owner: Column[StoredData] = Column("TASK", lambda each: each.owner)
    kind: Column[StoredData] = Column("CLASS", lambda each: each.storage_class)
    size: Column[StoredData] = Column("SIZE", lambda each: format_size(each.size_bytes))
    expires: Column[StoredData] = Column(
        "EXPIRES", lambda each: format_time(each.expires_ms) or "in use"
    )
    if output.is_structured:
        print_structured(json_of(report), output)
    else:
        items = View("items", [first, owner, kind, size, expires], owner.text, json_of)
        totals = View("totals", [first, kind, size], first.text, json_of)
        items.print_list(report.items, output, RelatedList("Totals", totals, report.totals))
    if report.is_truncated:
        print_notice("Only the largest tasks are listed.")
    for region in report.missing_regions:
        print_notice(f"notice: {region} did not answer, so its data is not listed")
