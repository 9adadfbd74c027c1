"""Read a table as a program prints it, or as a spreadsheet has saved it again.

The header is the first line that names known columns, and it decides the delimiter. Titles above
it, empty rows, rules, totals and repeated headers are skipped. Letter case does not count there.
"""

import csv
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice

from intertie.errors import invalid
from twin.traces.rows import TraceRow

NameCells = Callable[[Sequence[str], Sequence[str], str], Mapping[str, str]]
"""Takes the header, a row and the delimiter. It returns nothing if the row does not fit."""

MAX_TITLE_LINES = 20
_TOTALS = frozenset({"total", "totals", "sum", "grand total", "summe", "合计", "总计"})
_DELIMITERS = "|,;\t"
_LINE = re.compile(r"[^\r\n]*+(?:\r\n?|\n)|.+")
_RULE = re.compile(r"-[- ]*")
"""In fixed-width output, the dashes below the header mark the columns."""
_MAX_HEADER_CHARS = 10_000


def _by_position(header: Sequence[str], cells: Sequence[str], _: str) -> Mapping[str, str]:
    fits = len(cells) >= len(header) and not any(cell.strip() for cell in cells[len(header) :])
    return dict(zip(header, cells, strict=False)) if fits else {}


class TraceTable:
    """A text with a header.

    Attributes:
        header: The names of the columns, in lower case. Without a known column, it is line 1.
        place: The file and the line of the header, for errors.
    """

    def __init__(self, text: str, source: str, known: Collection[str]) -> None:
        self._text = text
        self._source = source
        lines = [line.rstrip("\r\n") for line in islice(self._lines(), MAX_TITLE_LINES + 2)]
        names = {name.lower() for name in known}
        self._first = 0
        self._delimiter = _DELIMITERS[0]
        self._columns: list[slice] = []
        self.header: list[str] = []
        for number, line in enumerate(lines[: MAX_TITLE_LINES + 1]):
            below = lines[number + 1] if number + 1 < len(lines) else ""
            if self._try_header(line[:_MAX_HEADER_CHARS], below, names):
                self._first = number
                break
        else:
            self.header = []
        self.place = f"{source}, line {self._first + 1}"

    def rows(self, name_cells: NameCells = _by_position) -> Iterator[TraceRow]:
        """Yield the rows below the header. Raises INVALID_FIELD for a broken table."""
        repeated = [name for name in self.header if name and self.header.count(name) > 1]
        if repeated:
            raise invalid(self.place, f"the header has the column {repeated[0]} twice")
        for number, cells in self._records():
            is_blank = not any(cell.strip("-= ") for cell in cells)
            if is_blank or self._is_total(cells) or _names(cells) == self.header:
                continue
            named = name_cells(self.header, cells, self._delimiter)
            yield TraceRow(
                f"{self._source}, line {number}",
                named,
                is_ragged=not named,
                has_decimal_comma=self._delimiter == ";",
            )

    def _is_total(self, cells: Sequence[str]) -> bool:
        """Only an ID cannot be such a word. A job or an account may be called `sum`."""
        is_id = "id" in self.header[0] or self.header[0] in ("pod", "nodelist")
        return is_id and _names(cells[:1])[0] in _TOTALS

    def _try_header(self, line: str, below: str, known: set[str]) -> bool:
        """Split a line in the way that gives the most known columns. Return True if it has two."""
        if _RULE.fullmatch(below) and " " in below.strip():
            self._columns = [slice(*dashes.span()) for dashes in re.finditer("-+", below)]
            self.header = _names([line[column] for column in self._columns])
        else:
            self._columns = []
            splits = {each: _names(line.split(each)) for each in _DELIMITERS}
            self._delimiter = max(splits, key=lambda each: len(known.intersection(splits[each])))
            self.header = splits[self._delimiter]
        return len(known.intersection(self.header)) >= 2

    def _lines(self) -> Iterator[str]:
        return (match[0] for match in _LINE.finditer(self._text))

    def _records(self) -> Iterator[tuple[int, list[str]]]:
        """Yield the cells of each record below the header, with its first line."""
        lines = islice(self._lines(), self._first + 1, None)
        start = number = self._first + 2
        if self._columns:
            for number, line in enumerate(lines, start):
                yield number, [line.rstrip("\r\n")[column] for column in self._columns]
            return
        # Slurm quotes nothing, so a quote in a job's name is a character like any other.
        is_unquoted = self._delimiter == "|" and '"' not in self._header_line()
        reader = csv.reader(
            lines,
            delimiter=self._delimiter,
            quoting=csv.QUOTE_NONE if is_unquoted else csv.QUOTE_MINIMAL,
            skipinitialspace=True,
        )
        try:
            for cells in reader:
                yield number, cells
                number = start + reader.line_num
        except csv.Error as exc:
            problem = f"{exc}; a quote may not be closed"
            raise invalid(f"{self._source}, line {number}", problem) from None

    def _header_line(self) -> str:
        return next(islice(self._lines(), self._first, None), "")


def _names(cells: Sequence[str]) -> list[str]:
    return [cell.strip().strip('"').lower() for cell in cells]
