"""An exclusive lock on a state directory. The kernel releases it when the process exits."""

import fcntl
import os
from pathlib import Path

from intertie.errors import Reason, error
from intertie.identity.files import make_private_directory, open_lock_file

LOCK_NAME = "lock"


def check_unlocked(directory: Path) -> None:
    """Raise STATE_DIR_IN_USE if a process has the lock of a directory."""
    StateDirLock(directory).release()


class StateDirLock:
    """Holds flock(2) on `<directory>/lock` from construction until `release`.

    The file contains the holder's pid, for error messages only. The lock belongs to the open file,
    so a second lock in the same process also fails.

    Raises:
        IntertieError: STATE_DIR_IN_USE.
    """

    def __init__(self, directory: Path) -> None:
        make_private_directory(directory)
        self._path = directory / LOCK_NAME
        self._fd: int | None = open_lock_file(self._path)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as exc:
            content = os.pread(self._fd, 32, 0).strip()
            holder = content.decode() if content.isdigit() else "unknown"  # It ends up in commands.
            self.release()
            raise error(
                Reason.STATE_DIR_IN_USE,
                f"{directory} is used by process {holder}.",
                remedy=f"Stop process {holder}, or use another state directory.",
                metadata={"pid": holder, "path": str(directory)},
            ) from exc
        os.ftruncate(self._fd, 0)
        os.pwrite(self._fd, f"{os.getpid()}\n".encode("ascii"), 0)

    def release(self) -> None:
        """Release the lock. Idempotent. Deleting the file would race with the next holder."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
