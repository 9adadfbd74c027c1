"""Read the markers with which each call, message, enum and field declares its properties.

A marker is a word such as `+roles=admin` in the comment above a definition. proto/README.md lists
them. They are not custom options, because those need an import, and users compile single files.
"""

import re
import shlex
from collections.abc import Collection, Mapping

MARKER_LINE = re.compile(r"^(?: *//)? \+\w.*\n", re.MULTILINE)
"""Matches in the text of a proto file, and in a comment as protoc reports it."""


class Markers:
    """The markers of one definition, which is called `name` in errors."""

    def __init__(self, name: str, comment: str) -> None:
        self.name = name
        words = shlex.split(" ".join(MARKER_LINE.findall(comment)))
        pairs = [word.removeprefix("+").partition("=") for word in words]
        self._values: Mapping[str, str] = {key: value for key, _, value in pairs}
        if len(self._values) < len(words):
            raise self.error("has a marker twice")

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def text(self, key: str, default: str = "") -> str:
        """Return the value of a marker."""
        return self._values.get(key, default)

    def names(self, key: str, known: Collection[str]) -> tuple[str, ...]:
        """Return the list in a marker, which may be empty. Each entry must be `known`."""
        names = tuple(filter(None, self.text(key).split(",")))
        for name in names:
            if name not in known:
                raise self.error(f"+{key} has {name}, which is not one of {', '.join(known)}")
        return names

    def one_of(self, *keys: str) -> str:
        """Return which of some markers it has. It must have exactly one."""
        found = [key for key in keys if key in self]
        if len(found) != 1:
            raise self.error(f"needs {' or '.join(f'+{key}' for key in keys)}, and only one")
        return found[0]

    def allow_only(self, keys: Collection[str]) -> None:
        """Refuse any other marker, because a misspelled one would be ignored."""
        for key in self._values.keys() - keys:
            raise self.error(f"has the unknown marker +{key}")

    def error(self, problem: str) -> ValueError:
        """Return the error for this definition."""
        return ValueError(f"{self.name} {problem}. See proto/README.md.")
