"""Validation of strings that become arguments, environment variables or file paths.

Strings must be valid Unicode without NUL bytes. Paths must be relative and normalized.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import lru_cache

MAX_PATH_BYTES = 1024
MAX_NAME_BYTES = 255

_NOTE_BYTES = 32
_MAX_CACHED_PATHS = 8
_SPECIAL_NAMES = frozenset({b"", b".", b".."})
_PLAIN_PATH = re.compile(
    r"[A-Za-z0-9_-][A-Za-z0-9_.-]{0,60}(/[A-Za-z0-9_-][A-Za-z0-9_.-]{0,60}){0,9}"
)
"""Matches most paths. A match is valid without further checks."""
_ESCAPED_BYTE = re.compile("[\U0010fe80-\U0010feff]")
"""Stands for one byte of a name that is not UTF-8 (`intertie.tree.paths`)."""


def text_error(text: str) -> str:
    """Return why a string is invalid, or "" if it is valid."""
    if "\0" in text:
        return "must not contain NUL bytes"
    if not text.isascii() and not _is_encodable(text):
        return "must be valid Unicode text (it contains an unpaired surrogate)"
    return ""


def relative_path_error(path: str) -> str:
    """Return why a relative path is invalid, or "" if it is valid."""
    if len(path) <= MAX_PATH_BYTES and _is_plain(path):
        return ""
    if not path:
        return "must not be empty"
    if len(path) > MAX_PATH_BYTES or len(path.encode(errors="replace")) > MAX_PATH_BYTES:
        return f"{path[:60]!r}... is longer than {MAX_PATH_BYTES} bytes"
    problem = text_error(path)
    if problem:
        return problem
    if path.startswith("/"):
        return f"{path[:120]!r} must be relative"
    parts = _ESCAPED_BYTE.sub("?", path).encode().split(b"/")
    if not _SPECIAL_NAMES.isdisjoint(parts):
        return f"{path[:120]!r} must not contain empty components, '.' or '..'"
    if max(map(len, parts)) > MAX_NAME_BYTES:
        return f"{path[:60]!r}... has a component longer than {MAX_NAME_BYTES} bytes"
    return ""


def abbreviated(items: Sequence[str], limit: int = 8) -> str:
    """Join the first `limit` items for a message and say how many more there are."""
    more = f" and {len(items) - limit} more" if len(items) > limit else ""
    return ", ".join(items[:limit]) + more


def with_parents(paths: Iterable[str]) -> set[str]:
    """Return the paths and all directories above them. Each directory is visited once."""
    found: set[str] = set()
    for path in paths:
        rest = path
        while rest and rest not in found:
            found.add(rest)
            rest = rest.rpartition("/")[0]
    return found


def shortened(text: str, max_bytes: int) -> str:
    """Cut a text to at most `max_bytes` of UTF-8, which include a note of how much is missing."""
    if len(text) <= max_bytes // 4:
        return text
    data = text[: max_bytes + 1].encode(errors="replace")
    if len(data) <= max_bytes:
        return text
    kept = data[: max_bytes - _NOTE_BYTES].decode(errors="ignore")
    return f"{kept} [{len(text) - len(kept)} more characters]"


def path_conflicts(
    paths: Iterable[str], directories: Collection[str] = ()
) -> Sequence[tuple[int, str]]:
    """Return the index and an error for each path that is a duplicate or is inside another path.

    Paths may be inside `directories`.
    """
    listed = tuple(paths)
    cacheable = (
        len(listed) <= _MAX_CACHED_PATHS and max(map(len, listed), default=0) <= MAX_NAME_BYTES
    )
    if cacheable and not directories:
        return _cached_conflicts(listed)
    return sorted(_find_conflicts(listed, directories))


@lru_cache(maxsize=4_096)
def _cached_conflicts(paths: tuple[str, ...]) -> Sequence[tuple[int, str]]:
    """Cached because tasks are often submitted in bulk with the same file names."""
    return tuple(sorted(_find_conflicts(paths)))


def _find_conflicts(
    paths: Sequence[str], directories: Collection[str] = ()
) -> Iterator[tuple[int, str]]:
    # In sorted order, the paths inside a directory follow it, so no parent has to be looked up.
    prefixes = [f"{path}/" for path in paths]
    above: list[str] = []
    for i in sorted(range(len(paths)), key=prefixes.__getitem__):
        prefix = prefixes[i]
        while above and not prefix.startswith(above[-1]):
            above.pop()
        if above and above[-1] == prefix:
            yield i, f"{paths[i][:120]!r} is listed twice"
            continue
        if above and above[-1] != "/" and above[-1][:-1] not in directories:
            yield i, f"{paths[i][:120]!r} is inside {above[-1][:-1][:120]!r}, which is listed too"
        above.append(prefix)


@lru_cache(maxsize=4_096)
def _is_plain(path: str) -> bool:
    """Cached because tasks are often submitted in bulk with the same file names."""
    return _PLAIN_PATH.fullmatch(path) is not None


def _is_encodable(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
