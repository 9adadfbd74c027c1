"""Which paths the `outputs` of a task select, and how those of its ranks combine."""

import math
import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import accumulate
from typing import NamedTuple

from intertie.errors import Reason, error
from intertie.model.chunks import Extent
from intertie.model.spec import FileRef
from intertie.model.task import OutputTree, StoredFile
from intertie.model.texts import abbreviated

MAX_MATCH_STEPS = 10_000_000
"""The work that a node spends on matching a tree: 100 globs for each of 100,000 files."""
_CHARACTER_PAIRS_PER_STEP = 256
_SIDE_DIRECTORY = re.compile(r"_+(work|checkpoint|home)/")


class TaskOutput(FileRef, frozen=True, kw_only=True):
    """An entry of a task's outputs, and the run and rank that wrote it.

    `sha256` is that of the content, at any size. `extents` locate the content in the region.
    """

    run: int
    rank: int = 0
    is_continued: bool = False
    is_undeclared: bool = False
    extents: tuple[Extent, ...] = ()


def is_side_file(entry: FileRef) -> bool:
    """Return whether an output is in `_work/`, `_checkpoint/` or `_home/`, which the node adds."""
    is_undeclared = isinstance(entry, TaskOutput) and entry.is_undeclared
    return is_undeclared and _SIDE_DIRECTORY.match(entry.path) is not None


class _TrieNode:
    """A node of a trie of patterns. It stands for one name of each pattern that leads to it."""

    __slots__ = ("children", "ends", "globs", "repeats")

    def __init__(self, *, repeats: bool = False) -> None:
        self.repeats = repeats
        """Whether this is `**`."""
        self.children: dict[str, _TrieNode] = {}
        self.globs: list[str] = []
        """The keys of `children` that have wildcards, except `**`."""
        self.ends: list[int] = []
        """The indexes of the patterns that end here."""


class _Match(NamedTuple):
    """The state after a name: where the next one can continue, and which patterns have matched."""

    name: str
    parts: tuple[_TrieNode, ...]
    matched: frozenset[int]


