"""Which paths the `outputs` of a task select, and how a large output tree is stored.

The end of a run lists its outputs in one message. A tree with a larger listing is stored as a
single output, a bundle (`intertie.tree.bundle`). Readers expand it.
"""

import math
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import accumulate
from typing import NamedTuple, Protocol, TypeVar

from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.spec import FileRef
from intertie.model.states import Outcome
from intertie.model.task import Run, StoredFile
from intertie.model.texts import abbreviated

BUNDLE_PREFIX = ".intertie-bundle-"
"""The path of a bundle starts with this prefix and its digest."""
MAX_LISTING_BYTES = 64 << 10
"""Largest manifest that is not bundled, shared by the ranks of a gang: about 400 files."""
MAX_MATCH_STEPS = 10_000_000
"""The work that a node spends on matching a tree: 100 globs for each of 100,000 files."""
_CHARACTER_PAIRS_PER_STEP = 256


class TaskOutput(Value, frozen=True, kw_only=True):
    """An entry of a task's output tree (see `FileRef`), and the run and rank that wrote it.

    `stored_path` and `stored_offset` locate its bytes in the region.
    """

    path: str
    sha256: str
    size: int
    run: int
    mode: int = 0o644
    mtime_ns: int = 0
    directory: bool = False
    symlink: str = ""
    hardlink: str = ""
    rank: int = 0
    stored_path: str = ""
    stored_offset: int = 0
    is_continued: bool = False
    is_undeclared: bool = False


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
    return f"the output {abbreviated(patterns)} was not written to {places}"


def output_names(files: Iterable[StoredFile]) -> str:
    """Name some stored outputs in a message, or return "" if there are none."""
    names = [
        "a tree of many files" if file.path.startswith(BUNDLE_PREFIX) else repr(file.path)
        for file in files
    ]
    return abbreviated(names)


def merge_cost(path: str) -> int:
    """Return the bytes that `merge_outputs` may build for an entry: the path of each parent."""
    return len(path) * (1 + path.count("/"))


def bundle_layout(entries: Iterable[FileRef], start: int) -> list[tuple[int, FileRef]]:
    """Return each distinct content of a bundle with its byte offset; the first is at `start`."""
    layout = []
    for entry in {entry.sha256: entry for entry in entries if entry.size}.values():
        layout.append((start, entry))
        start += entry.size
    return layout


def continued_runs(runs: Sequence[Run]) -> set[int]:
    """Return the numbers of the runs whose saved outputs a later run restored, and then reported.

    That run's tree replaces them as a whole, so a file that it has deleted does not come back.
    """
    continued = set()
    is_restored = False
    for run in reversed(runs):
        is_restored = is_restored and (run.checkpoint is not None or not run.outputs)
        if is_restored:
            continued.add(run.n)
        if run.outputs or run.outcome is Outcome.SUCCEEDED:
            is_restored = run.resumed_step > 0
    return continued


def runs_with_outputs(runs: Sequence[Run]) -> list[Run]:
    """Return the runs that a reader of a task's outputs needs. The others' regions may be lost."""
    continued = continued_runs(runs)
    return [
        run for run in runs if any(not f.is_saved or run.n not in continued for f in run.outputs)
    ]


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
    @property
    def is_undeclared(self) -> bool: ...


E = TypeVar("E", bound=_RunOutput)


def merge_outputs(outputs: Sequence[E]) -> dict[str, E]:
    """Combine runs and ranks into one tree, and return its entries by their new paths.

    A newer run replaces what an older one left at a path. Within a run the lowest rank keeps the
    path, and a different file of rank N moves to `rank-N/`. Files of the work directory only stand
    in for an empty output directory, so they are left out if a later run has used that.
    """
    last_declared = max((output.run for output in outputs if not output.is_undeclared), default=0)
    outputs = [each for each in outputs if not each.is_undeclared or each.run >= last_declared]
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


def stored_roots(files: Iterable[StoredFile]) -> tuple[tuple[str, ...], dict[str, int]]:
    """Return the manifests of some logs and outputs, and the sizes of their single blobs."""
    trees, sizes = set(), {}
    for file in files:
        if file.chunk_list:
            trees.add(file.chunk_list)
        elif file.sha256:
            sizes[file.sha256] = file.size
    return tuple(sorted(trees)), sizes
