"""The supervisor's state on disk: an append-only log that is compacted when it grows.

    DIR/schema.json     {"schema": 5, "supervisor": "<random id>"}
    DIR/journal.log     one record per line: its CRC-32 in hex, a space, a JSON array
                        ["run", {...}]  ["gone", mark, task, g, n, s]  ["fence", task, g, n, s]

A later record of a run replaces an earlier one. Each commit needs one write and one fdatasync. No
file is created, renamed or removed per run, because on ext4 that would cost more than all other
work for the run.

A crash can leave a torn last line. It is ignored, because it was never acknowledged. Any other line
with a wrong checksum is corruption, and a copy of the log is kept for inspection.

The log needs no migrations. A supervisor's runs end with it, so the next one discards a log of
another version. It keeps the ID, by which it finds and empties the old cgroups.
"""

import json
import os
from binascii import crc32
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from edge_agent.supervisor.domain.record import SupervisedRun
from edge_agent.supervisor.spec import FencingToken, task_of

SCHEMA: Final = 5
SCHEMA_NAME: Final = "schema.json"
LOG_NAME: Final = "journal.log"
GROWTH_BYTES: Final = 4 << 20
"""Bytes appended before the log is compacted; enough for about 3,000 runs."""
_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC


class SchemaError(Exception):
    """The state directory has an unsupported or corrupt schema file."""


class JournalState(NamedTuple):
    """The state that was read from the journal."""

    runs: list[SupervisedRun]
    fences: dict[str, FencingToken]
    """The highest token of each purged task, oldest first."""


class Journal:
    """The journal in one directory. It is read once at startup and only written afterwards."""

    def __init__(self, directory: str, new_id: str) -> None:
        self._directory = directory
        self._path = os.path.join(directory, LOG_NAME)
        self.supervisor_id = self._open_schema(new_id)
        """Permanent ID of this state directory. The supervisor's cgroups are named after it."""
        self._fd = os.open(self._path, _FLAGS, 0o600)
        self._size = os.fstat(self._fd).st_size
        self._rewrite_at = self._size + GROWTH_BYTES
        self._torn = False
        self._pending: list[bytes] = []
        self.damaged: list[str] = []
        """Lines that could not be read. The log that contains them is preserved."""

    def close(self) -> None:
        """Close the log."""
        os.close(self._fd)

    def _open_schema(self, new_id: str) -> str:
        path = os.path.join(self._directory, SCHEMA_NAME)
        try:
            body = _read_json(path)
            version, supervisor_id = body["schema"], body["supervisor"]
        except FileNotFoundError:
            version, supervisor_id = None, new_id
        except (ValueError, KeyError, TypeError) as error:
            raise SchemaError(
                f"{path} is damaged ({error}): restore it or use an empty directory"
            ) from None
        if version != SCHEMA:
            if version is not None:
                _replace(self._path, [])
            body = {"schema": SCHEMA, "supervisor": supervisor_id}
            _replace(path, [json.dumps(body, separators=(",", ":")).encode("ascii")])
        return str(supervisor_id)

    def load(self) -> JournalState:
        """Read all runs and fences. Call `rewrite` next, to remove a torn last line."""
        runs: dict[str, SupervisedRun] = {}
        fences: dict[str, FencingToken] = {}
        with open(self._path, "rb") as file:
            for number, line in enumerate(file, start=1):
                try:
                    _apply(_record(line), runs, fences)
                except ValueError, KeyError, TypeError:
                    if line.endswith(b"\n") and line != b"\n":
                        self.damaged.append(f"line {number}")
        if self.damaged:
            self._preserve_damaged()
        return JournalState(list(runs.values()), fences)

    def _preserve_damaged(self) -> None:
        number = 1
        while os.path.exists(f"{self._path}.damaged.{number}"):
            number += 1
        os.link(self._path, f"{self._path}.damaged.{number}")

    def save(self, run: SupervisedRun) -> None:
        """Queue a run's record for the next `write`."""
        self._pending.append(_line("run", run.to_body()))

    def purge(self, run: str, token: FencingToken, mark: str) -> None:
        """Queue the replacement of a run's record by its fence for the next `write`."""
        self._pending.append(_line("gone", mark, task_of(run), *token))

    def write(self, *, durable: bool) -> None:
        """Append the queued records, and sync them if `durable` is set.

        Raises:
            OSError: The write failed. The records are discarded and the caller must queue them
                again.
        """
        data = b"".join(self._pending)
        self._pending.clear()
        try:
            _write_all(self._fd, b"\n" + data if self._torn else data)
            if durable:
                os.fdatasync(self._fd)
        except OSError:
            self._undo()
            raise
        self._size += len(data) + self._torn
        self._torn = False

    def _undo(self) -> None:
        """Roll back, and schedule a rewrite: the file's content is unknown after a failed sync."""
        self._rewrite_at = 0
        try:
            os.ftruncate(self._fd, self._size)
        except OSError:
            self._torn = True

    @property
    def needs_rewrite(self) -> bool:
        """Whether `rewrite` is due."""
        return self._size >= self._rewrite_at

    def rewrite(self, runs: Iterable[SupervisedRun], fences: Mapping[str, FencingToken]) -> None:
        """Atomically replace the log with these runs and fences. On an error the old log stays."""
        assert not self._pending
        self._rewrite_at = self._size + GROWTH_BYTES
        lines = [_line("fence", task, *token) for task, token in fences.items()]
        lines += (_line("run", run.to_body()) for run in runs)
        _replace(self._path, lines)
        fd = os.open(self._path, _FLAGS, 0o600)
        os.close(self._fd)
        self._fd = fd
        self._size = sum(map(len, lines))
        self._rewrite_at = self._size + GROWTH_BYTES
        self._torn = False


def _line(*record: Any) -> bytes:  # noqa: ANN401 - JSON
    data = json.dumps(record, separators=(",", ":")).encode("ascii")
    return b"%08x %b\n" % (crc32(data), data)


def _record(line: bytes) -> list[Any]:
    checksum, _, data = line.rstrip(b"\n").partition(b" ")
    if not line.endswith(b"\n") or int(checksum, 16) != crc32(data):
        raise ValueError("torn or damaged")
    record = json.loads(data)
    if not isinstance(record, list):
        raise TypeError("not an array")
    return record


def _apply(
    record: list[Any], runs: dict[str, SupervisedRun], fences: dict[str, FencingToken]
) -> None:
    kind, *values = record
    if kind == "run":
        run = SupervisedRun.from_body(values[0])
        runs[run.mark] = run
        return
    if kind == "gone":
        runs.pop(values.pop(0), None)
    elif kind != "fence":
        raise ValueError(f"unknown record {kind!r}")
    task, *token = values
    fence = FencingToken(*token)
    fences[task] = max(fence, fences.pop(task, fence))


def _read_json(path: str) -> dict[str, Any]:
    with open(path, "rb") as file:
        body = json.loads(file.read())
    if not isinstance(body, dict):
        raise TypeError("not an object")
    return body


def _replace(path: str, lines: list[bytes]) -> None:
    """Replace a file atomically and durably."""
    temporary = f"{path}.tmp"
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        _write_all(fd, b"".join(lines))
        os.fsync(fd)
    finally:
        os.close(fd)
    os.rename(temporary, path)
    _sync_directory(os.path.dirname(path))


def _sync_directory(path: str) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _write_all(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]
