"""Find the commas in YAML's brackets that do not mean what their writer meant.

In `{price: 0,04}` and `[--devices, 0,1]`, the comma ends a value. A full-width comma does not, so
a list with one has too few items. YAML accepts all of these without an error.
"""

import re
from collections.abc import Sequence
from itertools import pairwise

import yaml

from intertie.model.lookalikes import lookalike_hint

_WIDE_COMMA = re.compile(r"[!-~] ?[\N{FULLWIDTH COMMA}\N{IDEOGRAPHIC COMMA}] ?(?:[!-~]|$)")
"""Between Chinese words it is part of a sentence."""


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
    pairs = list(pairwise(events))
    if is_mapping:
        pairs = pairs[1::2]
    elif all(_touch(*pair) for pair in pairs):  # A list such as [1,2,3] has only one reading.
        return None
    for left, right in pairs:
        before, after = _unquoted(left), _unquoted(right)
        is_number_after = after.isdecimal() if is_mapping else after[:1].isdecimal()
        if before[-1:].isdecimal() and is_number_after and _touch(left, right):
            text = f"{before[-40:]},{after[:40]}"
            return _line(left), (
                f"the comma in {text} ends the value. Write a number as {text.replace(',', '.')} "
                f'or {text.replace(",", "")}, a text as "{text}", or two values as '
                f"{text.replace(',', ', ')}"
            )
    return None


def _unquoted(event: yaml.Event) -> str:
    return event.value if isinstance(event, yaml.ScalarEvent) and event.implicit[0] else ""


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1


def _touch(left: yaml.Event, right: yaml.Event) -> bool:
    """Return whether only a comma stands between two values."""
    end, start = left.end_mark, right.start_mark
    return bool(end and start and (end.line, end.column + 1) == (start.line, start.column))
