"""Decide which files of a snapshot form a complete save (docs/reference/checkpoints.md).

Programs do not announce that a save is complete, so this is a heuristic over what the agent
observes. It only marks a snapshot; the region chooses which one is restored. It has three steps:

1. Logs and databases are *live*. They are copied as they are, and cause no doubt.
2. Among the other files, find those of an unfinished save.
3. Leave these out. If the save before them is then gone, an earlier snapshot is better.

All instants are UTC milliseconds, like the timestamps of files.
"""

import heapq
import math
import posixpath
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property

from edge_agent.domain.file_history import Content, ObservedFile
from edge_agent.domain.frameworks import committed_path, is_uncommitted, unfinished_saves
from edge_agent.domain.saves import (
    NumberedSave,
    half_overwritten,
    is_next_part,
    latest_writes,
    name_pattern,
    numbered_saves,
)
from intertie.base.values import Value, changed
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX
from intertie.model.task import SaveState
from intertie.model.texts import abbreviated

MAX_PAUSE_MS = 120_000
"""After this time, a save that only seems unfinished is used, and marked as doubtful."""
_SIGTERM, _EXIT_SIGNALLED = 15, 128
_SIGNAL_DELAY_MS = 50
"""A process that SIGTERM kills may still write for this long after the stop notice."""
_BLOCK_BYTES = 4096
"""Buffered output reaches a file in multiples of this size."""
_SHORT = 0.9
_MAX_FOLLOWERS = 16
"""Keeps the work linear in the number of files."""
_MAX_FIRST_FILES = 16
"""More new files in a row are taken for separate results."""


class RunEnding(Value, frozen=True, kw_only=True):
    """How the run ended. `stopped_ms` is when it got SIGTERM, if it did.

    `forced` is true if a process was killed for its memory use, or at the end of the grace period.
    """

    at_ms: float
    code: int | None
    signal: int = 0
    stopped_ms: float | None = None
    forced: bool = False

    @property
    def is_success(self) -> bool:
        """Whether the program finished its work."""
        return self.code == 0 and self.stopped_ms is None and not self.forced


class DirectoryState(Value, frozen=True, kw_only=True):
    """The files at `at_ms`, and some that were deleted, the last of them at `deleted_ms`."""

    at_ms: float
    files: Sequence[ObservedFile] = ()
    deleted: Sequence[ObservedFile] = ()
    deleted_ms: float = 0


class SnapshotMarks(Value, frozen=True, kw_only=True):
    """What the policy concludes.

    Attributes:
        state: The state of the snapshot without the paths in `unfinished`.
        live: The paths of logs and databases.
        reason: Why it is not simply complete, for the user.
        period_ms: The time between the last two saves, or 0.
    """

    state: SaveState = SaveState.COMPLETE
    unfinished: frozenset[str] = frozenset()
    live: frozenset[str] = frozenset()
    reason: str = ""
    period_ms: int = 0

    @property
    def is_settled(self) -> bool:
        """Whether waiting could not give a better snapshot."""
        return self.state is SaveState.COMPLETE and not self.unfinished


class SnapshotPolicy(Value, frozen=True, kw_only=True):
    """The rules for one run.

    Attributes:
        settle_ms: How long a save without an earlier one must be unchanged to count as complete.
        stored: The files of the snapshot that would be restored now, except the live ones.
        in_gang: Whether the run has other ranks. An unfinished save then cannot be left out,
            because the other ranks would keep their part of it.
        rank: The rank of this node. Only rank 0 writes the file that ends a save.
    """

    settle_ms: int
    stored: Sequence[ObservedFile] = ()
    in_gang: bool = False
    rank: int = 0

    def while_running(self, directory: DirectoryState) -> SnapshotMarks:
        """Mark the files of a running task."""
        return _Evaluation(self, directory, directory.at_ms).marks()

    def after_exit(self, directory: DirectoryState, end: RunEnding) -> SnapshotMarks:
        """Mark the files of a run whose processes are all dead."""
        stopped_ms = end.at_ms if end.stopped_ms is None else end.stopped_ms
        at_stop = _Evaluation(self, directory, stopped_ms, is_killed=True)
        if end.is_success:
            return SnapshotMarks(live=at_stop.live)
        saves = at_stop.saves
        wrote_after = end.stopped_ms is not None and _wrote_after(saves, stopped_ms)
        if not _finished_saving(saves, end):
            # A program that went on writing after SIGTERM was killed only at the end.
            at_ms = end.at_ms if wrote_after else stopped_ms
            return _Evaluation(self, directory, at_ms, at_stop.live, is_killed=True).marks()
        # It closed its files itself. An exception can still have ended it within a save.
        closed = changed(directory, files=[changed(f, closed_ms=0) for f in directory.files])
        at_ms = math.inf if wrote_after else end.at_ms
        marks = _Evaluation(self, closed, at_ms, at_stop.live).marks(has_exited=True)
        return changed(marks, period_ms=0) if wrote_after else marks


