"""Record how a task writes each file, from one scan of its directories to the next.

All instants are UTC milliseconds, like the timestamps of files.
"""

import math
from enum import Enum, auto

from edge_agent.domain.frameworks import is_uncommitted
from intertie.base.values import Value, changed
from intertie.model.spec import FileRef

_RESTORED_SHIFT_MS = 1e13
"""Moves the timestamps of another machine below 0, and so before all of this run."""


class Content(Enum):
    """What the first bytes of a file show."""

    LINES = auto()
    """Lines of text, or nothing."""
    DATABASE = auto()
    """An SQLite database. With its journal, it is valid at every instant."""
    OTHER = auto()


class FileReading(Value, frozen=True, kw_only=True):
    """What a scan found at `at_ms`. `keeps_content` is true if the earlier bytes are unchanged."""

    entry: FileRef
    at_ms: float
    changed_ms: float
    is_open: bool = False
    keeps_content: bool = False
    intact: bool | None = None
    content: Content = Content.OTHER


class ObservedFile(Value, frozen=True, kw_only=True):
    """An entry of a directory, with its history.

    Attributes:
        changed_ms: Its last change, or 0 if it is unchanged since the restore.
        seen_ms: When a scan first found its present content.
        opened_ms: When it was last opened for writing, as far as the scans show.
        closed_ms: When it was closed after that. Infinite while it is open.
        intact: Whether it has the length that its format requires. None for an unknown format.
        versions: How often it was written from the start.
        first_ms: When its first version was written.
        earlier_ms: When the two versions before this one were written, oldest first.
        earlier_size: The bytes of the version before this one.
        is_log: Whether it was reopened only to append, or was live in the restored snapshot.
        is_edited: Whether its bytes were changed in place while it stayed open.
        has_shrunk: Whether an earlier version was smaller than the one before it.
        was_deleted: Whether a scan found it missing, as happens to a temporary file.
    """

    entry: FileRef
    changed_ms: float
    seen_ms: float = 0
    opened_ms: float = 0
    closed_ms: float = 0
    intact: bool | None = None
    content: Content = Content.OTHER
    versions: int = 1
    first_ms: float = 0
    earlier_ms: tuple[float, ...] = ()
    earlier_size: int = 0
    is_log: bool = False
    is_edited: bool = False
    has_shrunk: bool = False
    was_deleted: bool = False

    @property
    def path(self) -> str:
        """Its path in a snapshot."""
        return self.entry.path

    @property
    def is_open(self) -> bool:
        """Whether a process had it open for writing at the last scan."""
        return self.closed_ms == math.inf

    @property
    def written_ms(self) -> float:
        """Like `changed_ms`, but restored files keep their order."""
        return self.changed_ms or self.first_ms

    @property
    def only_grows(self) -> bool:
        """Whether it is being extended, so that any beginning of it is an earlier state."""
        is_in_place = self.is_edited or self.content is Content.DATABASE
        return not is_in_place and (self.is_log or (self.is_open and self.versions == 1))

    def open_at(self, at_ms: float) -> bool:
        """Whether it may have been open for writing at that instant."""
        return self.opened_ms <= at_ms <= self.closed_ms


def restored_file(entry: FileRef, *, is_live: bool) -> ObservedFile:
    """Return the history with which a file of a snapshot starts."""
    first_ms = entry.mtime_ns / 1e6 - _RESTORED_SHIFT_MS
    return ObservedFile(entry=entry, changed_ms=0, first_ms=first_ms, is_log=is_live)


def with_reading(before: ObservedFile | None, reading: FileReading) -> ObservedFile:
    """Return the history of a file that is new, has changed, or was closed."""
    entry = reading.entry
    if before is None:
        file = ObservedFile(entry=entry, changed_ms=0, seen_ms=reading.at_ms)
    elif changed(before.entry, mode=entry.mode, hardlink=entry.hardlink) == entry:
        file = before
    else:
        file = changed(_after_change(before, reading), seen_ms=reading.at_ms)
    if reading.is_open and not file.is_open:
        file = changed(file, opened_ms=reading.changed_ms, closed_ms=math.inf)
    elif file.is_open and not reading.is_open:
        file = changed(file, closed_ms=reading.at_ms)
    if file.versions == 1:
        file = changed(file, first_ms=reading.changed_ms)
    return changed(
        file,
        entry=reading.entry,
        changed_ms=reading.changed_ms,
        intact=reading.intact,
        content=reading.content,
    )


def _after_change(before: ObservedFile, reading: FileReading) -> ObservedFile:
    if before.is_open:
        return changed(before, is_edited=before.is_edited or not reading.keeps_content)
    if before.entry.is_file and not before.entry.size and reading.entry.size:
        return before  # It was created first, and filled later.
    if is_uncommitted(before.path):
        return before  # An index is rewritten many times within one save.
    if reading.keeps_content and reading.intact is None:
        is_appended = before.versions == 1 and reading.entry.size > before.entry.size
        return changed(before, is_log=before.is_log or is_appended)
    if before.is_log and not before.changed_ms:
        return changed(before, is_log=False)  # The resumed program starts this log again.
    return changed(
        before,
        versions=before.versions + 1,
        earlier_ms=(*before.earlier_ms[-1:], before.written_ms),
        earlier_size=before.entry.size,
        has_shrunk=before.has_shrunk or before.entry.size < before.earlier_size,
        is_log=False,
        is_edited=False,
    )
