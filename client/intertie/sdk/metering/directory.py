"""Store pulled logs as files, with everything that `intertie bill verify` needs offline.

    <dir>/<origin>/entries/<N>     256 leaves each, as C2SP entry bundles
    <dir>/<origin>/hidden/<N>      (index, hash) of leaves that the reader may not see
    <dir>/<origin>/checkpoint      the cosigned checkpoint, as received
    <dir>/<origin>/cursor.json     where the next pull continues
    <dir>/<origin>/granted         number of entries whose grants have been fetched
    <dir>/trust.policy             the trust file that was used
    <dir>/grant.keys               the keys that sign grants
    <dir>/grants/                  grants that entries refer to; see `grant_files`
    <dir>/prices/<version>.json    tariffs that grants refer to

Leaves beyond the cursor come from an interrupted pull. The next pull overwrites them.

A federation's archive can be read too. Its entries are in `<dir>/<origin>/tile/entries/`.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

from intertie.base import lookup
from intertie.base.text_input import read_text
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log import parsing
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import Note
from intertie.billing.metering.log.tiles import WIDTH, Tile, encode_bundle, parse_bundle
from intertie.billing.metering.verify import HiddenLeaf, Leaf
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import write_private
from intertie.model.texts import relative_path_error

CHECKPOINT, CURSOR, GRANTED = "checkpoint", "cursor.json", "granted"
TRUST, GRANTS = "trust.policy", "grants"
MAX_SAVED_BYTES = 256 << 20
"""The limit of an invoice, a receipt or a file of keys."""
_HIDDEN_BYTES = 33


class LogDirectory:
    """The files of one log. Implements the `Sink` protocol of `pull_log`."""

    def __init__(self, directory: Path, origin: str) -> None:
        if problem_text := relative_path_error(origin):
            raise invalid("origin", problem_text)
        self.origin = origin
        self.directory = directory
        self.path = directory / origin
        self._bundle: list[Leaf] = []
        self._next = 0

    def cursor(self) -> Cursor:
        """Return the saved cursor, or the start of the log if there is none.

        Raises:
            IntertieError: INVALID_FIELD if the saved cursor is invalid.
        """
        try:
            text = (self.path / CURSOR).read_text(encoding="utf-8")
        except FileNotFoundError:
            return Cursor.start(self.origin)
        cursor = Cursor.from_json(text)
        if cursor.origin != self.origin:
            raise invalid("cursor", f"{self.path / CURSOR} belongs to {cursor.origin}")
        return cursor

    def begin(self, cursor: Cursor) -> None:
        """Prepare to write after the cursor, discarding leaves from an interrupted pull."""
        self._check_target()
        self._next = cursor.size
        full, rest = divmod(cursor.size, WIDTH)
        self._bundle = self._read(full)[:rest] if rest else []
        if len(self._bundle) != rest:
            raise self._incomplete(cursor.size)

    def _check_target(self) -> None:
        """Reject an origin whose path would touch unrelated files. The server chooses origins."""
        path = self.path
        for name in reversed(self.origin.split("/")):
            if name.startswith(".") or lookup.is_symlink(path) or lookup.is_file(path):
                raise self._conflict_error(f"{path} is hidden, a symbolic link or a file")
            path = path.parent
        if lookup.exists(self.path / "tile"):
            raise self._conflict_error(f"{self.path} is an archive")
        checkpoint = self.path / CHECKPOINT
        if lookup.exists(checkpoint):
            if not read_file(checkpoint).startswith(f"{self.origin}\n".encode()):
                raise self._conflict_error(f"{checkpoint} belongs to something else")
        elif lookup.visible_names(self.path) - {"entries", "hidden", CURSOR, GRANTED}:
            raise self._conflict_error(f"{self.path} contains other files")

    def _conflict_error(self, why: str) -> IntertieError:
        return error(
            Reason.ALREADY_EXISTS,
            f"Cannot store the log {self.origin!r}: {why}.",
            remedy="Pull into an empty directory, or select other logs with --origin.",
        )

    def write(self, leaves: Sequence[Leaf]) -> None:
        """Append leaves. Complete bundles are written immediately."""
        for leaf in leaves:
            self._bundle.append(leaf)
            self._next += 1
            if len(self._bundle) == WIDTH:
                self._store(self._next // WIDTH - 1)
                self._bundle = []

    def commit(self, cursor: Cursor) -> None:
        """Write the last bundle and the checkpoint, then commit them by writing the cursor."""
        assert cursor.size == self._next, "the cursor must follow the last leaf"
        if self._bundle:
            self._store(self._next // WIDTH)
        self.path.mkdir(parents=True, exist_ok=True)
        write_private(self.path / CHECKPOINT, cursor.signed)
        write_private(self.path / CURSOR, cursor.to_json().encode())

    def checkpoint(self) -> bytes:
        """Return the cosigned checkpoint."""
        return read_file(self.path / CHECKPOINT)

    def leaves(self, start: int = 0) -> Iterator[Leaf]:
        """Yield the stored leaves from index `start`, in order."""
        index, skipped = divmod(start, WIDTH)
        while leaves_in_bundle := self._read(index):
            yield from leaves_in_bundle[skipped:]
            skipped = 0
            if len(leaves_in_bundle) < WIDTH:
                return
            index += 1

    def leaf(self, seq: int) -> bytes | None:
        """Return a leaf by index, or None if it is missing or hidden."""
        leaves_in_bundle = self._read(seq // WIDTH)
        at = seq % WIDTH
        leaf = leaves_in_bundle[at] if at < len(leaves_in_bundle) else None
        return leaf if isinstance(leaf, bytes) else None

    def granted(self) -> int:
        """Return the number of entries whose grants have been fetched."""
        try:
            return parsing.size((self.path / GRANTED).read_text(encoding="ascii").strip(), GRANTED)
        except (FileNotFoundError, UnicodeDecodeError, MeteringError):
            return 0  # Fetching again is harmless.

    def set_granted(self, size: int) -> None:
        """Record that the grants of the first `size` entries have been fetched."""
        write_private(self.path / GRANTED, b"%d\n" % size)

    def _store(self, index: int) -> None:
        entries = self._file("entries", index)
        entries.parent.mkdir(parents=True, exist_ok=True)
        seen = [leaf if isinstance(leaf, bytes) else b"" for leaf in self._bundle]
        write_private(entries, encode_bundle(seen))
        hashes = b"".join(
            bytes([at]) + leaf.digest
            for at, leaf in enumerate(self._bundle)
            if isinstance(leaf, HiddenLeaf)
        )
        hidden = self._file("hidden", index)
        if hashes:
            hidden.parent.mkdir(parents=True, exist_ok=True)
            write_private(hidden, hashes)
        else:
            hidden.unlink(missing_ok=True)

    def _read(self, index: int) -> list[Leaf]:
        entries = self._file("entries", index)
        if not lookup.exists(entries) and lookup.is_dir(self.path / "tile"):
            size = LogCheckpoint.parse(Note.parse(self.checkpoint()).text).size
            if (width := min(WIDTH, size - index * WIDTH)) > 0:
                entries = self.path / Tile(-1, index, width).path()
        if not lookup.exists(entries):
            return []
        leaves: list[Leaf] = list(parse_bundle(entries.read_bytes()))
        hidden = self._file("hidden", index)
        data = hidden.read_bytes() if lookup.exists(hidden) else b""
        for start in range(0, len(data) - _HIDDEN_BYTES + 1, _HIDDEN_BYTES):
            at, digest = data[start], data[start + 1 : start + _HIDDEN_BYTES]
            if at < len(leaves) and not leaves[at]:
                leaves[at] = HiddenLeaf(digest)
        return leaves

    def _file(self, kind: str, index: int) -> Path:
        return self.path / Tile(-1, index).path().replace("tile/entries", kind, 1)

    def _incomplete(self, size: int) -> IntertieError:
        return error(
            Reason.CONFIG_INVALID,
            f"{self.path} is incomplete: its cursor expects {size} entries.",
            remedy="Remove the directory and pull the log again.",
        )


def list_logs(directory: Path) -> list[LogDirectory]:
    """Return all pulled logs in a directory, sorted by origin.

    Raises:
        IntertieError: NOT_FOUND if there is none, or if a part of the directory cannot be read.
    """
    try:
        checkpoints = sorted(p for p in lookup.descendants(directory) if p.name == CHECKPOINT)
    except OSError as exc:
        raise error(
            Reason.NOT_FOUND,
            f"{exc.filename} may hold a log, but cannot be read: {exc.strerror}.",
            remedy="Make it readable, or keep the logs in a directory of their own.",
        ) from exc
    if not checkpoints:
        raise error(
            Reason.NOT_FOUND,
            f"{directory} contains no pulled log.",
            remedy="Pull one first: intertie bill metering pull DIR.",
        )
    return [
        LogDirectory(directory, path.parent.relative_to(directory).as_posix())
        for path in checkpoints
    ]


def read_file(path: Path) -> bytes:
    """Read a file. Raise NOT_FOUND with its path if that fails."""
    try:
        return path.read_bytes()
    except OSError as exc:
        raise error(
            Reason.NOT_FOUND, f"{path}: {exc.strerror}.", remedy="Check the path."
        ) from None


def read_saved(path: Path) -> bytes:
    """Read a text file that a person may have saved or mailed, as UTF-8 with line feeds."""
    return read_text(path, MAX_SAVED_BYTES).replace("\r\n", "\n").encode()
