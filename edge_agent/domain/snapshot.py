"""Choose the moment of a snapshot, and decide whether it is torn (docs/reference/checkpoints.md).

A snapshot always has the whole disk. Nothing here selects files, so a wrong guess can cost time but
not data. Instants are UTC milliseconds.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto

from edge_agent.domain.frameworks import unfinished_saves, without_numbers
from intertie.base.values import Value
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated, with_parents

MAX_WAIT_MS = 120_000
"""The longest wait for a quiet moment."""
_MAX_CONFIGURATION_BYTES = 1 << 20
"""Smaller files count as a save only when they are written again."""
_KILLED_CODE = 128 + 9
"""How a shell reports SIGKILL."""
_TEMPORARY = re.compile(
    r"^\.?tmp|[._-]tmp(\.[a-z]+)*$|\.tmp|\.(temp|part|partial|incomplete)(\.[a-z]+)*$",
    re.IGNORECASE,
)
"""A program renames such a file when it is complete, and does not load it before.

`temp` and `part` count only as extensions, because they also name temperatures and shards.
"""


class SnapshotStep(Enum):
    """The steps at which the ranks of a gang wait for each other (AwaitRanks)."""

    READY = auto()
    PINNED = auto()
    FROZEN = auto()
    SCANNED = auto()
    CAPTURED = auto()


class RunEnding(Value, frozen=True, kw_only=True):
    """How the run ended. `stopped_ms` is when it got SIGTERM, if it did.

    `forced` is true if a process was killed for its memory use, or at the end of the grace period.
    `has_leftovers` is true if processes outlived the command, and were killed.
    """

    at_ms: float
    code: int | None
    signal: int = 0
    stopped_ms: float | None = None
    forced: bool = False
    has_leftovers: bool = False

    @property
    def is_success(self) -> bool:
        """Whether the program finished its work."""
        return self.code == 0 and self.stopped_ms is None and not self.forced


class ChangedFile(Value, frozen=True, kw_only=True):
    """An entry that the program has written, as one scan found it.

    Attributes:
        is_open: Whether a process has it open or mapped for writing.
        is_fresh: Whether it changed so recently that a further write could have the same time.
        is_text: Whether it begins with lines of text, as most logs do.
        is_zip: Whether it is a ZIP file, or was one before it was emptied.
        is_truncated: Whether its format shows that its end is missing.
        is_overwritten: Whether the program has changed it in place after closing it.
        loses_attributes: Whether it has set-ID bits or `user.*` attributes, which no tree stores.
    """

    entry: FileRef
    inode: int
    ctime_ns: int
    is_open: bool = False
    is_fresh: bool = False
    is_text: bool = False
    is_zip: bool = False
    is_truncated: bool = False
    is_overwritten: bool = False
    loses_attributes: bool = False

    @property
    def changed_ms(self) -> float:
        """When it last changed. Unlike a modification time, `cp -p` and tar cannot set this."""
        return self.ctime_ns / 1e6

    @property
    def is_volatile(self) -> bool:
        """Whether its content can change while its times stay."""
        return self.entry.is_file and (self.is_open or self.is_fresh)

    def is_same(self, other: ChangedFile | None) -> bool:
        """Return whether another scan found the same inode, size and times."""
        mine = (self.entry, self.inode, self.ctime_ns)
        return other is not None and mine == (other.entry, other.inode, other.ctime_ns)


class SnapshotPolicy:
    """Follows the scans of one rank's disk.

    Attributes:
        changed_ms: The program's last change, or 0.
        saved_ms: Its last change that was more than an append, or 0.
        completed_ms: When it last completed a save, or 0.
        cut: The files and directories whose end is missing.
        unfinished: Those that have changed since the last snapshot: a save in progress.
        write_ms: The longest time that a save has taken, or 0 before the first one.
        names: The paths of the last save, without their numbers.
    """

    def __init__(self, *, settle_ms: int, interval_ms: int, rank: int, now_ms: float) -> None:
        self._settle_ms = settle_ms
        self._rank = rank
        self.max_wait_ms = min(interval_ms, MAX_WAIT_MS) + 2 * settle_ms
        self.changed_ms = 0.0
        self.saved_ms = 0.0
        self.completed_ms = 0.0
        self.cut: set[str] = set()
        self.unfinished: set[str] = set()
        self.write_ms = 0
        self.names: set[str] = set()
        self._at_ms = now_ms
        self._quiet_ms = now_ms
        self._files: Mapping[str, ChangedFile] = {}
        self._opened_ms: dict[str, float] = {}
        self._written: set[str] = set()
        """The files of the current save."""
        self._interrupted_ms = math.inf
        self._stored_ms = 0.0
        self._first_uncaptured_ms = math.inf
        self._first_unstored_ms = math.inf
        """The first change, other than an append, that the last snapshot lacks."""

    @property
    def unstored_ms(self) -> int:
        """For how long the program has written files since it began the first unstored save."""
        return int(max(0, self.changed_ms - self._first_unstored_ms))

    @property
    def is_quiet(self) -> bool:
        """Whether the program has only appended for `settle`, and is in no save."""
        is_settled = self._at_ms - self.saved_ms >= self._settle_ms
        return is_settled and not (
            self.unfinished or any(map(self._is_being_saved, self._opened_ms))
        )

    @property
    def is_saving(self) -> bool:
        """Whether a save is in progress. A program that never rests is not always saving."""
        is_usual = self._at_ms - self._quiet_ms < 2 * self.write_ms
        is_writing = is_usual or any(map(self._is_being_saved, self._opened_ms))
        return bool(self.unfinished) or (
            is_writing and self._at_ms - self.saved_ms < self._settle_ms
        )

    def saving_after_ms(self, stopped_ms: float | None) -> int:
        """Return the time from SIGTERM, if there was one, until the program last saved."""
        return 0 if stopped_ms is None else max(0, math.ceil(self.saved_ms - stopped_ms))

    def on_captured(self) -> None:
        """Note that the last scan becomes a snapshot. Scans continue during its upload."""
        self._first_uncaptured_ms = math.inf

    def on_stored(self, at_ms: float) -> None:
        """Note that this snapshot, whose scan began at `at_ms`, was uploaded."""
        self._stored_ms = at_ms
        self._first_unstored_ms = self._first_uncaptured_ms

    def on_end(self, end: RunEnding) -> None:
        """Note how the run ended, before its last scan."""
        if end.signal or end.forced or end.code == _KILLED_CODE:
            self._interrupted_ms = end.at_ms - self._settle_ms

    def on_scan(
        self, at_ms: float, files: Mapping[str, ChangedFile], finished: Collection[str] = ()
    ) -> None:
        """Take a scan that began at `at_ms`. The arguments are attributes of `DiskScan`."""
        self._written.intersection_update(files)
        self._at_ms = at_ms
        archives = {}
        for path, file in files.items():
            before = self._files.get(path)
            if file.is_same(before):
                continue
            changed_ms = min(file.changed_ms, at_ms)
            self.changed_ms = max(self.changed_ms, changed_ms)
            is_archive = file.is_zip or path.endswith(".safetensors")
            if is_archive and not file.is_truncated:
                archives[path] = changed_ms
            if file.is_truncated or self._is_being_saved(path) or not _has_grown(before, file):
                self._first_uncaptured_ms = min(self._first_uncaptured_ms, changed_ms)
                self._first_unstored_ms = min(self._first_unstored_ms, changed_ms)
                self.saved_ms = max(self.saved_ms, changed_ms)
                if file.entry.is_file:
                    self._written.add(path)
        opened = (path for path, file in files.items() if file.is_open and not file.is_text)
        self._opened_ms = {path: self._opened_ms.get(path, at_ms) for path in opened}
        self._files = files
        self._find_unfinished(finished)
        for path, changed_ms in archives.items():
            if not self._cut_parts(path):
                self.completed_ms = max(self.completed_ms, changed_ms)
        if self.is_quiet:
            self._end_save()

    def _is_being_saved(self, path: str) -> bool:
        """A save also grows. A binary file that stays open for long is a log or a database."""
        return self._at_ms - self._opened_ms.get(path, -math.inf) < self.max_wait_ms

    def _end_save(self) -> None:
        """A save counts from the last scan before it, because too short a time loses work."""
        self._written = {path for path in self._written if not self._cut_parts(path)}
        if self._written:
            size = sum(self._files[path].entry.size for path in self._written)
            names = set(map(without_numbers, self._written))
            if size >= _MAX_CONFIGURATION_BYTES or not self.names.isdisjoint(names):
                self.write_ms = max(self.write_ms, math.ceil(self.saved_ms - self._quiet_ms), 1)
                self.completed_ms = self.saved_ms
            self.names = names
            self._written = set()
        self._quiet_ms = self._at_ms

    def _find_unfinished(self, finished: Collection[str]) -> None:
        files = self._files
        found = {
            path
            for path, file in files.items()
            if file.is_truncated and not _TEMPORARY.search(path.rpartition("/")[2])
        }
        if not self._rank:  # Only rank 0 writes the end markers.
            parents = {path.rpartition("/")[0] for path in files}
            leaves = (file for path, file in files.items() if path not in parents)
            changed_ms = {file.entry: file.changed_ms for file in leaves}
            found |= unfinished_saves(changed_ms, finished, self._interrupted_ms)
        self.cut = found
        self.unfinished = set()
        for path, file in files.items() if found else ():
            if file.changed_ms >= self._stored_ms:
                self.unfinished |= self._cut_parts(path)

    def _cut_parts(self, path: str) -> set[str]:
        """Return those of a path and its parents that are cut."""
        return self.cut.intersection(with_parents([path])) if self.cut else set()


def _has_grown(before: ChangedFile | None, file: ChangedFile) -> bool:
    return before is not None and before.inode == file.inode and before.entry.size < file.entry.size


def quoted(paths: Iterable[str]) -> str:
    """Return paths of a snapshot for a message, under the names that the task knows."""
    names = (path.removeprefix(OUTPUTS_PREFIX).removeprefix(WORK_PREFIX) for path in paths)
    return abbreviated(sorted(map(repr, names)))
