"""All output of the CLI: aligned columns, JSON, YAML, lines, notices on stderr, and task logs.

Every function here escapes its text (`intertie.terminal`), so commands pass untrusted text as it
is and never write to stdout or stderr themselves. Results fit the terminal, or 100 columns
in a pipe. Piped output has no colour and is never shortened; NO_COLOR is honoured.
"""

import atexit
import json
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any, Generic, TextIO, TypeVar

import typer

from intertie.cli.options import Format
from intertie.terminal import LogFilter, escape, escape_json, escape_message

T = TypeVar("T")

_GAP = 2
_BRIEF_WIDTH = 60
_MIN_WRAP_WIDTH = 32
_PIPE_WIDTH = 100
_COMMAND = re.compile(r"`[^`]{1,80}`|\bintertie [a-z-][^,;()]*?(?=[,;()]|\. |\.?$)")
_log_filters: dict[TextIO, LogFilter] = {}
_status_streams: set[TextIO] = set()
"""Has stderr while a status line is on it."""
_STYLES = {
    "SUCCEEDED": "green",
    "RUNNING": "cyan",
    "FAILED": "red",
    "HELD": "yellow",
    "UNKNOWN": "yellow",
    "CANCELLED": "bright_black",
    "REACHABLE": "green",
    "UNREACHABLE": "red",
    "yes": "green",
    "no": "red",
}


@dataclass(frozen=True, slots=True)
class Column(Generic[T]):
    """A table column. `text` formats a value, and a `wide` column appears only with `-o wide`.

    A `brief` column contains free text, which the default table on a terminal shortens with "...".
    Every table shows only its first line.
    """

    title: str
    text: Callable[[T], str]
    wide: bool = False
    brief: bool = False

    def cell(self, value: T, *, shorten: bool) -> str:
        """Return the text of this column for one row."""
        text = self.text(value)
        if self.brief and "\n" in text.strip():
            text = text.strip().partition("\n")[0] + " ..."
        if shorten and self.brief and len(text) > _BRIEF_WIDTH:
            return text[: _BRIEF_WIDTH - 3] + "..."
        return text


@dataclass(frozen=True, slots=True)
class View(Generic[T]):
    """Prints values of one type in every output format.

    Args:
        plural: JSON key of the list.
        columns: Table columns.
        name: Returns the text for `-o name`.
        json: Returns the JSON object of one value.
        extra: More top-level keys for JSON and YAML.
    """

    plural: str
    columns: Sequence[Column[T]]
    name: Callable[[T], str]
    json: Callable[[T], dict[str, Any]]
    extra: Mapping[str, Any] = field(default_factory=dict)

    def print_list(self, values: Sequence[T], output: Format, *related: "RelatedList[Any]") -> None:
        """Print a list, and the lists that are related to it."""
        match output:
            case Format.JSON | Format.YAML:
                items = [self.json(value) for value in values]
                print_structured({self.plural: items, **self._more_keys(related)}, output)
            case Format.NAME:
                print_lines(self.name(value) for value in values)
            case _:
                columns = [c for c in self.columns if output is Format.WIDE or not c.wide]
                shorten = output is Format.TABLE and sys.stdout.isatty()
                rows = [[c.cell(value, shorten=shorten) for c in columns] for value in values]
                print_table([c.title for c in columns], rows, wide=output is Format.WIDE)
                _print_related(related, output)

    def print_one(self, value: T, output: Format, *related: "RelatedList[Any]") -> None:
        """Print one value and its related lists. In a table, each column has its own line."""
        match output:
            case Format.JSON | Format.YAML:
                print_structured({**self.json(value), **self._more_keys(related)}, output)
            case Format.NAME:
                print_lines([self.name(value)])
            case _:
                print_fields([(c.title, c.text(value)) for c in self.columns])
                _print_related(related, output)

    def _more_keys(self, related: Sequence["RelatedList[Any]"]) -> dict[str, Any]:
        lists = {each.view.plural: list(map(each.view.json, each.values)) for each in related}
        return {**lists, **self.extra}


@dataclass(frozen=True, slots=True)
class RelatedList(Generic[T]):
    """A list that follows a result: as a table unless it is empty, and as one more key in JSON."""

    title: str
    view: View[T]
    values: Sequence[T]


