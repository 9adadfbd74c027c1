"""Read a stack of layers as overlayfs shows it, without mounting it.

See Documentation/filesystems/overlayfs.rst of Linux. Our layers have whiteouts, but no opaque
directories. All functions block and raise OSError.
"""

import errno
import os
import stat
from collections.abc import Iterator

Layers = tuple[str, ...]
"""The host paths of one directory in the layers that contribute to it, the top layer first."""

_MAX_STEPS = 256


def is_whiteout(status: os.stat_result) -> bool:
    """Return whether a file marks its name as removed from the layers below."""
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == 0


def child(directory: Layers, name: str) -> tuple[Layers, os.stat_result | None]:
    """Return the host paths and the status of an entry. Only a directory has several paths."""
    paths: list[str] = []
    top = None
    for layer in directory:
        path = f"{layer}/{name}"
        try:
            status = os.lstat(path)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR):
                raise
            continue
        if not stat.S_ISDIR(status.st_mode):
            if paths or is_whiteout(status):
                break
            return (path,), status
        paths.append(path)
        top = top or status
    return tuple(paths), top


def status_of(directory: Layers, path: str) -> os.stat_result | None:
    """Return the status of a normalized path, or None. No symbolic link is followed."""
    status = None
    for name in filter(None, path.split("/")):
        if status is not None and not stat.S_ISDIR(status.st_mode):
            return None
        try:
            directory, status = child(directory, name)
        except OSError as error:
            if error.errno != errno.ENAMETOOLONG:
                raise
            return None
    return status


def names_in(directory: Layers) -> Iterator[str]:
    """Yield the names in a directory."""
    seen = set()
    for layer in directory:
        with os.scandir(layer) as entries:
            for entry in entries:
                if entry.name not in seen and not is_whiteout(entry.stat(follow_symlinks=False)):
                    yield entry.name
                seen.add(entry.name)


def follow(root: Layers, path: str) -> tuple[list[str], Layers]:
    """Follow the symbolic links of a path, as a container with this root would.

    Returns:
        The components of the real path, and its host paths. A missing file has none.
    """
    pending = path.split("/")[::-1]
    names: list[str] = []
    found = [root]
    for _ in range(_MAX_STEPS):
        if not pending:
            return names, found[-1]
        name = pending.pop()
        if name == ".." and names:
            del names[-1], found[-1]
        if name in ("", ".", ".."):
            continue
        paths, status = child(found[-1], name)
        if status is not None and stat.S_ISLNK(status.st_mode):
            target = os.readlink(paths[0])
            pending += target.split("/")[::-1]
            if target.startswith("/"):
                del names[:], found[1:]
        else:
            names.append(name)
            found.append(paths)
    raise OSError(errno.ELOOP, "it has too many symbolic links or components")
