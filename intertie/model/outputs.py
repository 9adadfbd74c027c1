"""Which paths the `outputs` of a task select, and how a large output tree is stored.

The end of a run lists its outputs in one message. A tree with a larger listing is stored as a
single output, a bundle (`intertie.tree.bundle`). Clients expand it.
"""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import accumulate
from typing import Protocol, TypeVar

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


class _RunOutput(Protocol):
    """An entry of the outputs of one run and rank."""

    @property
    def path(self) -> str: ...
    @property
    def sha256(self) -> str: ...
    @property
    def symlink(self) -> str: ...
    @property
    def directory(self) -> bool: ...
    @property
    def run(self) -> int: ...
    @property
    def rank(self) -> int: ...


E = TypeVar("E", bound=_RunOutput)


def merge_outputs(outputs: Sequence[E]) -> dict[str, E]:
    """Combine runs and ranks into one tree, and return its entries by their new paths.

    A newer run replaces what an older one left at a path. Within a run the lowest rank keeps the
    path, and a different file of rank N moves to `rank-N/`.
    """
    tree: dict[str, E] = {}
    directories: dict[str, E] = {}

    def parents(path: str) -> list[str]:
        return list(accumulate(path.split("/")[:-1], "{}/{}".format))

    def obstacle(path: str) -> E | None:
        above = (tree[parent] for parent in parents(path) if parent in tree)
        file_above = next((entry for entry in above if not entry.directory), None)
        return tree.get(path) or directories.get(path) or file_above

    for output in sorted(outputs, key=lambda output: (-output.run, output.rank)):
        path = output.path
        if other := obstacle(path):
            is_same = other is tree.get(path) and (other.sha256, other.symlink) == (
                output.sha256,
                output.symlink,
            )
            if is_same or other.run > output.run or (output.directory and path in directories):
                continue
            path = f"rank-{output.rank}/{path}"
            while obstacle(path):
                path = f"_{path}"
        tree[path] = output
        for parent in parents(path):
            directories.setdefault(parent, output)
            tree.pop(parent, None)  # it is no longer an empty directory
    return tree
