"""Makes and removes the trees of runs; a tree that its run has not touched is used again.

Seven directories a run would be most of what a short task costs a node. A directory may be passed
on when it is empty and has the mode, owner and change time that it had before the run: the kernel
sets that time on any change of entries or attributes, and no task can set it back. It is no finer
than a tick, so all that could be passed on is looked at as well.

Removal waits for the disk, so a thread of its own does it, one run after the other.
"""

# ruff: noqa: PTH101, PTH102, PTH104, PTH108, PTH112, PTH208 - a Path costs more than the call

import os
import queue
import shutil
import stat
import subprocess
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress

from edge_agent.domain.events import RunKey
from edge_agent.staging.directories import (
    LOGS,
    PRIVATE,
    TASK_DIRECTORIES,
    Directories,
    RunDirectories,
)

MAX_SPARE = 64
ENTERED_BY_GROUP = 0o710
"""Of the root of a tree, whose group is that of the run's user: whatever modes a task gives its
directories, no other task comes near them.
"""

Stamps = tuple[int, ...]
"""Change times of the directories of a run's user."""


class Trees:
    """See the module's text. `start` before use."""

    def __init__(self, directories: Directories) -> None:
        self._directories = directories
        self._spare: deque[str] = deque()
        self._stamps: dict[RunKey, Stamps] = {}
        self._number = 0
        self._queue: queue.SimpleQueue[tuple[str, Stamps | None] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Begin with an empty store of trees: nobody knows any more who has touched those of an
        earlier life. Blocks.
        """
        for name in os.listdir(self._directories.spare):
            remove_tree(f"{self._directories.spare}/{name}")
        self._thread = threading.Thread(target=self._remove_all, name="removals", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Finish what is queued. Blocks."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    def make(self, key: RunKey, slot: int) -> RunDirectories:
        """The directories of a run, owned by its user; those that exist stay as they are.

        Raises:
            IntertieError: INVALID_FIELD for a task name that is none.
            OSError: the disk refused.
        """
        directories = self._directories.of(key)
        if not os.path.isdir(directories.root):
            tree = RunDirectories(
                self._spare.popleft() if self._spare else _built(directories.root)
            )
            uid = self._directories.uid(slot)
            if uid is not None:
                os.chown(tree.root, -1, uid, follow_symlinks=False)
                for path in tree.of_task():
                    os.chown(path, uid, uid, follow_symlinks=False)
            # Only a complete tree appears under its name, whenever this process may die.
            os.rename(tree.root, directories.root)
            self._stamps[key] = _stamps(directories)
        return directories

    def discard(self, key: RunKey) -> None:
        """Remove everything of a run, in a while. No process of it may live."""
        self._queue.put((self._directories.of(key).root, self._stamps.pop(key, None)))

    def discard_unknown(self, known: Iterable[RunKey]) -> None:
        """Remove what runs left that were forgotten just before this process died. Blocks."""
        roots = {self._directories.of(key).root for key in known}
        for name in os.listdir(self._directories.runs):
            root = f"{self._directories.runs}/{name}"
            if root not in roots:
                self._queue.put((root, None))

    def _remove_all(self) -> None:
        while (item := self._queue.get()) is not None:
            root, stamps = item
            if stamps is None or not self._keep(RunDirectories(root), stamps):
                remove_tree(root)

    def _keep(self, directories: RunDirectories, stamps: Stamps) -> bool:
        """Make a spare tree of an untouched one; False if it is none."""
        if len(self._spare) >= MAX_SPARE:
            return False
        try:
            if _stamps(directories) != stamps or not all(
                _is_blank(p) for p in directories.of_task()
            ):
                return False
            logs = f"{directories.root}/{LOGS}"
            for name in os.listdir(logs):
                os.unlink(f"{logs}/{name}")
            self._number += 1
            spare = f"{self._directories.spare}/{self._number}"
            os.rename(directories.root, spare)
        except OSError:
            return False
        self._spare.append(spare)
        return True


def _built(root: str) -> str:
    """A fresh tree beside where it will be; what a crash may have left there goes."""
    unfinished = f"{root}.new"
    remove_tree(unfinished)
    os.mkdir(unfinished, ENTERED_BY_GROUP)
    os.chmod(unfinished, ENTERED_BY_GROUP)
    for name in (*TASK_DIRECTORIES, LOGS):
        os.mkdir(f"{unfinished}/{name}", PRIVATE)
    return unfinished


def _is_blank(path: str) -> bool:
    mode = stat.S_IMODE(os.lstat(path).st_mode)
    return mode == PRIVATE and not os.listdir(path) and not os.listxattr(path)


def _stamps(directories: RunDirectories) -> Stamps:
    return tuple(os.lstat(path).st_ctime_ns for path in directories.of_task())


def remove_tree(path: str) -> None:
    """Remove a directory and all below it. Blocks.

    A task may leave trees deeper than a recursion: rm walks them by descriptors.
    """
    with suppress(FileNotFoundError):
        try:
            shutil.rmtree(path)
        except FileNotFoundError:
            raise
        except (RecursionError, OSError):
            subprocess.run(["rm", "-rf", "--", path], check=False, capture_output=True)
