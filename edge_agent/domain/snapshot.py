"""Decide whether a checkpoint directory is safe to snapshot (docs/tasks/checkpoints.md).

Frameworks do not announce that a checkpoint is complete, so this is a heuristic over what the agent
observes. All instants are UTC milliseconds, like the timestamps of files.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Container, Sequence
from functools import reduce
from operator import and_

from edge_agent.domain.frameworks import unfinished_saves
from intertie.base.values import Value
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated, with_parents

_LOG = re.compile(r"tfevents|\.(log|lock)$|(^|[/_])(logs?|metrics)\.(txt|csv|jsonl)$|(^|/)wandb/")
_STEP = re.compile(r"(?:checkpoint|ckpt|step|epoch|iter)[-_=]?(\d+)|^(\d+)(?:\.tmp)?/")
_LAST_CKPT = re.compile(r"(^|/)last(-v\d+)?\.ckpt$")
_TEMPORARY = (".tmp", ".part", ".partial")
_SIGTERM, _EXIT_SIGNALLED = 15, 128
_SIGNAL_DELAY_MS = 50
"""A process that SIGTERM kills may still write for this long after the stop notice."""


class ObservedFile(Value, frozen=True, kw_only=True):
    """An entry of the directory.

    `changed_ms` is its last change, 0 if unchanged since the restore. It was last seen open for
    writing from `opened_ms` until `closed_ms` (infinite while it is open). `intact` is whether it
    has the length that its format requires, None for an unknown format.
    """

    entry: FileRef
    changed_ms: float
    opened_ms: float = 0
    closed_ms: float = 0
    intact: bool | None = None

    def open_at(self, at_ms: float) -> bool:
        """Whether it may have been open for writing at that instant."""
        return self.opened_ms <= at_ms <= self.closed_ms


class RunEnding(Value, frozen=True, kw_only=True):
    """How the run ended. `stopped_ms` is when it got SIGTERM, if it did.

    `forced` is true if a process was killed for its memory use, or at the end of the grace period.
    """

    at_ms: float
    code: int | None
    signal: int = 0
    stopped_ms: float | None = None
    forced: bool = False


class FileSelection(Value, frozen=True, kw_only=True):
    """The files to save, or None if nothing may be saved. `warning` is shown to the user.

    A snapshot is `provisional` if the task may still have been writing to the directory. It is kept
    only because there is no better one.
    """

    files: tuple[ObservedFile, ...] | None
    warning: str = ""
    provisional: bool = False


def is_log(path: str) -> bool:
    """Return whether a file looks like a log. Logs change constantly and do not delay snapshots."""
    return _LOG.search(path) is not None


class SnapshotPolicy(Value, frozen=True, kw_only=True):
    """The rules for one run.

    Attributes:
        settle_ms: How long files must be unchanged before they are saved.
        has_good: Whether a snapshot exists that is not provisional.
        in_gang: Whether the run has other ranks. An unfinished step then cannot be omitted,
            because the other ranks would keep their part of it.
        rank: The rank of this node. Only rank 0 writes the file that ends a save.
    """

    settle_ms: int
    has_good: bool
    in_gang: bool = False
    rank: int = 0

    def while_running(
        self, files: Sequence[ObservedFile], now_ms: float, removed_ms: float
    ) -> FileSelection:
        """Select from a live directory, from which something was last removed at `removed_ms`."""
        return self._select(files, now_ms, removed_ms, killed=False)

    def after_exit(
        self, files: Sequence[ObservedFile], end: RunEnding, removed_ms: float
    ) -> FileSelection:
        """Select from the directory of a run whose processes are all dead."""
        if end.code == 0 and end.stopped_ms is None and not end.forced:
            return FileSelection(files=tuple(files))
        state = [file for file in files if not is_log(file.entry.path)]
        if _finished_saving(state, end) and not any(f.intact is False for f in state):
            return self._select(files, float("inf"), removed_ms, killed=False)
        # A program that went on writing after SIGTERM was killed only at the end.
        killed_ms = end.at_ms
        if end.stopped_ms is not None and not _wrote_after(state, end.stopped_ms):
            killed_ms = end.stopped_ms
        return self._select(files, killed_ms, removed_ms, killed=True)

    def _select(
        self, files: Sequence[ObservedFile], at_ms: float, removed_ms: float, *, killed: bool
    ) -> FileSelection:
        since_ms = at_ms - self.settle_ms
        state = [file for file in files if not is_log(file.entry.path)]
        written = [file for file in state if file.changed_ms]
        torn = {
            file
            for file in written
            if file.intact is False or (file.closed_ms >= at_ms and not (killed and file.intact))
        }
        unfinished, lacks = self._unfinished(state, torn)
        torn |= unfinished
        recent = {file for file in written if max(file.changed_ms, file.closed_ms) > since_ms}
        is_deleting = removed_ms > since_ms and not recent
        steps = _steps(state)
        omitted = set[ObservedFile]()
        warning = ""
        if len(steps) > 1:
            newest = steps[-1]
            is_recent = bool(newest & recent)
            unproven = killed and is_recent and self.has_good and not any(f.intact for f in newest)
            if newest & torn or unproven or _is_partial(newest, steps[:-1], is_recent):
                omitted, warning = newest, f"left out the incomplete {_paths(newest)}"
            # Earlier steps show what a complete one looks like, so none has to settle.
            recent = recent.difference(*steps)
        if self.in_gang and (omitted or torn):
            warning = f"{_paths(omitted | torn)} was incomplete{lacks}"
            return FileSelection(files=None, warning=warning)
        if torn := torn - omitted:
            temporary = {file for file in torn if file.entry.path.endswith(_TEMPORARY)}
            if torn != temporary and (self.has_good or not killed):
                return FileSelection(files=None, warning=f"{_paths(torn)} was incomplete{lacks}")
            omitted, recent = omitted | torn, (recent | torn) - temporary
            warning = f"left out the incomplete {_paths(omitted)}"
        selected = tuple(file for file in files if file not in omitted)
        # Lightning keeps the whole state in each .ckpt file. It writes `last.ckpt` second, though,
        # and a restore has to add that file if the snapshot lacks it.
        is_first_save = len(steps) == 1 and not removed_ms and not killed
        if not is_first_save or any(_LAST_CKPT.search(f.entry.path) for f in selected):
            recent = {f for f in recent if not (f.intact and f.entry.path.endswith(".ckpt"))}
        # A link such as `last.ckpt` appears atomically, so only its target has to settle.
        if any(f.entry.symlink for f in recent):
            present = with_parents(f.entry.path for f in selected)
            recent = {f for f in recent if not _links_into(f.entry, present)}
        others = {f for f in state if f.intact or (f.entry.is_file and not killed)}
        others = others.difference(omitted, *steps)
        is_single_file = recent == others and len(recent) == 1 and all(f.intact for f in recent)
        if not is_deleting and (not recent or is_single_file):
            return FileSelection(files=selected, warning=warning)
        if not killed:
            return FileSelection(files=None, warning="files keep changing within checkpoint.settle")
        unsettled = "the task was killed less than checkpoint.settle after the last change"
        if not self.has_good:
            warning = "; ".join(filter(None, (warning, f"it may be incomplete: {unsettled}")))
            return FileSelection(files=selected, warning=warning, provisional=True)
        return FileSelection(files=None, warning=unsettled)

    def _unfinished(
        self, state: Sequence[ObservedFile], torn: Container[ObservedFile]
    ) -> tuple[set[ObservedFile], str]:
        """Return the files of saves that have not ended, and a remark on what they lack."""
        if self.rank:
            return set(), ""
        saves = unfinished_saves({f.entry: f.changed_ms for f in state if f not in torn})
        if not saves:
            return set(), ""
        prefixes = tuple(posixpath.join(directory, "") for directory in saves)
        files = {file for file in state if f"{file.entry.path}/".startswith(prefixes)}
        return files, f" (no new {' or '.join(saves.values())})"


def _links_into(entry: FileRef, paths: Container[str]) -> bool:
    """Whether the entry is a symbolic link to one of the paths."""
    if not entry.symlink:
        return False
    target = posixpath.normpath(posixpath.join(posixpath.dirname(entry.path), entry.symlink))
    return target in paths


def _finished_saving(state: Sequence[ObservedFile], end: RunEnding) -> bool:
    """Whether the program, rather than a signal, chose when to stop writing."""
    signal = end.signal or max(0, (end.code or 0) - _EXIT_SIGNALLED)  # as a shell reports it
    if end.forced or (0 < signal < 32 and signal != _SIGTERM):
        return False
    if end.stopped_ms is None:
        return signal != _SIGTERM and not any(f.open_at(end.at_ms) and not f.intact for f in state)
    interrupted = any(f.open_at(end.stopped_ms) and not f.intact for f in state)
    handled = end.code in (0, _EXIT_SIGNALLED + _SIGTERM) and not interrupted
    return handled or _wrote_after(state, end.stopped_ms)


def _wrote_after(state: Sequence[ObservedFile], stopped_ms: float) -> bool:
    """Whether a writer survived SIGTERM. The exit status may be that of a shell or launcher."""
    return any(
        f.changed_ms > stopped_ms + (_SIGNAL_DELAY_MS if f.open_at(stopped_ms) else 0)
        for f in state
    )


def _steps(state: Sequence[ObservedFile]) -> list[set[ObservedFile]]:
    """Group entries such as `checkpoint-500/*` by step number, in the order they were written."""
    steps: dict[int, set[ObservedFile]] = {}
    for file in state:
        if numbers := _STEP.findall(file.entry.path + "/" * file.entry.directory):
            steps.setdefault(int("".join(numbers[-1])), set()).add(file)
    order = sorted(steps, key=lambda n: (max(f.changed_ms for f in steps[n]), n))
    return [steps[n] for n in order]


def _is_partial(
    step: set[ObservedFile], earlier: Sequence[set[ObservedFile]], is_recent: bool
) -> bool:
    """Return whether a step lacks files or bytes that all earlier steps have."""

    def names(files: set[ObservedFile]) -> Counter[str]:
        return Counter(re.sub(r"\d+", "", f.entry.path) for f in files if f.entry.is_file)

    def size(files: set[ObservedFile]) -> int:
        return sum(file.entry.size for file in files)

    missing = reduce(and_, map(names, earlier)) - names(step)
    if is_recent:
        return bool(missing) or size(step) < 0.9 * min(map(size, earlier))
    # After a long pause, a step is partial only if it is a directory with a strict subset of the
    # usual files.
    is_subset = bool(missing) and names(step) < names(earlier[-1])
    return is_subset and all(
        f.changed_ms and (f.entry.directory or _STEP.search(f.entry.path.rpartition("/")[0] + "/"))
        for f in step
    )


def _paths(files: set[ObservedFile]) -> str:
    return abbreviated(sorted(repr(file.entry.path) for file in files))
