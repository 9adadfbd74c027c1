"""Remove everything that could give privileges on the host from a tree that a tenant made."""

# ruff: noqa: PTH101, PTH108 - a Path costs more than the call

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path

from edge_agent.supervisor.container.layers import is_whiteout
from edge_agent.supervisor.machine.walk import for_each
from intertie.errors import invalid

SET_ID = stat.S_ISUID | stat.S_ISGID
_LISTABLE = stat.S_IRUSR | stat.S_IXUSR


def strip_privileges(root: Path, field: str) -> None:
    """Remove setuid and setgid bits, file capabilities and device files. Blocks.

    No process may be writing to the tree.

    Raises:
        IntertieError: INVALID_FIELD for the spec's `field` if a path is too long to be checked.
        OSError: The node failed to read or change a file.
    """
    pending = [str(root)]
    try:
        while pending:
            with os.scandir(pending.pop()) as entries:
                for entry in entries:
                    status = entry.stat(follow_symlinks=False)
                    if not is_whiteout(status):
                        _strip(entry.path, status.st_mode)
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
    except OSError as exc:
        if exc.errno == errno.ENAMETOOLONG:
            raise invalid(field, "has a path that is too long for this node") from None
        raise


def change_owner(root: Path, old: int, new: int) -> None:
    """Give a tree to a user. Skip the files of others, to which a build may have made links."""

    def chown(parent: int, each: os.DirEntry[str]) -> None:
        if each.stat(follow_symlinks=False).st_uid == old:
            os.chown(each.name, new, new, dir_fd=parent, follow_symlinks=False)

    os.chown(root, new, new)
    for_each(str(root), chown)


def _strip(path: str, mode: int) -> None:
    if stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        os.unlink(path)
        return
    wanted = mode & ~SET_ID
    if stat.S_ISDIR(mode):
        wanted |= _LISTABLE  # Otherwise it could hide files from an agent that is not root.
    if wanted != mode:
        os.chmod(path, stat.S_IMODE(wanted))
    if stat.S_ISREG(mode) and _has_capabilities(path):
        os.chown(path, -1, -1)  # This clears them (chown(2)), and needs no CAP_SETFCAP.


def _has_capabilities(path: str) -> bool:
    with suppress(OSError):
        return bool(os.getxattr(path, "security.capability"))
    return False
