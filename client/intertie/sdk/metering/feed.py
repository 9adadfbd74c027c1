"""Copies the charge feed from a cursor file, as CloudEvents in JSON Lines.

A page is stored in the cursor file before it is written. So the cursor covers every entry that
anybody may have seen, and the federation voids all of those that a restore loses. After a crash,
the next run completes that same page. The reversals of lost entries are written like a page.
"""

import fcntl
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from intertie.base import lookup
from intertie.base.codec import encode
from intertie.base.values import Value, changed
from intertie.billing.metering.dsse import StatementKey, open_envelope
from intertie.billing.reports.feed import (
    PAYLOAD_TYPE,
    READ_AGAIN,
    FeedEntryKind,
    FeedEvent,
    saved_page,
    saved_reversals,
)
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import open_lock_file, write_private


class _EventHead(Value, frozen=True):
    source: str
    sequence: str
    type: str


class FeedProgress(Value, frozen=True):
    """The content of a cursor file.

    Attributes:
        cursor: The federation's cursor after the last page.
        source: The name of the feed.
        sequence: The number of the last entry.
        pending: The last page, until it is completely written.
        offset: The size of the output file before that page.
    """

    cursor: str = ""
    source: str = ""
    sequence: int = 0
    pending: str = ""
    offset: int = 0


_decode_heads: Callable[[bytes], list[_EventHead]] = msgspec.json.Decoder(_EventHead).decode_lines


