"""Which paths the `outputs` of a task select, and how a large output tree is stored.

The end of a run lists its outputs in one message. A tree with a larger listing is stored as a
single output, a bundle (`intertie.tree.bundle`). Clients expand it.
"""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated

BUNDLE_PREFIX = ".intertie-bundle-"
"""The path of a bundle is this prefix and its digest."""
MAX_LISTING_BYTES = 64 << 10
"""Largest manifest that is not bundled, shared by the ranks of a gang: about 400 files."""


def is_declared(patterns: Sequence[str], path: str, *, or_parent: bool = False) -> bool:
    """Return whether a path, or a directory above it, matches one of the patterns.

    Args:
        patterns: paths or globs; `*`, `?` and `[...]` match within a name, `**` matches any number
            of directories. No patterns select everything.
        path: relative to the output directory.
        or_parent: also accept a directory below which something could match.
    """
    names = path.split("/")
    return not patterns or any(_matches(p.split("/"), names, or_parent) for p in patterns)


def _matches(parts: Sequence[str], names: Sequence[str], or_parent: bool) -> bool:
    matched = {0}  # the numbers of names that the parts so far can consume
    for part in parts:
        if not matched or (or_parent and len(names) in matched):
            break
        if part == "**":
            matched = set(range(min(matched), len(names) + 1))
        else:
            left = matched - {len(names)}
            matched = {i + 1 for i in left if names[i] == part or fnmatchcase(names[i], part)}
    return bool(matched)


def missing_outputs(patterns: Sequence[str], paths: Sequence[str]) -> str:
    """Return an error message naming the patterns that match no path; empty if all match."""
    missing = [p for p in patterns if not any(is_declared([p], path) for path in paths)]
    if not missing:
        return ""
    return f"the output {abbreviated(missing)} was not written to $INTERTIE_OUTPUT_DIR"


def bundle_layout(entries: Iterable[FileRef], start: int) -> list[tuple[int, FileRef]]:
    """Return each distinct content of a bundle with its byte offset; the first is at `start`."""
    layout = []
    for entry in {entry.sha256: entry for entry in entries if entry.size}.values():
        layout.append((start, entry))
        start += entry.size
    return layout