def _print_related(related: Sequence[RelatedList[Any]], output: Format) -> None:
    for each in related:
        if each.values:
            print_lines(["", f"{each.title}:"])
            each.view.print_list(each.values, output)


def print_structured(value: object, output: Format) -> None:
    """Print JSON or YAML."""
    if output is Format.YAML:
        import yaml  # slow to import

        text = yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
        if escape(text, keep="\n") != text:
            text = yaml.safe_dump(value, sort_keys=False)
    else:
        text = escape_json(json.dumps(value, indent=2, ensure_ascii=False))
    _write(text.rstrip("\n"))


def print_result(fields: Mapping[str, object], output: Format, lines: Iterable[str]) -> None:
    """Print the result of an action: `fields` as JSON or YAML, or else `lines`.

    `-o name` prints the first of the fields.
    """
    if output.is_structured:
        print_structured(dict(fields), output)
    elif output is Format.NAME:
        print_lines([str(next(iter(fields.values())))])
    else:
        print_text(lines)


@contextmanager
def progress_to_stderr(output: Format) -> Iterator[None]:
    """Keep stdout free for a result that programs read: send the block's output to stderr."""
    with redirect_stdout(sys.stdout if output in (Format.TABLE, Format.WIDE) else sys.stderr):
        yield


def print_json_line(value: object) -> None:
    """Print one JSON object on a single line, for streaming output."""
    _write(escape_json(json.dumps(value, ensure_ascii=False)))


def print_lines(texts: Iterable[str]) -> None:
    """Print each text as exactly one line."""
    for text in texts:
        _write(escape(text))


def print_text(paragraphs: Iterable[str]) -> None:
    """Print paragraphs of prose, wrapped to fit."""
    for text in paragraphs:
        _write("\n".join(_wrap(escape(text), _max_width(), rest="  ")))


def print_document(text: str) -> None:
    """Print a file's content. Piped output is not escaped, because it may be signed."""
    sys.stdout.write(escape(text, keep="\n\t") if sys.stdout.isatty() else text)
    sys.stdout.flush()


def print_table(
    titles: Sequence[str], rows: Sequence[Sequence[str]], *, wide: bool = False
) -> None:
    """Print aligned columns under their titles.

    If the table is too wide, empty columns are omitted, and those that still do not fit follow
    each row on an indented line. A `wide` table in a pipe always has one line per row. Rich's
    tables are not used: on a narrow terminal they split IDs and drop columns.
    """
    cells = [[escape(cell) for cell in row] for row in (titles, *rows)]
    max_width = sys.maxsize if wide and not sys.stdout.isatty() else _max_width()
    if sum(_column_widths(cells)) - _GAP > max_width:
        used = [at for at in range(len(titles)) if any(row[at] for row in cells[1:] or cells)]
        cells = [[row[at] for at in used] for row in cells]
    count = _count_fitting(cells, max_width)
    widths = _column_widths(cells)
    (heading, *body) = cells
    _print_row(heading[:count], widths, max_width, bold=range(count))
    for row in body:
        _print_row(row[:count], widths, max_width, bold=())
        others = zip(heading[count:], row[count:], strict=True)
        _print_below([f"{title.lower()}: {cell}" for title, cell in others if cell], max_width)


def print_fields(pairs: Sequence[tuple[str, str]]) -> None:
    """Print `name  value` lines, omitting empty values."""
    rows = [
        ("" if number else escape(name.lower()), escape(line.expandtabs()))
        for name, value in pairs
        if value
        for number, line in enumerate(value.rstrip("\n").split("\n"))
    ]
    widths, max_width = _column_widths(rows), _max_width()
    for row in rows:
        _print_row(row, widths, max_width, bold=(0,))


def print_notice(text: str) -> None:
    """Print one message on stderr, with continuation lines indented. A terminal wraps it."""
    message = escape_message(text)
    if sys.stderr.isatty() and "\n" not in message and not message.startswith(" "):
        message = "\n".join(_wrap(message, _max_width(), rest="    "))
    _write(message, err=True)


