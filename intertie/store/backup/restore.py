"""Makes a state directory from a backup; must not be started before its service's own checks."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from intertie.errors import Reason, error
from intertie.pki.files import write_private
from intertie.store.backup.archive import RESTORED, File, Manifest, read_backup
from intertie.store.durable import sync_directory


def restore(backup: Path, state: Path) -> Manifest:
    """Write all files of a backup into a new state directory, whole or not at all.

    Args:
        backup: checked while it is read.
        state: must not exist, or be empty.

    Raises:
        IntertieError: NOT_FOUND, CORRUPT; ALREADY_EXISTS for the directory.
        OSError: the disk refused.
    """
    if state.exists() and (not state.is_dir() or any(state.iterdir())):
        raise error(
            Reason.ALREADY_EXISTS,
            f"{state} exists and is not empty.",
            remedy="Name a directory that does not exist; move the damaged one aside first.",
        )
    part = state.with_name(f".{state.name}.part.{os.getpid()}")
    part.mkdir(mode=0o700, parents=True)
    try:
        manifest = read_backup(backup, lambda file, chunks: _write(part, file, chunks))
        if manifest.service == "regional":
            write_private(part / RESTORED, b"")
        if state.exists():
            state.rmdir()
        part.rename(state)
    except BaseException:
        shutil.rmtree(part, ignore_errors=True)
        raise
    sync_directory(state.parent)
    return manifest


def _write(root: Path, file: File, chunks: Iterator[bytes]) -> None:
    path = root / file.path
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, file.mode)
    with os.fdopen(fd, "wb") as out:
        out.writelines(chunks)
        out.flush()
        os.fsync(out.fileno())
    sync_directory(path.parent)
