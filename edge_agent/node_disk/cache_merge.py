"""Apply what a run has written to one of its `run.caches`. All calls block.

The changes are the upper directory of an overlay (Linux, Documentation/filesystems/overlayfs.rst).
A task chose all names in both trees, so no link is followed. None of its processes is alive.
"""

import os
import stat
import subprocess
from contextlib import suppress
from pathlib import Path

from edge_agent.node_disk.image_users import shared_mode
from edge_agent.node_disk.trees import remove_tree
from edge_agent.supervisor.machine import project_quota


def link_tree(source: Path, target: Path) -> None:
    """Fill an empty directory with hard links to the files of another. Raises OSError."""
    command = ["cp", "--archive", "--link", "--no-target-directory", str(source), str(target)]
    if subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode:
        raise OSError("the files of the cache cannot be linked")


def apply_changes(changes: Path, uid: int | None, content: Path) -> None:
    """Move the changes of a run with the user `uid` into `content`. Raises OSError.

    Files are replaced and never written, because other runs may have links to them. All belong to
    the agent afterwards, and an ID mapping gives them to each later run.
    """
    pending = [(changes, content)]
    changes.chmod(stat.S_IRWXU)
    while pending:
        sources, targets = pending.pop()
        for source in sources.iterdir():
            target = targets / source.name
            status = source.lstat()
            mode = status.st_mode & 0o777
            if uid not in (None, status.st_uid):  # Another user of the image needs it again.
                mode = shared_mode(mode)
            if stat.S_ISDIR(status.st_mode):
                source.chmod(stat.S_IRWXU)
                if _is_opaque(source) or not _is_directory(target):
                    _remove(target)
                    target.mkdir()
                target.chmod(mode | stat.S_IRWXU)
                pending.append((source, target))
                continue
            _remove(target)  # That is all for a whiteout, a socket or a pipe.
            if stat.S_ISLNK(status.st_mode):
                target.symlink_to(source.readlink())
            elif stat.S_ISREG(status.st_mode):
                _move_file(source, target, mode)


def _move_file(source: Path, target: Path, mode: int) -> None:
    if source.stat().st_uid != os.geteuid():  # It may have been moved under another name.
        os.chown(source, os.geteuid(), os.getegid())
        source.chmod(mode)
        project_quota.release_file(str(source))
    source.rename(target)


def _is_opaque(directory: Path) -> bool:
    """Return whether the run has deleted the directory, and created it again."""
    namespace = "user" if os.geteuid() else "trusted"
    with suppress(OSError):
        return os.getxattr(directory, f"{namespace}.overlay.opaque") == b"y"
    return False


def _is_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _remove(path: Path) -> None:
    if _is_directory(path):
        remove_tree(str(path))
    else:
        path.unlink(missing_ok=True)