class OutputPatterns:
    """Matches paths against all patterns in one pass, without backtracking.

    A pattern selects a path if it matches the path or a directory above it. Consecutive paths share
    the work for their common directories. Only nodes and clients use this class; no core does.

    Args:
        patterns: Paths or globs. `*`, `?` and `[...]` match within a name, and `**` matches any
            number of directories. No patterns select everything.
        max_steps: The work after which all methods raise TOO_LARGE. A step is about one comparison
            of a name with a glob.
    """

    def __init__(self, patterns: Sequence[str], max_steps: float = math.inf) -> None:
        self._selects_all = not patterns
        self._steps_left = max_steps
        root = _TrieNode()
        for index, pattern in enumerate(patterns):
            part = root
            for name in pattern.split("/"):
                if name not in part.children:
                    part.children[name] = _TrieNode(repeats=name == "**")
                    if name != "**" and any(wildcard in name for wildcard in "*?["):
                        part.globs.append(name)
                part = part.children[name]
            part.ends.append(index)
        self._stack = [self._reach("", [root], frozenset())]

    def matching(self, path: str) -> frozenset[int]:
        """Return the indexes of the patterns that select a path in the output directory."""
        return self._follow(path).matched

    def selects(self, path: str, *, or_parent: bool = False) -> bool:
        """Return whether a path is selected, or with `or_parent`, whether one below it could be."""
        if self._selects_all:
            return True
        match = self._follow(path)
        return bool(match.matched or (or_parent and match.parts))

    def _follow(self, path: str) -> _Match:
        stack = self._stack
        for depth, name in enumerate(path.split("/"), 1):
            if depth == len(stack) or stack[depth].name != name:
                stack[depth:] = [self._advance(stack[depth - 1], name)]
        return stack[depth]

    def _advance(self, before: _Match, name: str) -> _Match:
        reached = []
        for part in before.parts:
            if part.repeats:
                reached.append(part)
            if name in part.children:
                reached.append(part.children[name])
            for glob in part.globs:
                # Compiling a glob is quadratic at worst, and so is matching it.
                self._spend(1 + len(glob) * max(len(glob), len(name)) // _CHARACTER_PAIRS_PER_STEP)
                if fnmatchcase(name, glob):
                    reached.append(part.children[glob])
        self._spend(len(before.parts))
        return self._reach(name, reached, before.matched)

    def _reach(self, name: str, reached: list[_TrieNode], matched: frozenset[int]) -> _Match:
        """Add the `**` that follow the reached parts, because they also match no name."""
        parts: dict[_TrieNode, None] = {}
        while reached:
            if (part := reached.pop()) not in parts:
                parts[part] = None
                if "**" in part.children:
                    reached.append(part.children["**"])
        self._spend(len(parts))
        if ended := [index for part in parts for index in part.ends]:
            matched = matched.union(ended)
        return _Match(name, tuple(parts), matched)

    def _spend(self, steps: int) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise error(
                Reason.TOO_LARGE,
                "outputs: matching the patterns against the files takes too long.",
                remedy="Name directories, or use fewer globs.",
            )


def normalized_pattern(pattern: str) -> str:
    """Return `out` for `./out` or `out/`, and `.` for `./`. An invalid path stays invalid."""
    return (pattern.rstrip("/") or pattern).removeprefix("./")


def ignore_pattern(pattern: str) -> str:
    """Normalize an entry of `checkpoint.ignore`. As in git, a lone name matches at any depth."""
    is_anchored = "/" in pattern.rstrip("/")
    return ("" if is_anchored else "**/") + normalized_pattern(pattern)


def unmatched_patterns(patterns: Sequence[str], paths: Iterable[str]) -> tuple[int, ...]:
    """Return the indexes of the patterns that select no path. Raises TOO_LARGE after much work."""
    matcher, unmatched = OutputPatterns(patterns, MAX_MATCH_STEPS), set(range(len(patterns)))
    for path in paths:
        unmatched -= matcher.matching(path)
        if not unmatched:
            break
    return tuple(sorted(unmatched))


def missing_outputs(patterns: Sequence[str]) -> str:
    """Return the error message for patterns that select no path."""
    places = "$INTERTIE_OUTPUT_DIR or the work directory"
    remedy = "`intertie task checkpoint` lists and downloads the files that it left"
    return f"the output {abbreviated(patterns)} was not written to {places} ({remedy})"


def merge_cost(path: str) -> int:
    """Return the bytes that `merge_outputs` may build for an entry: the path of each parent."""
    return len(path) * (1 + path.count("/"))


def merge_outputs(outputs: Sequence[TaskOutput]) -> dict[str, TaskOutput]:
    """Combine the ranks of a run into one tree, and return its entries by their new paths.

    The lowest rank keeps a path, and a different file of rank N moves to `rank-N/`.

    A stored result can also combine runs (`intertie.model.result_runs`). A newer run then replaces
    what an older one left at a path, and its output directory replaces older work directories.
    """
    last_declared = max((output.run for output in outputs if not output.is_undeclared), default=0)
    outputs = [each for each in outputs if not each.is_undeclared or each.run >= last_declared]
    tree: dict[str, TaskOutput] = {}
    directories: dict[str, TaskOutput] = {}

    def parents(path: str) -> list[str]:
        return list(accumulate(path.split("/")[:-1], "{}/{}".format))

    def obstacle(path: str) -> TaskOutput | None:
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


def stored_roots(
    files: Sequence[StoredFile | OutputTree],
) -> tuple[tuple[str, ...], dict[str, int]]:
    """Return the manifests of some outputs, and the sizes of the blobs of some logs."""
    trees = {each.sha256 for each in files if isinstance(each, OutputTree)}
    sizes = {each.sha256: each.size for each in files if isinstance(each, StoredFile)}
    return tuple(sorted(trees)), sizes
