"""Combine the per-rank file lists of a snapshot into one directory tree."""

from collections.abc import Iterable, Sequence
from itertools import accumulate

from intertie.model.spec import FileRef


def merge_trees(trees: Iterable[Sequence[FileRef]]) -> list[FileRef]:
    """Return the union of trees, sorted by path. Where paths conflict, the earlier tree wins."""
    merged: dict[str, FileRef] = {}
    directories: set[str] = set()
    for entry in sorted((e for tree in trees for e in tree), key=lambda e: e.directory):
        parents = set(accumulate(entry.path.split("/")[:-1], "{}/{}".format))
        below_a_file = any(p in merged and not merged[p].directory for p in parents)
        if entry.path not in merged and entry.path not in directories and not below_a_file:
            merged[entry.path] = entry
            directories |= parents
    return [merged[path] for path in sorted(merged.keys() - directories)]
