"""Text that becomes an argument, a variable or a file name, and paths below a directory of a task.

No NUL bytes, valid Unicode; paths are relative, plain, and the same on every machine.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

MAX_PATH_BYTES = 1024
MAX_NAME_BYTES = 255

_FEW = 8
_PLAIN_PATH = re.compile(
    r"[A-Za-z0-9_-][A-Za-z0-9_.-]{0,60}(/[A-Za-z0-9_-][A-Za-z0-9_.-]{0,60}){0,9}"
)
"""Nearly all paths: safe without a closer look."""


def text_error(text: str) -> str:
    """What is wrong with a text; empty if nothing is."""
    if "\0" in text:
        return "must not have NUL bytes"
    if not text.isascii() and not _encodes(text):
        return "must be valid Unicode text (it has half of a surrogate pair)"
    return ""


def relative_path_error(path: str) -> str:
    """What is wrong with a relative path; empty if nothing is."""
    if len(path) <= MAX_PATH_BYTES and _is_plain(path):
        return ""
    if not path:
        return "must not be empty"
    unreadable = text_error(path)
    if unreadable:
        return unreadable
    if path.startswith("/"):
        return f"{path[:120]!r} must be relative"
    if len(path.encode()) > MAX_PATH_BYTES:
        return f"{path[:60]!r}... is over {MAX_PATH_BYTES} bytes"
    parts = path.split("/")
    if any(part in ("", ".", "..") for part in parts):
        return f"{path[:120]!r} must not have empty parts, '.' or '..'"
    if any(len(part.encode()) > MAX_NAME_BYTES for part in parts):
        return f"{path[:60]!r}... has a part of over {MAX_NAME_BYTES} bytes"
    return ""


def abbreviated(items: Sequence[str], limit: int = 8) -> str:
    """Join the first `limit` items for a message and say how many more there are."""
    more = f" and {len(items) - limit} more" if len(items) > limit else ""
    return ", ".join(items[:limit]) + more


def path_conflicts(paths: Iterable[str]) -> Sequence[tuple[int, str]]:
    """The index of each path that is given before, or lies below one that is given, and why."""
    listed = tuple(paths)
    is_usual = len(listed) <= _FEW and max(map(len, listed), default=0) <= MAX_NAME_BYTES
    return _clashes(listed) if is_usual else tuple(_found(listed))


@lru_cache(maxsize=4_096)
def _clashes(paths: tuple[str, ...]) -> Sequence[tuple[int, str]]:
    """The same for few paths; tasks come by the hundred with the same names of files."""
    return tuple(_found(paths))


def _found(paths: Sequence[str]) -> Iterator[tuple[int, str]]:
    every, seen = set(paths), set[str]()
    for i, path in enumerate(paths):
        if path in seen:
            yield i, f"{path[:120]!r} is given twice"
        seen.add(path)
        for directory in _above(path):
            if directory in every:
                yield i, f"{path[:120]!r} lies below {directory[:120]!r}, which is a file"
                break


def _above(path: str) -> Iterator[str]:
    """The directories that a path lies in, the nearest first."""
    cut = path.rfind("/")
    while cut > 0:
        yield path[:cut]
        cut = path.rfind("/", 0, cut)


@lru_cache(maxsize=4_096)
def _is_plain(path: str) -> bool:
    """Whether it is like nearly all; tasks come by the hundred with the same names of files."""
    return _PLAIN_PATH.fullmatch(path) is not None


def _encodes(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
