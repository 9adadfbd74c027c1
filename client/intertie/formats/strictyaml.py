"""Parse JSON, or a strict subset of YAML 1.2, into nodes with line numbers.

The subset has no tags, no duplicate keys, and limits on size and depth. `NO`, `on`,
`1:30` and dates stay strings (YAML 1.1 converts them to false, true, 90 and dates). Decimal numbers
stay exact. An alias counts toward the limit with its expanded size. The input can never construct
arbitrary objects.

The nodes are built from PyYAML's parser events, because YAML loaders enforce none of these limits
while they parse.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import yaml

from intertie.base.text_input import MAX_FILE_BYTES, check_size, decode_text
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.commas import comma_error
from intertie.formats.json_events import json_events, json_syntax_error
from intertie.model.lookalikes import lookalike_hint

MAX_NODES = 100_000
MAX_CHARACTERS = 2 * MAX_FILE_BYTES
"""Of all keys and values, after aliases are expanded."""
MAX_DEPTH = 32

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_INT = re.compile(r"[-+]?(0|[1-9][0-9]{0,18})")
_OCTAL = re.compile(r"0o[0-7]{1,20}")
_DECIMAL = re.compile(r"[-+]?[0-9]{1,19}\.[0-9]{1,19}")
_KEYWORDS = {
    word: value
    for text, value in (("null", None), ("true", True), ("false", False))
    for word in (text, text.title(), text.upper())
} | {"": None, "~": None}
_STR_TAGS = (None, "!", "tag:yaml.org,2002:str")

_Tagged = yaml.ScalarEvent | yaml.SequenceStartEvent | yaml.MappingStartEvent
_Event = _Tagged | yaml.AliasEvent
Scalar = str | int | bool | Decimal | None


@dataclass(frozen=True, slots=True)
class YamlNode:
    """A value and the 1-based line where it starts.

    `typed` is a scalar as the user wrote it, such as `+1` or `True`. Python data has none.
    `is_bare` is true for such a scalar without quotes.
    """

    value: "Scalar | list[YamlNode] | dict[str, YamlNode]"
    line: int
    typed: str | None = None
    is_bare: bool = False


def parse(data: bytes, source: str) -> YamlNode:
    """Parse one document. Raise INVALID_FIELD or TOO_LARGE, naming `source` and the line."""
    first, *others = parse_documents(data, source)
    if others:
        message = "found a second document; a file may contain only one"
        raise _syntax_error(source, others[0].line, message)
    return first


def parse_documents(data: bytes, source: str) -> list[YamlNode]:
    """Parse one or more documents, as `parse` does. The limits apply to all of them together."""
    check_size(data, source)
    text = decode_text(data, source)
    not_json = json_syntax_error(text)
    if not_json is None:
        return _Reader(json_events(text).__next__, source).documents()
    lines = text.split("\n")
    if source.lower().endswith(".json"):
        problem = f"invalid JSON: {not_json.msg}{lookalike_hint(lines[not_json.lineno - 1])}"
        raise _syntax_error(source, not_json.lineno, problem)
    try:
        return _read_yaml(text, source)
    except yaml.MarkedYAMLError as exc:
        raise _yaml_error(exc, lines, source) from None
    except yaml.reader.ReaderError as exc:
        line = text.count("\n", 0, max(0, text.find(chr(max(0, exc.character))))) + 1
        problem = f"found the control character U+{exc.character:04X}; save the file as UTF-8 text"
        raise _syntax_error(source, line, problem) from None


def bare_scalar(text: str) -> YamlNode:
    """Return the node of a text without quotes. No character of it has a meaning as syntax."""
    return YamlNode(_resolve(text), 0, text, is_bare=True)


def to_python(node: YamlNode, scalar: Callable[[YamlNode], object]) -> Any:  # noqa: ANN401 - any data
    """Convert nodes to dictionaries and lists, and each scalar with `scalar`."""
    if isinstance(node.value, dict):
        return {key: to_python(inner, scalar) for key, inner in node.value.items()}
    if isinstance(node.value, list):
        return [to_python(inner, scalar) for inner in node.value]
    return scalar(node)


def from_python(value: object, path: str = "spec") -> YamlNode:
    """Convert plain Python data to nodes with line number 0."""
    match value:
        case dict():
            inner = {str(key): from_python(item, f"{path}.{key}") for key, item in value.items()}
            return YamlNode(inner, 0)
        case list() | tuple():
            return YamlNode([from_python(item, f"{path}[{i}]") for i, item in enumerate(value)], 0)
        case float():
            text = repr(value)
            return YamlNode(Decimal(text) if _DECIMAL.fullmatch(text) else text, 0)
        case str() | int() | Decimal() | None:
            return YamlNode(value, 0)
    raise invalid(path, f"is a {type(value).__name__}, not plain data")


def _syntax_error(source: str, line: int, text: str) -> IntertieError:
    return error(Reason.INVALID_FIELD, f"{source}:{line}: {text}.", metadata={"line": str(line)})


def _read_yaml(text: str, source: str) -> list[YamlNode]:
    loader = _LOADER(text)
    try:
        return _Reader(loader.get_event, source).documents()
    finally:
        loader.dispose()


def _yaml_error(exc: yaml.MarkedYAMLError, lines: list[str], source: str) -> IntertieError:
    """Describe a syntax error by its likely cause, which is often above the parser's position."""
    marks = [mark for mark in (exc.problem_mark, exc.context_mark) if mark]
    line = min(marks[0].line + 1, len(lines)) if marks else 1
    problem = exc.problem or "invalid YAML"
    if lines[line - 1].lstrip(" ").startswith("\t"):
        return _syntax_error(source, line, "found a tab; indent with spaces")
    if re.search(r": +[*@]", lines[line - 1]):
        return _syntax_error(source, line, "a value that starts with * or @ needs quotes")
    first = min(line - 1, marks[-1].line + 1) if marks else line
    for number in range(line, max(1, first) - 1, -1):
        if hint := lookalike_hint(lines[number - 1].partition("#")[0]):
            return _syntax_error(source, number, f"{problem}{hint}")
    return _syntax_error(source, line, problem)


