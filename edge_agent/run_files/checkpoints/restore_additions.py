"""Find what a run has added to an earlier run's results without loading its progress. Calls block.

A run has loaded its progress if it has read a restored file that it then writes again, or one that
is named like a checkpoint. A cached data set is neither, and so proves nothing.
"""

import hashlib
import os
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import NamedTuple

from edge_agent.domain.frameworks import without_numbers
from edge_agent.domain.save_names import is_incidental, is_save
from edge_agent.domain.snapshot import quoted
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.run_files.checkpoints.restored_reads import RestoredReads, open_restored
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader, keep_access_time
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import FileRef

_SAVE_WORD = "state|snapshot|last|latest|epoch|step|progress|position|offset|done|study|optuna"
_CHECKPOINT = re.compile(rf"ckpt|checkpoint|(?<![a-z])({_SAVE_WORD})(?![a-z])[^/]*$")
"""It also matches some data files, such as `us-state-codes.csv`."""
_ONLY_CHECKPOINT = re.compile(
    r"ckpt|checkpoint|\.(pth?|safetensors|keras|state|done)$"
    rf"|/({_SAVE_WORD}|train|trainer|training|model|job|run|[\d_-])+(\.\w+)*$"
)
"""Of those, the names that data does not have: a format of saves, or no word of another kind."""
_DATABASE = re.compile(r"\.(db|sqlite3?|duckdb)([-.](wal|shm|journal))?$")
"""An insert reads such a file too, so a read does not show that a program continues from it."""
_NAMED_AFTER_START = re.compile(r"tfevents|version_\d|\d{9}|20\d\d-?\d\d-?\d\d\D\d\d\D?\d\d")
"""A time of day, or what TensorBoard and Lightning create at each start."""
_LONG_HEX = re.compile(r"(?=\d*[a-f])[\da-f]{16}[^/]*$")
"""A random name, or a digest by which a program finds its finished work."""
_RANDOM_UUID = re.compile(
    r"(?<![\da-f])[\da-f]{8}-?[\da-f]{4}-?4[\da-f]{3}-?[89ab][\da-f]{3}-?[\da-f]{12}"
    r"(?![\da-f])[^/]*$"
)
_COMPARED_BYTES = 4096


class Additions(NamedTuple):
    """Why a run's result may be wrong, or "". If `is_repeated`, it has clearly started again."""

    reason: str = ""
    is_repeated: bool = False


def find_additions(
    disk: SnapshotReader,
    restored: Sequence[FileRef],
    written: Mapping[str, FileRef],
    reads: RestoredReads,
    emptied: Collection[str],
) -> Additions:
    """Evaluate a run that has succeeded.

    Args:
        disk: Its disk.
        restored: The files that it got from earlier runs, the newest first.
        written: The files that it has written, by path.
        reads: Which of `restored` it has read.
        emptied: Those of `restored` that it has deleted, replaced or shortened.
    """
    loaded = _loaded(disk, restored, written, reads)
    databases = {path for path in loaded if _DATABASE.search(path) and not _is_checkpoint(path)}
    if loaded - databases:
        return Additions()
    results = [f for f in restored if not (is_incidental(f.path) or _DATABASE.search(f.path))]
    changed = [f for f in results if f.size and (f.path in written or f.path in emptied)]
    kept = [f for f in changed if f.path not in emptied]
    extended = [f for f in kept if written[f.path].size > f.size and _starts_with(disk, f)]
    added = {entry.path for entry in extended}
    ignored_saves = [f.path for f in changed if _is_progress(f) and f.path not in added]
    siblings = _new_siblings(results, written, reads)
    joined = {old.path for old in siblings if reads.read_ns(old.path) is None}
    parts = [old for old, new in siblings.items() if _is_unused_part(old, new, reads)]
    copied = {old.path for old in parts if _has_copy(disk, old, siblings[old])}
    random_parts = copied | {old.path for old in parts if _has_random_names(old, siblings[old])}
    added |= random_parts
    if ignored_saves:
        added |= databases | joined
    elif databases or any(not _NAMED_AFTER_START.search(path) for path in joined - random_parts):
        return Additions()  # It continues from its database, or skips the files that exist.
    is_repeated = any(_repeats(disk, entry) for entry in extended)
    is_repeated |= bool(copied or (extended and ignored_saves)) and not databases
    has_marker = any(_may_be_marker(entry.path, written, reads) for entry in results)
    if not added or (has_marker and not (ignored_saves or is_repeated)):
        return Additions()
    loaded_text = quoted(ignored_saves) if ignored_saves else "any saved progress"
    return Additions(
        f"the program has added to {quoted(added)} of an earlier run without loading {loaded_text}",
        is_repeated,
    )


