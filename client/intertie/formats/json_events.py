"""Give a JSON document to the reader of `strictyaml`, which adds limits and line numbers.

A YAML parser cannot do this, because it reads some JSON wrongly or not at all: the escapes that
`json.dump` writes for an emoji, some control characters, and long keys.
"""

import json
import re
from collections.abc import Iterator

import yaml

_PART = re.compile(r'"(?:[^"\\]++|\\.)*+"|[\[\]{}\n]|[^\s,:\[\]{}]+')


def json_syntax_error(text: str) -> json.JSONDecodeError | None:
    """Return why a text is not JSON, or None if it is."""
    try:
        json.loads(text, parse_int=str, parse_float=str)
    except json.JSONDecodeError as exc:
        return exc
    except RecursionError:
        return json.JSONDecodeError("it is nested too deeply", text, 0)
    return None


def json_events(text: str) -> Iterator[yaml.Event]:
    """Yield the events that a YAML parser would yield for this valid JSON, without columns."""
    yield yaml.StreamStartEvent()
    yield yaml.DocumentStartEvent()
    mark = yaml.Mark("", 0, 0, 0, None, 0)
    for match in _PART.finditer(text):
        part = match[0]
        if part == "\n":
            mark = yaml.Mark("", 0, mark.line + 1, 0, None, 0)
        elif part == "{":
            yield yaml.MappingStartEvent(None, None, implicit=True, start_mark=mark)
        elif part == "}":
            yield yaml.MappingEndEvent()
        elif part == "[":
            yield yaml.SequenceStartEvent(None, None, implicit=True, start_mark=mark)
        elif part == "]":
            yield yaml.SequenceEndEvent()
        elif part.startswith('"'):
            yield yaml.ScalarEvent(None, None, (False, True), json.loads(part), mark, mark)
        else:
            yield yaml.ScalarEvent(None, None, (True, False), part, mark, mark)
    yield yaml.DocumentEndEvent()
    yield yaml.StreamEndEvent()
