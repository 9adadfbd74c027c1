"""Tests of a path that raise OSError if they cannot tell.

Since Python 3.14, `Path.exists` and its relatives answer False after any error. A file that cannot
be reached would then be left out of a backup or an upload, or be replaced by a new one.
"""

import errno
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Return whether there is anything at `path`, following links."""
    return _mode(path) != 0


def is_file(path: Path) -> bool:
    """Return whether `path` leads to a regular file."""
    return stat.S_ISREG(_mode(path))


def is_dir(path: Path) -> bool:
    """Return whether `path` leads to a directory."""
    return stat.S_ISDIR(_mode(path))


def is_symlink(path: Path) -> bool:
    """Return whether `path` is a symbolic link."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def _mode(path: Path, *, follow_symlinks: bool = True) -> int:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file has such a name.
        return 0
    except OSError as exc:
        if exc.errno in _ABSENT:
            return 0
        raise