class _Evaluation:
    """The three steps for a directory at one instant."""

    def __init__(
        self,
        policy: SnapshotPolicy,
        directory: DirectoryState,
        at_ms: float,
        known_live: Collection[str] = (),
        *,
        is_killed: bool = False,
    ) -> None:
        self._policy = policy
        self._stored = [file for file in policy.stored if not is_uncommitted(file.path)]
        self._directory = directory
        self._at_ms = at_ms
        self._is_killed = is_killed
        self._doubts: list[ObservedFile] = []
        self._databases = {f.path for f in directory.files if f.content is Content.DATABASE}
        files = [f for f in directory.files if not (self._is_log(f) or f.path in known_live)]
        self._learn(files)
        self.saves = [file for file in files if not self._stays_open(file)]
        if len(self.saves) < len(files):
            self._learn(self.saves)
        self.live = frozenset(_paths(directory.files) - _paths(self.saves))

    def _learn(self, files: Sequence[ObservedFile]) -> None:
        """Find the saves that the program repeats."""
        present = _paths(self._directory.files)
        pruned = [file for file in self._stored if file.path not in present]
        # A file that none of the saves since then had is no longer expected.
        stored_ms = max((file.written_ms for file in pruned), default=0)
        deleted = (file.path for file in self._directory.deleted if file.written_ms > stored_ms)
        patterns = set(map(name_pattern, deleted))
        pruned = [file for file in pruned if name_pattern(file.path) in patterns] or pruned
        self._numbered = list(numbered_saves([*files, *pruned], self._at_ms))
        self._save_of = {file.path: save for save in self._numbered for file in save.files}
        self._in_series = _paths(f for save in self._numbered for f in (*save.files, *save.earlier))
        closed = [f for f in files if f.entry.is_file and not self._is_open(f)]
        self._writes = latest_writes((f.written_ms, f.entry.size) for f in (*closed, *self._stored))
        self._repeats = latest_writes((self._previous_ms(f), f.entry.size) for f in closed)

    def _previous_ms(self, file: ObservedFile) -> float:
        """Return when the same file of the save before was written."""
        if save := self._save_of.get(file.path):
            return save.previous_ms
        return max(file.earlier_ms, default=-math.inf)

    def _usual_size(self, file: ObservedFile) -> int:
        if save := self._save_of.get(file.path):
            return save.usual_sizes.get(name_pattern(file.path), 0)
        return file.earlier_size

    def _is_repeated(self, file: ObservedFile) -> bool:
        return file.versions > 1 or file.path in self._in_series

    def _is_open(self, file: ObservedFile) -> bool:
        return file.closed_ms >= self._at_ms

    def _is_recent(self, file: ObservedFile) -> bool:
        return max(file.changed_ms, file.closed_ms) > self._at_ms - self._policy.settle_ms

    # -- 1. live files -----------------------------------------------------------------------------

    def _is_log(self, file: ObservedFile) -> bool:
        """SQLite names its journals `DATABASE-wal` and so on."""
        return file.is_log or not self._databases.isdisjoint(
            (file.path, file.path.rpartition("-")[0])
        )

    def _stays_open(self, file: ObservedFile) -> bool:
        """Whether a file is open for the whole run, rather than for one save."""
        if not self._is_open(file):
            return False
        save = self._save_of.get(file.path)
        is_lines = file.content is Content.LINES
        # A status file also changes during a slow save, so only writes of the same size count.
        size = self._usual_size(file)
        may_be_log = (save and not save.is_named) or self._at_ms - file.opened_ms > MAX_PAUSE_MS
        if may_be_log and is_lines and file.entry.size:
            size = 0
        if _has_write(self._repeats, file.opened_ms, size) and file.intact is None:
            return True
        if file.intact is not None or (save and save.is_named):
            return False
        if self._is_repeated(file):
            return _has_write(self._writes, file.opened_ms + self._policy.settle_ms, size)
        if self._is_killed and not file.entry.size:  # A program could take it for a save.
            is_lines = False
        return is_lines or file.is_edited or _has_write(self._writes, file.opened_ms, 0)

    def _is_status(self, file: ObservedFile) -> bool:
        """Whether a tiny file is rewritten much more often than the largest one."""
        if not 0 < file.entry.size < _BLOCK_BYTES or len(file.earlier_ms) < 2:
            return False
        return any(size > file.entry.size and at < file.earlier_ms[0] for at, size in self._repeats)

    # -- 2. unfinished saves -----------------------------------------------------------------------

    def _is_torn(self, file: ObservedFile) -> bool:
        size, usual = file.entry.size, self._usual_size(file)
        if not file.changed_ms or not file.entry.is_file:
            return False
        if file.intact is False:  # If two saves have followed, the program does not need it.
            return not _has_write(
                self._repeats, file.opened_ms or file.changed_ms, max(size, usual)
            )
        if file.intact and (self._is_killed or not self._is_open(file)):
            return False
        # If it changed after the last scan before the kill, only its size can tell.
        is_unobserved = self._is_killed and file.seen_ms >= self._at_ms
        if self._is_open(file):
            if is_unobserved and size == usual and not file.is_edited:
                return False
            if 0 < usual <= size and self._was_followed(file):
                return False
            return size < usual or not self._is_overdue([file], file.opened_ms)
        if is_unobserved and not self._is_status(file):
            if file.has_shrunk and size < _BLOCK_BYTES:
                return size < _SHORT * usual
            return size < usual or (0 < usual < size and not size % _BLOCK_BYTES)
        return self._is_recent(file) and usual > _BLOCK_BYTES and size < _SHORT * usual

    @cached_property
    def _last_unobserved(self) -> list[ObservedFile]:
        """The newest files that were written between the last scan and the kill."""
        unobserved = (f for f in self.saves if self._is_killed and f.seen_ms >= self._at_ms)
        closed = (f for f in unobserved if f.entry.is_file and not self._is_open(f))
        return heapq.nlargest(_MAX_FOLLOWERS, closed, key=lambda file: file.changed_ms)

    def _was_followed(self, file: ObservedFile) -> bool:
        """Whether the program went on to the next file of the save, so it had closed this one."""
        return any(
            (other.changed_ms, other.first_ms) > (file.changed_ms, file.first_ms)
            and other.versions == file.versions
            and self._previous_ms(file) <= self._previous_ms(other) < file.opened_ms
            for other in self._last_unobserved
        )

    def _is_overdue(self, files: Iterable[ObservedFile], since_ms: float) -> bool:
        """Whether to stop waiting for the rest of a save. Its files then count as doubtful."""
        is_overdue = self._at_ms - since_ms > MAX_PAUSE_MS
        if is_overdue:
            self._doubts += files
        return is_overdue

    def _is_partial(self, save: NumberedSave, torn: set[str]) -> bool:
        if not torn.isdisjoint(_paths(save.files)):
            return True
        if not save.lacks_files:
            return False
        has_other_files = any(
            f.entry.is_file and name_pattern(f.path) not in save.usual_sizes for f in save.files
        )
        is_certain = save.is_named and not has_other_files and self._at_ms < math.inf
        if is_certain:
            return True
        has_moved_on = _has_write(self._writes, save.written_ms, sum(save.usual_sizes.values()))
        return not (has_moved_on or self._is_overdue(save.files, save.started_ms))

    def _half_overwritten(self, torn: set[str]) -> set[str]:
        stored = _paths(self._stored)
        known = (*self.saves, *(f for f in self._directory.deleted if f.path in stored))
        # Shards look like numbered saves until they are written again.
        rewritten = {name_pattern(file.path) for file in known if file.versions > 1}
        numbered = {name_pattern(path) for path in self._in_series} - rewritten
        in_place = [file for file in known if name_pattern(file.path) not in numbered]
        whole = (f for f in self.saves if f.entry.is_file and f.path not in torn)
        written = [file for file in whole if self._is_repeated(file) or not self._is_recent(file)]
        files, usual_ms = half_overwritten(written, in_place)
        if not files or self._is_overdue(files, files[0].changed_ms + 2 * usual_ms):
            return set()
        return _paths(files)

    def _without_next_part(self) -> set[str]:
        """Find half of a save with two layouts, such as `model_7.pt` and `optimizer.pt`."""
        repeated = [f for f in self.saves if self._previous_ms(f) > 0 and not self._is_status(f)]
        first_part = max(repeated, key=lambda file: file.written_ms, default=None)
        if first_part is None:
            return set()
        save = self._save_of.get(first_part.path)
        files = save.files if save else [first_part]
        others = (file for file in repeated if self._save_of.get(file.path) is not save)
        previous_ms = self._previous_ms(first_part)
        is_due = any(is_next_part(f, self._previous_ms(f), first_part, previous_ms) for f in others)
        return (
            _paths(files)
            if is_due and not self._is_overdue(files, first_part.changed_ms)
            else set()
        )

    def _rest_of_first_save(self, torn: set[str]) -> set[str]:
        """Without an earlier save, the files just before a torn one are taken to belong to it."""
        files = sorted(self._directory.files, key=lambda f: (f.written_ms, f.path in torn))
        if not files or files[-1].path not in torn:
            return set()
        directory = posixpath.dirname(files[-1].path)
        next_ms = 0.0
        paths = set[str]()
        for file in reversed(files):
            is_near = file.changed_ms > max(0, next_ms - self._policy.settle_ms)
            is_first = not self._is_repeated(file) and file.path not in self.live
            if not (is_near and is_first and posixpath.dirname(file.path) == directory):
                break
            paths.add(file.path)
            next_ms = file.opened_ms or file.changed_ms
        return paths if len(paths) <= _MAX_FIRST_FILES else set()

    def _without_end_marker(self, torn: set[str]) -> set[str]:
        if self._policy.rank:
            return set()
        whole = {f.entry: f.changed_ms for f in self.saves if f.path not in torn}
        prefixes = tuple(posixpath.join(directory, "") for directory in unfinished_saves(whole))
        return {file.path for file in self.saves if f"{file.path}/".startswith(prefixes)}

    # -- 3. the result -----------------------------------------------------------------------------

    def marks(self, *, has_exited: bool = False) -> SnapshotMarks:
        """Return the result. `has_exited` is true if the program chose when to stop writing."""
        torn = _paths(filter(self._is_torn, self.saves))
        partial = [save for save in self._numbered if self._is_partial(save, torn)]
        unfinished = torn.union(
            _paths(file for save in partial for file in save.files),
            self._half_overwritten(torn),
            self._without_next_part(),
            self._rest_of_first_save(torn),
            self._without_end_marker(torn),
        )
        kept = [file for file in self.saves if file.path not in unfinished]
        reason = f"{quoted(unfinished)} is incomplete" if unfinished else ""
        marks = SnapshotMarks(unfinished=frozenset(unfinished), live=self.live, reason=reason)
        if lost := self._lost(kept, unfinished):
            reason = reason or f"{quoted(lost)} was deleted, and not yet replaced"
            return changed(marks, state=SaveState.INCOMPLETE, reason=reason)
        fallback = SaveState.INCOMPLETE if self._has_stored_save() else SaveState.DOUBTFUL
        if self._may_be_referred_to(partial, unfinished):
            if all(save.is_continuous and not save.is_named for save in partial):
                fallback = SaveState.DOUBTFUL  # No better instant will come.
            return changed(marks, state=fallback, unfinished=frozenset())
        if unfinished and self._policy.in_gang:
            return changed(marks, state=fallback)
        marks = changed(marks, period_ms=self._period_ms(kept))
        doubts = self._doubts if self._at_ms < math.inf else []
        doubts += filter(self._is_unusually_small, kept)
        if not has_exited:
            doubts += (
                self._unsettled(kept) + self._last_before_kill(kept) + self._open_results(kept)
            )
        if doubts:
            reasons = filter(None, (reason, f"{quoted(_paths(doubts))} may be incomplete"))
            return changed(marks, state=SaveState.DOUBTFUL, reason="; ".join(reasons))
        return marks

    def _lost(self, kept: Sequence[ObservedFile], unfinished: set[str]) -> set[str]:
        """Return the files that were deleted or overwritten, and have no complete successor."""
        stored = [f for f in self._stored if f.entry.size and f.path not in self.live]
        by_age = sorted(kept, key=lambda file: file.written_ms)
        kept_ms = {name_pattern(file.path): file.written_ms for file in by_age}
        gone = {file.path for file in stored if name_pattern(file.path) not in kept_ms}
        present = _paths(self._directory.files)
        for file in stored:  # An older save that is still there does not replace a deleted one.
            if (
                file.path not in present
                and kept_ms.get(name_pattern(file.path), 0) < file.written_ms
            ):
                gone.add(file.path)
        replacing = set(map(name_pattern, unfinished)) | self._awaiting_rename(unfinished, kept_ms)
        stored_ms = max((file.changed_ms for file in stored), default=0)
        uncommitted = (f for f in self.saves if f.changed_ms > stored_ms and is_uncommitted(f.path))
        replacing.update(name_pattern(committed_path(file.path)) for file in uncommitted)
        newest_ms = max((file.changed_ms for file in kept), default=0)
        if newest_ms and 2 * _size(kept) >= _size(stored):  # A save may end with a clean-up.
            newest_ms += self._policy.settle_ms
        is_deleting = self._directory.deleted_ms > max(newest_ms, self._at_ms - MAX_PAUSE_MS)
        if not (is_deleting and _size(kept) < _SHORT * _size(stored)):
            gone = {path for path in gone if name_pattern(path) in replacing}
        overwritten = (f for f in self.saves if f.earlier_size and not f.was_deleted)
        whole = (file for file in stored if not file.is_open)
        return gone | (_paths((*whole, *overwritten)) & unfinished)

    def _awaiting_rename(self, unfinished: set[str], kept_ms: Mapping[str, float]) -> set[str]:
        """Return the name patterns of deleted saves whose successor still has a temporary name.

        Some programs write a temporary file, delete the old save, and then rename the file. This
        marks the temporary file as doubtful.

        Args:
            unfinished: The paths of unfinished saves.
            kept_ms: The time of the newest write for each name pattern in the snapshot.
        """
        deleted, deleted_ms = self._directory.deleted, self._directory.deleted_ms
        new = max(self.saves, key=lambda file: file.changed_ms, default=None)
        if new is None or self._is_repeated(new) or self._at_ms - deleted_ms > MAX_PAUSE_MS:
            return set()
        if not new.entry.is_file or new.changed_ms < deleted_ms - self._policy.settle_ms:
            return set()
        counts = Counter(name_pattern(file.path) for file in (*deleted, *self.saves))
        if counts[name_pattern(new.path)] > 1 and new.path not in unfinished:
            return set()
        # A temporary name also disappears, but a finished save has then followed it.
        repeated = (f for f in self.saves if self._is_repeated(f) and not self._is_status(f))
        finished_ms = max((file.written_ms for file in repeated), default=-math.inf)
        replaced = set()
        for file in deleted:
            pattern = name_pattern(file.path)
            was_newest = file.written_ms > kept_ms.get(pattern, finished_ms)
            is_similar = _SHORT * file.entry.size <= new.entry.size <= 2 * file.entry.size
            if was_newest and counts[pattern] > 1 and (is_similar or new.path in unfinished):
                replaced.add(pattern)
        if replaced and new.path not in unfinished:
            self._doubts.append(new)
        return replaced

    def _has_stored_save(self) -> bool:
        """Whether the stored snapshot has a save, and not only files that are written once."""
        repeated = {name_pattern(f.path) for f in self.saves if self._is_repeated(f)}
        return any(name_pattern(file.path) in repeated for file in self._stored)

    def _may_be_referred_to(self, partial: Sequence[NumberedSave], unfinished: set[str]) -> bool:
        """Whether a file such as `latest` or a list of finished results may name a partial save."""
        others = [file for file in self._directory.files if file.path not in unfinished]
        rewritten = [f for f in others if f.versions > 1 and f.path not in self.live]
        pointer_ms = max((f.changed_ms for f in rewritten if not self._is_status(f)), default=0)
        rewritten_ms = max((file.changed_ms for file in rewritten), default=0)
        any_ms = max((file.changed_ms for file in others), default=0)
        for save in partial:
            if pointer_ms > max(0, save.started_ms):
                return True
            may_be_result = not (save.is_named or is_uncommitted(save.files[0].path))
            if may_be_result and (rewritten_ms > save.started_ms or any_ms >= save.written_ms):
                return True
        return False

    def _is_unusually_small(self, file: ObservedFile) -> bool:
        """Whether a file of an unknown format may have been closed early, as by an exception."""
        size, usual = file.entry.size, self._usual_size(file)
        if file.intact is not None or file.has_shrunk or not file.changed_ms:
            return False
        is_superseded = _has_write(self._repeats, file.changed_ms, usual)
        return usual > _BLOCK_BYTES and size < _SHORT * usual and not is_superseded

    def _unsettled(self, kept: Sequence[ObservedFile]) -> list[ObservedFile]:
        """Return new files that may begin a first save. Ignore small ones beside a known save."""
        known_size = max((f.entry.size for f in kept if self._is_repeated(f)), default=0)
        new = (file for file in kept if file.changed_ms and not self._is_repeated(file))
        return [f for f in new if self._is_recent(f) and 2 * f.entry.size >= known_size]

    def _last_before_kill(self, kept: Sequence[ObservedFile]) -> list[ObservedFile]:
        """Return the newest file, unless something shows that the program had finished its save."""
        last = max(kept, key=lambda file: file.changed_ms, default=None)
        if not self._is_killed or last is None or not last.changed_ms:
            return []
        is_unverified = last.intact is None and last.seen_ms >= self._at_ms
        is_first_save = not any(map(self._is_repeated, kept))
        settled_ms = last.changed_ms + self._policy.settle_ms
        logs = (file for file in self._directory.files if file.path in self.live)
        has_moved_on = any(file.changed_ms > settled_ms for file in logs)
        may_continue = (
            is_first_save and not has_moved_on and self._at_ms - last.changed_ms < MAX_PAUSE_MS
        )
        return [last] if last.entry.size > _BLOCK_BYTES and (is_unverified or may_continue) else []

    def _open_results(self, kept: Sequence[ObservedFile]) -> list[ObservedFile]:
        """Return the live files that resemble finished ones, as the results of a worker pool do."""
        finished_ms = defaultdict[tuple[str, str], list[float]](list)
        for file in sorted(kept, key=lambda file: file.written_ms):
            if file.versions == 1 and file.entry.is_file:
                finished_ms[_file_type(file)].append(file.written_ms)
        results = []
        for file in self._directory.files:
            if file.path in self.live and self._is_open(file) and not self._is_log(file):
                others_ms = finished_ms.get(_file_type(file))
                if not others_ms or others_ms[-1] <= file.opened_ms:
                    continue
                # Text that was opened before all the others is more likely a log.
                is_binary_stream = file.content is Content.OTHER and not file.is_edited
                if is_binary_stream or others_ms[0] <= file.opened_ms:
                    results.append(file)
        return results

    def _period_ms(self, kept: Sequence[ObservedFile]) -> int:
        repeated = (file for file in kept if self._previous_ms(file) > 0)
        largest = max(repeated, key=lambda file: file.entry.size, default=None)
        return max(0, int(largest.changed_ms - self._previous_ms(largest))) if largest else 0


def _file_type(file: ObservedFile) -> tuple[str, str]:
    """Return the directory and the extension, or the path if there is no extension."""
    extension = posixpath.splitext(file.path)[1]
    return posixpath.dirname(file.path), extension if extension[1:2].isalpha() else file.path


def _has_write(writes: Iterable[tuple[float, int]], after_ms: float, min_size: int) -> bool:
    return any(at_ms > after_ms and size >= min_size for at_ms, size in writes)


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


def _paths(files: Iterable[ObservedFile]) -> set[str]:
    return {file.path for file in files}


def _size(files: Iterable[ObservedFile]) -> int:
    return sum(file.entry.size for file in files)


def quoted(paths: Iterable[str]) -> str:
    """Return paths of a snapshot for a message, under the names that the task knows."""
    names = (path.removeprefix(OUTPUTS_PREFIX).removeprefix(WORK_PREFIX) for path in paths)
    return abbreviated(sorted(map(repr, names)))
