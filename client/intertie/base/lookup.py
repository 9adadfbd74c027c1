"""Look up files without mistaking an error for a missing file.

Since Python 3.14, `Path.exists` and its relatives answer False after any error, and `Path.glob`
skips what it cannot list. A file could then be left out of a backup, or be replaced by a new one.
These functions raise the OSError instead.
"""

import errno
import stat
from collections.abc import Iterator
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


def entries(directory: Path) -> list[Path]:
    """Return the paths in a directory, or none if there is no such directory."""
    try:
        return list(directory.iterdir())
    except OSError as exc:
        if exc.errno in _ABSENT:
            return []
        raise


def visible_names(directory: Path) -> set[str]:
    """Return the names in a directory that do not start with a dot."""
    return {path.name for path in entries(directory) if not path.name.startswith(".")}


def descendants(directory: Path) -> Iterator[Path]:
    """Yield all paths below a directory, without following links."""
    for path in entries(directory):
        yield path
        if stat.S_ISDIR(_mode(path, follow_symlinks=False)):
            yield from descendants(path)


def _mode(path: Path, *, follow_symlinks: bool = True) -> int:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file has such a name.
        return 0
    except OSError as exc:
        if exc.errno in _ABSENT:
            return 0
        raise
