"""The table that every report produces. Cells are text, so that no amount becomes a float."""

import re
from collections.abc import Mapping, Sequence
from decimal import Context, Decimal
from enum import StrEnum

from intertie.base.values import Value

EXACT = Context(prec=96)
"""Enough digits for every sum of costs. The default context rounds to 28."""
BYTE_ORDER_MARK = "\ufeff"
"""Without it, a spreadsheet reads a CSV file in the encoding of its locale."""
_ALTERED_NUMBER = re.compile(r"0[0-9]+|[0-9]{16,}|[0-9.]+[eE][+-]?[0-9]+|[0-9]+\.[0-9]*0")
"""Text that would lose digits as a number, such as `007`, `1e5` and `3.10`."""
_FORMULA_STARTS = tuple("=+-@'\uff1d\uff0b\uff0d\uff20")


class CellType(StrEnum):
    """The type of a column's cells."""

    TEXT = "text"
    INTEGER = "integer"
    DECIMAL = "decimal"
    TIME = "time"


Columns = Mapping[str, CellType]
Row = Sequence[str]
"""One cell for each column. An empty cell has no value."""


class Page(Value, frozen=True):
    """Some rows of a report, and an optional message for its reader."""

    columns: Columns
    rows: Sequence[Row] = ()
    notice: str = ""


def columns_of(**names_by_type: str) -> dict[str, CellType]:
    """Return columns from space-separated names, as in `text="payer region", decimal="cost"`."""
    return {
        name: CellType(type_) for type_, names in names_by_type.items() for name in names.split()
    }


def number(value: Decimal) -> str:
    """Format an exact number without an exponent or trailing zeros."""
    return format(EXACT.plus(value).normalize(EXACT), "f")


def spreadsheet_row(columns: Columns, row: Row) -> list[str]:
    """Put an apostrophe before text that a spreadsheet would evaluate or alter.

    Text that starts with an apostrophe gets one too, so that a program can undo the change.
    See OWASP, "CSV Injection".
    """
    return [
        _text_cell(cell) if type_ is CellType.TEXT else cell
        for type_, cell in zip(columns.values(), row, strict=True)
    ]


def spreadsheet_text(cell: str) -> str:
    """Put an apostrophe before a formula. In many locales, a semicolon also starts a cell."""
    parts = cell.split(";")
    return ";".join(f"'{p}" if p.lstrip().startswith(_FORMULA_STARTS) else p for p in parts)


def _text_cell(cell: str) -> str:
    return f"'{cell}" if _ALTERED_NUMBER.fullmatch(cell) else spreadsheet_text(cell)
