"""What all trace formats share: a job, and a row whose errors name the line and the column."""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from intertie.base.text_input import decode_text
from intertie.base.values import Value
from intertie.errors import IntertieError, invalid
from intertie.formats.snapshot_file import read_file
from intertie.formats.times import iso_time_ms
from intertie.model.units import number_hint

NEVER_STARTED = "never started"
STILL_RUNNING = -1
_MAX_NUMBER = 1e11
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2}\.[0-9]{3}")
_SHORTENED = re.compile(r"[0-9][.,][0-9]{1,5}E\+(09|10)")
"""How a spreadsheet saves a long number after it has dropped the last digits."""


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
    has_decimal_comma: bool = False  # as a file with semicolons may have

    def error(self, column: str, problem: str = "") -> IntertieError:
        """Return an error that names this row and a column."""
        text = f"{self.text(column)[:60]!r} {problem}" if self.text(column) else "has no value"
        return invalid(f"{self.where}, column {column}", text)

    def check_whole(self) -> None:
        """Raise INVALID_FIELD for a ragged row."""
        if self.is_ragged:
            raise invalid(self.where, "does not have as many columns as the header")

    def text(self, *columns: str) -> str:
        """Return the first of these cells with a value, or "". `Unknown` counts as empty."""
        texts = (self.cells.get(column.lower(), "").strip() for column in columns)
        return next((t for t in texts if t.lower() not in ("", "unknown", "none", "nan")), "")

    def number(self, column: str, scale: int = 1, part: str | None = None) -> int:
        """Return a cell, or a part of it, as a number times `scale`. Raises INVALID_FIELD."""
        text = self.text(column) if part is None else part
        may_have_decimals = column.endswith(("_s", "_time")) and not self.has_decimal_comma
        if _THOUSANDS.fullmatch(text) and not may_have_decimals:
            raise self.error(column, "may have a thousands separator; save the numbers without one")
        if _SHORTENED.fullmatch(text):
            raise self.error(column, "was rounded by a spreadsheet; import the original file")
        with suppress(ValueError):
            if 0 <= (value := float(text)) < _MAX_NUMBER:
                return round(value * scale)
        raise self.error(column, f"is negative, too large or not a number{number_hint(text)}")

    def time(self, column: str, not_before: int = 0) -> int:
        """Return a time in ISO 8601 or in seconds as UTC milliseconds. Raises INVALID_FIELD."""
        text = self.text(column)
        ms = iso_time_ms(text) if ":" in text else self.number(column, 1000)
        if ms is None or ms < not_before:
            problem = "is not an ISO 8601 time" if ms is None else "is before submission or start"
            raise self.error(column, problem)
        return ms


def read_trace(path: Path) -> str:
    """Return the text of a file. Names in another encoding stay different from each other."""
    return decode_text(read_file(path), str(path), "backslashreplace")