def _loaded(
    disk: SnapshotReader,
    restored: Sequence[FileRef],
    written: Mapping[str, FileRef],
    reads: RestoredReads,
) -> set[str]:
    """Return the files from which the program may have got its progress."""
    written_ns: dict[str, int] = {}
    for path, entry in written.items():
        series = without_numbers(path)
        written_ns[series] = max(written_ns.get(series, 0), entry.mtime_ns)
    loaded = set[str]()
    for path in (entry.path for entry in restored if entry.size):
        if (read_ns := reads.read_ns(path)) is None:
            continue
        is_written_again = read_ns <= written_ns.get(without_numbers(path), 0)
        is_changed_database = path in written and _DATABASE.search(path)
        if is_written_again or is_changed_database or _is_certain_checkpoint(disk, path):
            loaded.add(path)
    return loaded


def _is_checkpoint(path: str) -> bool:
    return bool(_CHECKPOINT.search(path.removeprefix(prefix_of(path)).lower()))


def _is_certain_checkpoint(disk: SnapshotReader, path: str) -> bool:
    """A word in a name is enough in the checkpoint directory, or if the file is gone at the end."""
    if not _is_checkpoint(path):
        return False
    if not prefix_of(path) or _ONLY_CHECKPOINT.search(path.lower()):
        return True
    return not _read(disk, path, 0, 1)


def _is_progress(entry: FileRef) -> bool:
    is_in_checkpoint_directory = not prefix_of(entry.path)
    return is_in_checkpoint_directory or is_save(entry) or _is_checkpoint(entry.path)


def _may_be_marker(path: str, written: Mapping[str, FileRef], reads: RestoredReads) -> bool:
    """Return whether a program may only test that a save exists, or read it after appending."""
    if (prefix_of(path) and not _is_checkpoint(path)) or _NAMED_AFTER_START.search(path):
        return False
    if _RANDOM_UUID.search(path):
        return False
    is_read = reads.read_ns(path) is not None
    return is_read if path in written else not is_read


def _new_siblings(
    restored: Sequence[FileRef], written: Mapping[str, FileRef], reads: RestoredReads
) -> dict[FileRef, list[FileRef]]:
    """Return the new files of each kind by its oldest restored file, if that is unchanged.

    A program that starts from the beginning writes that file again, unless its names are random.
    """
    oldest = {kind: entry for entry in restored for kind in _kinds(entry.path)}
    siblings: dict[FileRef, list[FileRef]] = {}
    for path in written.keys() - {entry.path for entry in restored}:
        for old in (oldest[kind] for kind in _kinds(path) if kind in oldest):
            if old.path not in written and old.path not in reads.deleted:
                siblings.setdefault(old, []).append(written[path])
    return siblings


def _is_unused_part(old: FileRef, new: Sequence[FileRef], reads: RestoredReads) -> bool:
    """Return whether a file may have a random name, and was not read before the last new one."""
    if not (old.size and (_LONG_HEX.search(old.path) or _RANDOM_UUID.search(old.path))):
        return False
    read_ns = reads.read_ns(old.path)
    return read_ns is None or read_ns > max(entry.mtime_ns for entry in new)


def _has_random_names(old: FileRef, new: Sequence[FileRef]) -> bool:
    """One MD5 digest in 64 looks like a random UUID, so most of the names must."""
    uuids = [entry for entry in new if _RANDOM_UUID.search(entry.path)]
    return bool(_RANDOM_UUID.search(old.path)) and 2 * len(uuids) > len(new)


def _has_copy(disk: SnapshotReader, old: FileRef, new: Sequence[FileRef]) -> bool:
    """Return whether a new file has the size and the beginning of an old one."""
    beginning = _read(disk, old.path, 0, _COMPARED_BYTES)
    paths = (entry.path for entry in new if entry.size == old.size)
    return any(_read(disk, path, 0, _COMPARED_BYTES) == beginning for path in paths)


def _kinds(path: str) -> tuple[str, str]:
    """Files are of one kind if only their stems differ, or only the names of their directories."""
    pure = PurePosixPath(without_numbers(path))
    return f"{pure.parent}/*{pure.suffix}", f"{pure.parent.parent}/*/{pure.name}"


def _starts_with(disk: SnapshotReader, old: FileRef) -> bool:
    """Return whether a file may still begin with its old content. A large one is not hashed."""
    if old.size > CHUNK_BYTES:
        return True
    return hashlib.sha256(_read(disk, old.path, 0, old.size)).hexdigest() == old.sha256


def _repeats(disk: SnapshotReader, old: FileRef) -> bool:
    """Return whether what was appended to a file begins as its old content does."""
    size = min(old.size, _COMPARED_BYTES)
    beginning = _read(disk, old.path, 0, size)
    # A single line may be a header that the program writes at each start.
    return beginning.count(b"\n") > 1 and beginning == _read(disk, old.path, old.size, size)


def _read(disk: SnapshotReader, path: str, offset: int, size: int) -> bytes:
    with suppress(OSError):
        fd = open_restored(disk, path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            keep_access_time(fd)
            return os.pread(fd, size, offset)
        finally:
            os.close(fd)
    return b""
