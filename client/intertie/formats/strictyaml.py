"""Parse a strict subset of YAML 1.2 into nodes with line numbers.

The subset has no tags, no duplicate keys, and limits on size and depth. `NO`, `on`,
`1:30` and dates stay strings (YAML 1.1 converts them to false, true, 90 and dates). Decimal numbers
stay exact. An alias counts toward the limit with its expanded size. The input can never construct
arbitrary objects.

The nodes are built from PyYAML's parser events, because YAML loaders enforce none of these limits
while they parse.
"""

import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import yaml

from intertie.errors import IntertieError, Reason, error, invalid

MAX_BYTES = 1 << 20
MAX_NODES = 100_000
MAX_CHARACTERS = 2 * MAX_BYTES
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
    """

    value: "Scalar | list[YamlNode] | dict[str, YamlNode]"
    line: int
    typed: str | None = None


def parse(data: bytes, source: str) -> YamlNode:
    """Parse one document. Raise INVALID_FIELD or TOO_LARGE, naming `source` and the line."""
    first, *others = parse_documents(data, source)
    if others:
        message = "found a second document; a file may contain only one"
        raise _syntax_error(source, others[0].line, message)
    return first


def parse_documents(data: bytes, source: str) -> list[YamlNode]:
    """Parse one or more documents, as `parse` does. The limits apply to all of them together."""
    if len(data) > MAX_BYTES:
        raise error(Reason.TOO_LARGE, f"{source} has {len(data)} bytes; the limit is {MAX_BYTES}.")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as exc:
        line = data.count(b"\n", 0, exc.start) + 1
        raise _syntax_error(source, line, f"byte {exc.start} is not valid UTF-8") from None
    loader = _LOADER(text)
    try:
        return _Reader(loader, source).documents()
    except yaml.MarkedYAMLError as exc:
        mark = exc.problem_mark or exc.context_mark
        last = text.count("\n") + 1
        line = min(mark.line + 1, last) if mark else 1
        problem = exc.problem or "invalid YAML"
        if text.split("\n")[line - 1].lstrip(" ").startswith("\t"):
            problem = "found a tab; indent with spaces"
        raise _syntax_error(source, line, problem) from None
    except yaml.YAMLError as exc:
        raise _syntax_error(source, 1, str(exc).replace("\n", " ")) from None
    finally:
        loader.dispose()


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


class _Reader:
    """Builds nodes from parser events, enforcing the depth and size limits."""

    def __init__(self, loader: Any, source: str) -> None:  # noqa: ANN401 - PyYAML's C or Python loader
        self._loader = loader
        self._source = source
        self._anchors: dict[str, tuple[YamlNode, int, int]] = {}
        """Each node with its number of nodes and of characters."""
        self._count = self._characters = 0

    def documents(self) -> list[YamlNode]:
        self._loader.get_event()
        roots = []
        while not isinstance(self._loader.get_event(), yaml.StreamEndEvent):
            roots.append(self._node(self._loader.get_event(), 0))
            self._loader.get_event()
        if not roots:
            raise _syntax_error(self._source, 1, "the file is empty")
        # A separator at the end of a file starts an empty document.
        return [root for root in roots if root.value is not None] or roots[:1]

    def _node(self, event: _Event, depth: int) -> YamlNode:
        line = event.start_mark.line + 1
        if depth > MAX_DEPTH:
            raise _syntax_error(self._source, line, f"is nested more than {MAX_DEPTH} levels deep")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _syntax_error(self._source, line, f"undefined anchor {event.anchor!r}")
            node, count, characters = self._anchors[event.anchor]
            self._add(count, characters, line)
            return YamlNode(node.value, line, node.typed)
        count, characters = self._count, self._characters
        self._add(1, 0, line)
        if isinstance(event, yaml.ScalarEvent):
            self._add(0, len(event.value), line)
            value: Scalar | list[YamlNode] | dict[str, YamlNode] = self._scalar(event, line)
        elif isinstance(event, yaml.SequenceStartEvent):
            self._plain_tag(event, line)
            value = self._list(depth)
        else:
            self._plain_tag(event, line)
            value = self._dict(depth)
        node = YamlNode(value, line, event.value if isinstance(event, yaml.ScalarEvent) else None)
        if event.anchor:
            self._anchors[event.anchor] = node, self._count - count, self._characters - characters
        return node

    def _list(self, depth: int) -> list[YamlNode]:
        items = []
        while not isinstance(event := self._loader.get_event(), yaml.SequenceEndEvent):
            items.append(self._node(event, depth + 1))
        return items

    def _dict(self, depth: int) -> dict[str, YamlNode]:
        items: dict[str, YamlNode] = {}
        while not isinstance(event := self._loader.get_event(), yaml.MappingEndEvent):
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
            items[event.value] = self._node(self._loader.get_event(), depth + 1)
        return items

    def _scalar(self, event: yaml.ScalarEvent, line: int) -> Scalar:
        text: str = event.value
        if not event.implicit[0] or event.tag is not None:
            self._plain_tag(event, line)
            return text
        if text in _KEYWORDS:
            return _KEYWORDS[text]
        if _INT.fullmatch(text):
            return int(text)
        if _OCTAL.fullmatch(text):
            return int(text, 8)
        return Decimal(text) if _DECIMAL.fullmatch(text) else text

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
