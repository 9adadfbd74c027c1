"""Create and remove the directory trees of runs.

Removal blocks on the disk, so it runs in a dedicated thread.
"""

# ruff: noqa: PTH101, PTH102, PTH104, PTH112, PTH208 - a Path costs more than the call

import os
import queue
import threading
from collections.abc import Iterable
from pathlib import Path

import msgspec

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import (
    LOGS,
    PRIVATE,
    TASK_DIRECTORIES,
    Directories,
    RunDirectories,
)
from edge_agent.node_disk.host_accounts import HostAccount
from edge_agent.supervisor.machine import project_quota
from intertie.base.logs import logger
from intertie.base.removal import delete_tree
from serverlib.model.agent_session import StartRun

ROOT_MODE = 0o750
"""Mode of a tree's root directory, which belongs to the run's group. Other tasks cannot enter it,
regardless of the modes that the task sets on its own directories.
"""


_log = logger(__name__)


class RunTrees:
    """The directory trees of a node's runs. Call `start` before `discard`.

    With `has_quotas`, each run gets a project, which the supervisor limits (`project_quota`).
    """

    def __init__(self, directories: Directories, *, has_quotas: bool = False) -> None:
        self._directories = directories
        self._has_quotas = has_quotas
        self._queue: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the removal thread."""
        self._thread = threading.Thread(target=self._remove_all, name="removals", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Finish the queued removals. Blocks."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    def create(
        self,
        key: RunKey,
        slot: int,
        command: StartRun | None = None,
        account: HostAccount | None = None,
    ) -> RunDirectories:
        """Create the directories of a run, owned by its user. Existing ones are left unchanged.

        Raises:
            IntertieError: INVALID_FIELD if the task name is invalid.
            OSError: A directory cannot be created.
        """
        directories = self._directories.for_run(key)
        if not os.path.isdir(directories.root):
            tree = RunDirectories(_build_tree(directories.root))
            uid = self._directories.uid(slot, command)
            if uid is not None:
                # With the group of an account, other users of the host could enter the tree.
                gid = self._directories.uid(slot) if account else uid
                os.chown(tree.root, -1, gid or uid, follow_symlinks=False)
                if account is not None:
                    uid = account.uid
                    Path(tree.account).write_bytes(msgspec.json.encode(account))
                for path in tree.task_owned():
                    os.chown(path, uid, account.gid if account else uid, follow_symlinks=False)
            if self._has_quotas and not project_quota.why_unavailable(tree.root):
                project_quota.assign(tree.task_owned())
            # The rename is atomic, so a crash cannot leave an incomplete tree under this name.
            os.rename(tree.root, directories.root)
        return directories

    def discard(self, key: RunKey) -> None:
        """Queue a run's tree for removal. All processes of the run must be dead."""
        self._queue.put(self._directories.for_run(key).root)

    def discard_unknown(self, known: Iterable[RunKey]) -> None:
        """Queue the trees of all other runs for removal. A crash can leave those behind. Blocks."""
        roots = {self._directories.for_run(key).root for key in known}
        for name in os.listdir(self._directories.runs):
            root = f"{self._directories.runs}/{name}"
            if root not in roots:
                self._queue.put(root)

    def _remove_all(self) -> None:
        while (root := self._queue.get()) is not None:
            try:
                remove_tree(root)
            except Exception:  # noqa: BLE001 - the trees of other runs must still be removed
                _log.exception("cannot remove a directory", path=root)


def _build_tree(root: str) -> str:
    """Build a new tree next to `root`, replacing one that a crash left unfinished."""
    unfinished = f"{root}.new"
    remove_tree(unfinished)
    os.mkdir(unfinished, ROOT_MODE)
    os.chmod(unfinished, ROOT_MODE)
    for name in (*TASK_DIRECTORIES, LOGS):
        os.mkdir(f"{unfinished}/{name}", PRIVATE)
    return unfinished


def remove_tree(path: str) -> None:
    """Remove a tree as `delete_tree` does, and log an error if something stays. Blocks."""
    try:
        delete_tree(path)
    except OSError as exc:
        _log.error("cannot remove a directory", path=path, why=str(exc)[:500])
