"""Print the members of an array as one table, and any task list as CSV."""

import csv
import io
import math
import re
import sys
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from intertie.billing.reports.table import BYTE_ORDER_MARK, spreadsheet_text
from intertie.cli.options import Format
from intertie.cli.printing import Column, View, print_document
from intertie.cli.tasks.views import TASKS
from intertie.formats.sweep import SweepMember, SweepTable, format_metric
from intertie.formats.text import format_duration
from intertie.model.task import Task
from intertie.sdk.protojson import json_of
from intertie.terminal import escape

_NEGATIVE_NUMBER = re.compile(r"-(inf|[0-9]+(\.[0-9]*)?([eE][-+]?[0-9]+)?)")


def print_sweep(table: SweepTable, members: Sequence[SweepMember], output: Format) -> None:
    """Print members with a column for each parameter and metric."""
    common: dict[str, Column[SweepMember]] = {}
    for column in TASKS.columns:
        is_wide = column.title not in ("NAME", "STATE", "REGION", "REASON")
        text = partial(_task_cell, column)
        common[column.title] = Column(column.title, text, wide=is_wide, brief=column.brief)
    columns: list[Column[SweepMember]] = [
        common.pop("NAME"),
        *(Column(title, partial(_parameter, name)) for title, name in table.parameters.items()),
        common.pop("STATE"),
        Column("TIME", lambda member: format_duration(member.run_ms)),
        *(Column(title, partial(_metric, name)) for title, name in table.metrics.items()),
        *common.values(),
    ]
    View("tasks", columns, lambda member: str(member.task.name), _json).print_list(members, output)


def _task_cell(column: Column[Task], member: SweepMember) -> str:
    return column.text(member.task)


def _parameter(name: str, member: SweepMember) -> str:
    return member.parameters[name]


def _metric(name: str, member: SweepMember) -> str:
    return format_metric(member.metrics.get(name))


def _json(member: SweepMember) -> dict[str, Any]:
    """JSON has no NaN or infinity, so those become strings."""
    metrics = {
        k: value if math.isfinite(value) else str(value) for k, value in member.metrics.items()
    }
    return json_of(member.task) | {
        "parameters": dict(member.parameters),
        "run_ms": member.run_ms,
        "metrics": metrics,
        "metrics_problem": member.problem,
    }


def print_sweep_csv(table: SweepTable, members: Sequence[SweepMember]) -> None:
    """Print members as CSV, with all digits of their metrics."""
    rows = [["index", *table.parameters, "state", "time_s", *table.metrics, "id", "problem"]]
    for member in members:
        row = [str(member.task.index)]
        row += [member.parameters[name] for name in table.parameters.values()]
        row += [member.task.state, str(member.run_ms / 1000) if member.run_ms else ""]
        row += [str(member.metrics.get(name, "")) for name in table.metrics.values()]
        rows.append([*row, member.task.id, member.problem])
    print_csv(rows)


def print_csv(rows: Iterable[Sequence[str]]) -> None:
    """Print CSV that has no control characters, and no cell that a spreadsheet would evaluate."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_safe_cell, row) for row in rows)
    content = text.getvalue()
    needs_mark = not content.isascii() and not sys.stdout.isatty()
    print_document(BYTE_ORDER_MARK + content if needs_mark else content)


def _safe_cell(cell: str) -> str:
    if _NEGATIVE_NUMBER.fullmatch(cell):
        return cell
    return spreadsheet_text(escape(cell))
