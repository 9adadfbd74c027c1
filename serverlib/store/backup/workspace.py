"""A private temporary directory that a later process removes if this one is killed."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from intertie.base.removal import delete_tree
from intertie.errors import IntertieError
from serverlib.store.lock import StateDirLock

PREFIX = ".intertie-backup-"


@contextmanager
def workspace(parent: Path) -> Iterator[Path]:
    """Create a directory in `parent` for the duration of the context."""
    for other in parent.glob(f"{PREFIX}*"):
        with suppress(IntertieError, OSError):  # It is in use, or has just been removed.
            if other.lstat().st_uid == os.geteuid():  # Another user's could hold any link.
                StateDirLock(other).release()
                delete_tree(other)
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
    try:
        lock = StateDirLock(directory)
    except OSError:  # The disk is full.
        delete_tree(directory)
        raise
    try:
        yield directory
    finally:
        with suppress(OSError):
            delete_tree(directory)
        lock.release()