def _resolve(text: str) -> Scalar:
    if text in _KEYWORDS:
        return _KEYWORDS[text]
    if _INT.fullmatch(text):
        return int(text)
    if _OCTAL.fullmatch(text):
        return int(text, 8)
    return Decimal(text) if _DECIMAL.fullmatch(text) else text


class _Reader:
    """Builds nodes from parser events, enforcing the depth and size limits."""

    def __init__(self, next_event: Callable[[], Any], source: str) -> None:
        self._next_event = next_event
        self._source = source
        self._anchors: dict[str, tuple[YamlNode, int, int]] = {}
        """Each node with its number of nodes and of characters."""
        self._count = self._characters = 0

    def documents(self) -> list[YamlNode]:
        self._next_event()
        roots = []
        while not isinstance(self._next_event(), yaml.StreamEndEvent):
            roots.append(self._node(self._next_event(), 0))
            self._next_event()
        if not roots:
            raise _syntax_error(self._source, 1, "the file is empty")
        # A separator at the end of a file starts an empty document.
        return [root for root in roots if root.value is not None] or roots[:1]

    def _node(self, event: _Event, depth: int) -> YamlNode:
        assert event.start_mark is not None, "the parser marks every event"
        line = event.start_mark.line + 1
        if depth > MAX_DEPTH:
            raise _syntax_error(self._source, line, f"is nested more than {MAX_DEPTH} levels deep")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _syntax_error(self._source, line, f"undefined anchor {event.anchor!r}")
            node, count, characters = self._anchors[event.anchor]
            self._add(count, characters, line)
            return YamlNode(node.value, line, node.typed, node.is_bare)
        count, characters = self._count, self._characters
        self._add(1, 0, line)
        self._plain_tag(event, line)
        if isinstance(event, yaml.ScalarEvent):
            self._add(0, len(event.value), line)
            is_bare = event.implicit[0] and event.tag is None
            value = _resolve(event.value) if is_bare else event.value
            node = YamlNode(value, line, event.value, is_bare)
        else:
            node = YamlNode(self._collection(event, depth), line)
        if event.anchor:
            self._anchors[event.anchor] = node, self._count - count, self._characters - characters
        return node

    def _collection(
        self, start: yaml.CollectionStartEvent, depth: int
    ) -> list[YamlNode] | dict[str, YamlNode]:
        events: list[yaml.Event] = []
        is_mapping = isinstance(start, yaml.MappingStartEvent)
        items = self._dict(depth, events) if is_mapping else self._list(depth, events)
        if start.flow_style and (found := comma_error(events, is_mapping=is_mapping)):
            raise _syntax_error(self._source, *found)
        return items

    def _list(self, depth: int, events: list[yaml.Event]) -> list[YamlNode]:
        items = []
        while not isinstance(event := self._next_event(), yaml.SequenceEndEvent):
            events.append(event)
            items.append(self._node(event, depth + 1))
        return items

    def _dict(self, depth: int, events: list[yaml.Event]) -> dict[str, YamlNode]:
        items: dict[str, YamlNode] = {}
        while not isinstance(event := self._next_event(), yaml.MappingEndEvent):
            line = event.start_mark.line + 1
            if not isinstance(event, yaml.ScalarEvent):
                raise _syntax_error(self._source, line, "a key must be a string")
            if event.value in items:
                first = items[event.value].line
                raise _syntax_error(
                    self._source,
                    line,
                    f"duplicate key {event.value[:80]!r}, first set on line {first}",
                )
            self._add(0, len(event.value), line)
            value = self._next_event()
            events += (event, value)
            items[event.value] = self._node(value, depth + 1)
        return items

    def _plain_tag(self, event: _Tagged, line: int) -> None:
        allowed = _STR_TAGS if isinstance(event, yaml.ScalarEvent) else (None, "!")
        if event.tag not in allowed:
            raise _syntax_error(self._source, line, f"the tag {event.tag!r} is not allowed")

    def _add(self, count: int, characters: int, line: int) -> None:
        self._count += count
        self._characters += characters
        if self._count > MAX_NODES:
            limit = f"{MAX_NODES} values"
        elif self._characters > MAX_CHARACTERS:
            limit = f"{MAX_CHARACTERS} characters"
        else:
            return
        raise _syntax_error(self._source, line, f"has more than {limit} after expanding aliases")
