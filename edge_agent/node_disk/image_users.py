"""Share a run's directories with the other users of its image, and with nobody else.

Those users have their own IDs on the host, so only the permissions for "others" can admit them.
The parent of all runs is therefore closed first. A sandbox gets its directory as a mount, and does
not pass through that parent.
"""

import errno
import stat
from contextlib import suppress
from pathlib import Path

from edge_agent.node_disk.directories import LOGS, PRIVATE, TRAVERSABLE, RunDirectories
from edge_agent.node_disk.trees import ROOT_MODE
from edge_agent.supervisor.container.id_ranges import block_of
from intertie.tree.reader import TreeReader


def run_tree(root: str | Path, uid: int | None, alias: str = "") -> TreeReader:
    """Return a reader for the files that any user of a run has written below `root`."""
    return TreeReader(Path(root), uid, alias, range(0) if uid is None else block_of(uid))


def share_directories(directories: RunDirectories, *, writable: bool) -> None:
    """Let all users of a run's sandbox enter its directory, and perhaps write to its parts.

    Raises:
        OSError: A run without a sandbox still needs the parent of all runs.
    """
    root = Path(directories.root)
    if root.parent.stat().st_mode & stat.S_IXOTH:
        if any(root.parent.glob(f"*/{LOGS}/{Path(directories.no_sandbox).name}")):
            raise OSError(errno.EBUSY, "images must wait for the runs that have no sandbox")
        root.parent.chmod(PRIVATE)
    root.chmod(0o755)
    if writable:
        for path in directories.task_owned():
            Path(path).chmod(0o777)
        Path(directories.scratch).chmod(0o1777)


def allow_host_access(directories: RunDirectories) -> None:
    """Let a run without a sandbox reach its directory, even if the node has had a sandbox."""
    Path(directories.no_sandbox).touch()
    runs = Path(directories.root).parent
    if not runs.stat().st_mode & stat.S_IXOTH:
        for root in runs.iterdir():
            with suppress(FileNotFoundError):
                root.chmod(ROOT_MODE)
        runs.chmod(TRAVERSABLE)


def shared_mode(mode: int) -> int:
    """Return a mode that gives others the owner's access."""
    return mode | (mode & stat.S_IRWXU) >> 6
