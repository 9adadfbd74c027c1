"""What all trace formats share: a job, and a row whose errors name the line and the column."""

import csv
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime

from intertie.base.values import Value
from intertie.errors import IntertieError, invalid

NEVER_STARTED = "never started"
STILL_RUNNING = -1
_MAX_NUMBER = 1e11


class TraceJob(Value, frozen=True):
    """A job that ran. Times are UTC milliseconds, and resources are totals over its nodes."""

    name: str
    project: str
    submit_ms: int
    start_ms: int
    work_ms: int  # or STILL_RUNNING
    gpus: float = 0
    nodes: int = 0  # 0 if unknown
    cpu_milli: int = 0
    memory: int = 0  # bytes
    models: tuple[str, ...] = ()
    limit_ms: int = 0  # 0 if there is no time limit
    display_name: str = ""
    has_start: bool = True  # whether `start_ms` was recorded
    shared: tuple[tuple[str, float], ...] = ()  # units of `shard` or `mps`, in addition to `gpus`


class TraceRow(Value, frozen=True):
    """One record, by lower-case column name. A ragged row has too few or too many cells."""

    where: str
    cells: Mapping[str, str]
    is_ragged: bool = False

    def error(self, column: str, problem: str = "") -> IntertieError:
        """Return an error that names this row and a column."""
        text = f"{self.text(column)[:60]!r} {problem}" if self.text(column) else "has no value"
        return invalid(f"{self.where}, column {column}", text)

    def text(self, *columns: str) -> str:
        """Return the first of these cells with a value, or "". `Unknown` counts as empty."""
        texts = (self.cells.get(column.lower(), "").strip() for column in columns)
        return next((t for t in texts if t.lower() not in ("", "unknown", "none", "nan")), "")

    def number(self, column: str, scale: int = 1, part: str | None = None) -> int:
        """Return a cell, or a part of it, as a number times `scale`. Raises INVALID_FIELD."""
        with suppress(ValueError):
            if 0 <= (value := float(self.text(column) if part is None else part)) < _MAX_NUMBER:
                return round(value * scale)
        raise self.error(column, "is negative, too large or not a number")

    def time(self, column: str, not_before: int = 0) -> int:
        """Return a time in ISO 8601 or in seconds as UTC milliseconds. Raises INVALID_FIELD."""
        text = self.text(column)
        ms = parse_time(text) if ":" in text else self.number(column, 1000)
        if ms is None or ms < not_before:
            problem = "is not an ISO 8601 time" if ms is None else "is before submission or start"
            raise self.error(column, problem)
        return ms


def parse_time(text: str) -> int | None:
    """Parse ISO 8601, in UTC unless it has an offset. Return None if it is invalid."""
    with suppress(ValueError):
        at = datetime.fromisoformat(text)
        return round(at.replace(tzinfo=at.tzinfo or UTC).timestamp() * 1000)
    return None


def csv_rows(text: str, source: str, delimiter: str = ",") -> Iterator[TraceRow]:
    """Yield the rows below the header of a CSV file."""
    header, *lines = (
        next(csv.reader([line[:100_000]], delimiter=delimiter))
        for line in text.splitlines() or [""]
    )
    for number, cells in enumerate(lines, 2):
        if cells:
            named = dict(zip(map(str.lower, header), cells, strict=False))
            yield TraceRow(f"{source}, line {number}", named, len(cells) != len(header))