def print_status(text: str) -> None:
    """Show a line on stderr, which must be a terminal, until any other output replaces it."""
    _erase_status()
    if text:
        # Auto-wrap is off meanwhile, because only one row of the terminal is erased.
        sys.stderr.write(f"\x1b[?7l{escape(text)}\x1b[?7h")
        sys.stderr.flush()
        _status_streams.add(sys.stderr)


def _erase_status() -> None:
    if _status_streams:
        stream = _status_streams.pop()
        stream.write("\r\x1b[K")
        stream.flush()


def write_log(data: bytes, *, err: bool = False) -> None:
    """Write a task's output to stdout or stderr: byte for byte when piped, else filtered."""
    _erase_status()
    stream = sys.stderr if err else sys.stdout
    if stream.isatty():
        data = _log_filters.setdefault(stream, LogFilter()).feed(data).encode()
    stream.buffer.write(data)
    stream.buffer.flush()


def write_terminal(data: bytes) -> None:
    """Write the output of a remote pseudo-terminal unfiltered. The user asked for one with -t."""
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def clear_screen() -> None:
    """Clear stdout if it is a terminal."""
    if sys.stdout.isatty():
        write_terminal(b"\x1b[H\x1b[J")


def should_show_progress() -> bool:
    """Return whether stderr is a terminal."""
    return sys.stderr.isatty()


def _write(text: str, *, err: bool = False) -> None:
    _erase_status()
    for stream, log in _log_filters.items():
        stream.write(log.interrupt())
        stream.flush()
    typer.echo(text, err=err)  # noqa: TID251 - the callers have escaped it


@atexit.register
def _finish_logs() -> None:
    for stream, log in _log_filters.items():
        stream.write(log.feed(b"", final=True) + log.interrupt())


def _max_width() -> int:
    """Return the width that output must fit, or `sys.maxsize` if there is no limit."""
    chosen = os.environ.get("INTERTIE_WIDTH", "")
    if chosen.isdecimal():
        return int(chosen) or sys.maxsize
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else _PIPE_WIDTH


def _wrap(text: str, width: int, first: str = "", rest: str = "") -> list[str]:
    """Wrap text at spaces, but not inside a word or a command that the user may want to copy."""
    if len(first + text) <= width:
        return [first + text]
    joined = _COMMAND.sub(lambda command: command[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(
        joined,
        width,
        initial_indent=first,
        subsequent_indent=rest,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [line.replace("\0", " ") for line in lines] or [""]


def _column_widths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(_width, column)) + _GAP for column in zip(*cells, strict=True)]


def _print_row(
    row: Sequence[str], widths: Sequence[int], max_width: int, bold: Container[int]
) -> None:
    """Print aligned cells, wrapping the last one. The columns in `bold` are titles."""
    indent = sum(widths[: len(row) - 1])
    last = f"\n{' ' * indent}".join(_wrap(row[-1], max(_MIN_WRAP_WIDTH, max_width - indent)))
    has_colour = (
        sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    )
    line = ""
    for column, cell in enumerate((*row[:-1], last)):
        is_bold, colour = column in bold, _STYLES.get(cell)
        is_styled = has_colour and (is_bold or colour)
        line += typer.style(cell, fg=colour, bold=is_bold or None) if is_styled else cell
        line += " " * (widths[column] - _width(cell))
    _write(line.rstrip())


def _print_below(items: Sequence[str], max_width: int) -> None:
    """Print indented `title: value` items, with as many on a line as fit."""
    lines: list[str] = []
    for item in items:
        if lines and len(lines[-1]) + _GAP + len(item) <= max_width:
            lines[-1] += " " * _GAP + item
        else:
            lines += _wrap(item, max_width, " " * 4, " " * 6)
    for line in lines:
        _write(line)


def _count_fitting(cells: Sequence[Sequence[str]], max_width: int) -> int:
    """Return how many leading columns fit. The last column also fits if it can be wrapped."""
    ends = list(accumulate(_column_widths(cells)))
    count = max(1, sum(end - _GAP <= max_width for end in ends))
    if count == len(ends) - 1:
        longest_word = max(len(word) for row in cells for word in row[-1].split(" "))
        count += max_width - ends[-2] >= max(_MIN_WRAP_WIDTH, longest_word)
    return count


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)