class FeedCopy:
    """Verifies pages, and writes each once. Create it with `open_feed_copy`."""

    def __init__(self, cursor_file: Path, out: Path | Callable[[bytes], None]) -> None:
        self._cursor_file = cursor_file
        self._out = out
        self.progress = _read_progress(cursor_file)
        if not self.progress.cursor and self._size():
            remedy = "Pass the cursor file that belongs to it, or write to a new file."
            raise invalid("--out", f"{out} has entries, but {cursor_file} is new", remedy=remedy)

    @property
    def can_reverse(self) -> bool:
        """Whether the copy has a file, from which it can read the amounts of lost entries."""
        return isinstance(self._out, Path)

    def add(
        self, envelope: bytes, cursor: str, keys: Sequence[StatementKey], *, skip_expired: bool
    ) -> range:
        """Write a page, and return the sequence numbers of the earlier entries that it reverses.

        Raises:
            IntertieError: GRANT_INVALID if none of `keys` has signed it. OFFSET_MISMATCH if it does
                not continue the copy. For a void: ENTRIES_LOST if the file lacks a lost entry, and
                LOG_FORK if its last valid entry differs from the federation's.
        """
        try:
            payload = open_envelope(envelope, PAYLOAD_TYPE, keys)
        except IntertieError as exc:
            message = f"The next page of the feed cannot be verified: {exc.message}"
            remedy = (
                "Ask an administrator to check `signing keys` in intertie status: a restore may "
                "have brought back a revoked key. Then read again with the same cursor."
            )
            raise error(exc.reason, message, remedy=remedy) from None
        events = _decode_heads(payload)
        source = self.progress.source or events[0].source
        sequence = self.progress.sequence
        if skip_expired and not self.progress.cursor:
            sequence = int(events[0].sequence) - 1
        for event in events:
            is_void = event.type == FeedEntryKind.VOID.event_type
            fits = (
                int(event.sequence) < sequence if is_void else int(event.sequence) == sequence + 1
            )
            if event.source != source or not fits:
                raise error(
                    Reason.OFFSET_MISMATCH,
                    f"Entry {int(event.sequence)} of {event.source} does not follow entry "
                    f"{sequence} of {source}.",
                    remedy=f"If nobody has edited {self._cursor_file}, do not trust this server.",
                )
            sequence = int(event.sequence)
        voided = range(sequence + 1, self.progress.sequence + 1)
        if voided:
            lines = saved_reversals(self._lost_entries(msgspec.json.decode(payload)), envelope)
        else:
            lines = saved_page(payload, envelope)
        self._save(FeedProgress(cursor, source, sequence, lines.decode(), self._size()))
        self.write_pending()
        return voided

    def _lost_entries(self, void: FeedEvent) -> list[FeedEvent]:
        """Read the entries that a void names from the output file."""
        valid = int(void["sequence"])
        last = self.progress.sequence
        saved = self._booked_entries(valid)
        if valid in saved and saved[valid]["time"] != void["data"]["x_ValidUntil"]:
            raise error(
                Reason.LOG_FORK,
                f"Entry {valid} in {self._out} is of another history of {void['source']}.",
                remedy="Remove its entries from your books, and read with a new cursor and file.",
            )
        lost = [saved[each] for each in range(valid + 1, last + 1) if each in saved]
        if len(lost) < last - valid or lost[-1]["time"] != void["data"]["x_LostUntil"]:
            raise error(
                Reason.ENTRIES_LOST,
                f"A restore of the federation has lost entries {valid + 1} to {last}. They cannot "
                f"be reversed, because {self._out} does not have all of them.",
                remedy=f"Put the lines that were moved away back at its start. {READ_AGAIN}",
            )
        return lost

    def _booked_entries(self, first: int) -> dict[int, FeedEvent]:
        """Return the output file's entries from the number `first` on, except reversed ones."""
        if not isinstance(self._out, Path) or not lookup.exists(self._out):
            return {}
        entries: dict[str, FeedEvent] = {}
        with self._out.open("rb") as file:
            for line in file:
                try:
                    event: FeedEvent = msgspec.json.decode(line, type=FeedEvent)
                except msgspec.MsgspecError:
                    continue  # The caller reports it if a lost entry is missing.
                if event.get("source") != self.progress.source:
                    continue
                if "x_Reverses" in event["data"]:
                    entries.pop(event["data"]["x_Reverses"], None)
                elif int(event["sequence"]) >= first:
                    entries[event["id"]] = event
        return {int(entry["sequence"]): entry for entry in entries.values()}

    def write_pending(self) -> None:
        """Write the stored page. A file gets only the part that it lacks."""
        page = self.progress.pending.encode()
        if not page:
            return
        if isinstance(self._out, Path):
            with self._out.open("a+b") as file:
                file.seek(self.progress.offset)
                written = file.read()
                file.write(page.removeprefix(written))
                file.flush()
                os.fsync(file.fileno())
        else:
            self._out(page)
        self._save(changed(self.progress, pending="", offset=0))

    def _size(self) -> int:
        return (
            self._out.stat().st_size
            if isinstance(self._out, Path) and lookup.exists(self._out)
            else 0
        )

    def _save(self, progress: FeedProgress) -> None:
        write_private(self._cursor_file, encode(progress) + b"\n")
        # Otherwise a power failure could keep the output, and bring back the previous cursor.
        directory = os.open(self._cursor_file.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
        self.progress = progress


@contextmanager
def open_feed_copy(cursor_file: Path, out: Path | Callable[[bytes], None]) -> Iterator[FeedCopy]:
    """Lock a cursor file, and complete the page that a crash has interrupted.

    Args:
        cursor_file: It is created with the first page.
        out: The file to append to, which gets each entry exactly once. Or a function that receives
            the lines of each page, and after a crash may receive the last page again.

    Raises:
        IntertieError: WRONG_STATE if another process uses the cursor file. INVALID_FIELD if it is
            damaged, or is new although `out` has entries.
    """
    if not lookup.is_dir(cursor_file.parent):
        raise invalid("--cursor", f"{cursor_file.parent} is not a directory", remedy="Create it.")
    if isinstance(out, Path) and not lookup.is_dir(out.parent):
        raise invalid("--out", f"{out.parent} is not a directory", remedy="Create it.")
    lock = open_lock_file(cursor_file.with_name(f".{cursor_file.name}.lock"))
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            message = f"Another process is reading the feed with {cursor_file}."
            remedy = "Stop it, or use another cursor file."
            raise error(Reason.WRONG_STATE, message, remedy=remedy) from None
        copy = FeedCopy(cursor_file, out)
        copy.write_pending()
        yield copy
    finally:
        os.close(lock)


def _read_progress(path: Path) -> FeedProgress:
    try:
        progress: FeedProgress = msgspec.json.decode(path.read_bytes(), type=FeedProgress)
    except FileNotFoundError:
        return FeedProgress()
    except (msgspec.MsgspecError, IsADirectoryError):
        raise _not_a_cursor(path) from None
    if not progress.cursor:
        raise _not_a_cursor(path)
    return progress


def _not_a_cursor(path: Path) -> IntertieError:
    remedy = "To read from the start, name a file that does not exist."
    return invalid("--cursor", f"{path} is not a cursor file of the feed", remedy=remedy)
