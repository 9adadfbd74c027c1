"""Find the commas in YAML's brackets that do not mean what their writer meant.

In `{price: 0,04}` and `[--devices, 0,1]`, the comma ends a value. A full-width comma does not, so
a list with one has too few items. YAML accepts all of these without an error.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise

import yaml

from intertie.model.lookalikes import lookalike_hint

_WIDE_COMMA = re.compile(r"[!-~] ?[\N{FULLWIDTH COMMA}\N{IDEOGRAPHIC COMMA}] ?(?:[!-~]|$)")
"""Between Chinese words it is part of a sentence."""
_FIRST_HALF = re.compile(r"(?<![0-9.])[0-9]+\Z")
_SECOND_HALF = re.compile(r"[0-9]+[A-Za-z%]*")
_PADDED = re.compile(r"0[0-9]+")


def comma_error(events: Sequence[yaml.Event], *, is_mapping: bool) -> tuple[int, str] | None:
    """Return the line and the description of the first ambiguous comma, if there is one.

    Args:
        events: The first event of each item, or of each key and value, in one pair of brackets.
        is_mapping: Whether the brackets are braces.
    """
    for event in events:
        text = _unquoted(event)
        if match := _WIDE_COMMA.search(text):
            hint = lookalike_hint(match[0])
            return _line(event), f"{text[:40]!r} is one value{hint}, or put the value in quotes"
    for left, right in _split_numbers(events, is_mapping=is_mapping):
        before, after = _unquoted(left)[-40:], _unquoted(right)[:40]
        is_thousands = len(after) == 3 and before != "0"
        number = f"{before}.{after}" + f" or {before}{after}" * is_thousands
        return _line(left), (
            f"the comma in {before},{after} ends the value. Write a number as {number}, "
            f'a text as "{before},{after}", or two values as {before}, {after}'
        )
    return None


def _split_numbers(
    events: Sequence[yaml.Event], *, is_mapping: bool
) -> Iterator[tuple[yaml.Event, yaml.Event]]:
    """Yield the neighbours that may be the two halves of one number."""
    pairs = list(pairwise(events))[1::2] if is_mapping else list(pairwise(events))
    # A list without any space, such as [1,2,3], has one reading, unless it is like [10,000].
    is_tight = not is_mapping and all(_touch(a, b) for a, b in pairs if _line(a) == _line(b))
    is_padded = bool(events) and _PADDED.fullmatch(_unquoted(events[0])) is not None
    for left, right in pairs:
        before, after = _unquoted(left), _unquoted(right)
        if is_tight and (is_padded or not _PADDED.fullmatch(after)):
            continue
        is_end = after.isdecimal() if is_mapping else _SECOND_HALF.fullmatch(after)
        if is_end and _FIRST_HALF.search(before) and _touch(left, right):
            yield left, right


def _unquoted(event: yaml.Event) -> str:
    return event.value if isinstance(event, yaml.ScalarEvent) and event.implicit[0] else ""


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1


def _touch(left: yaml.Event, right: yaml.Event) -> bool:
    """Return whether only a comma stands between two values."""
    end, start = left.end_mark, right.start_mark
    return bool(end and start and (end.line, end.column + 1) == (start.line, start.column))
