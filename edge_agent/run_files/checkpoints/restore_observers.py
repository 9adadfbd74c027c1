"""The `RestoreObserver` of each run. It must exist before the program can replace a file."""

import math

from edge_agent.domain.events import RunKey
from edge_agent.run_files.checkpoints.disk import TaskDisk
from edge_agent.run_files.checkpoints.disk_rules import started_ns
from edge_agent.run_files.checkpoints.restore import Restored
from edge_agent.run_files.checkpoints.restore_use import RestoreObserver
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.supervisor.machine.project_quota import ProjectQuota
from serverlib.model.agent_session import StartRun


class RestoreObservers:
    """The observers of this node's runs."""

    def __init__(self) -> None:
        self._observers: dict[RunKey, RestoreObserver] = {}

    def start(self, command: StartRun, work: WorkDirectory) -> None:
        """Observe a run whose snapshot has just been put in place. Blocks."""
        key = RunKey(command.task, command.token)
        self.release(key)
        self._observers[key] = _observe(command, TaskDisk(command, work))

    def get(self, command: StartRun, disk: TaskDisk) -> RestoreObserver:
        """Return the observer of a started run. After a restart of the agent, it is new. Blocks."""
        key = RunKey(command.task, command.token)
        if key not in self._observers:
            self._observers[key] = _observe(command, disk)
        return self._observers[key]

    def release(self, key: RunKey) -> None:
        """Stop observing a run."""
        if observer := self._observers.pop(key, None):
            observer.close()


def _observe(command: StartRun, disk: TaskDisk) -> RestoreObserver:
    directories = disk.directories
    spare_bytes = math.inf
    # A deleted file counts against a quota while it is open, and the next save needs space too.
    if command.checkpoint is not None and ProjectQuota.of(directories.checkpoint) is not None:
        spare_bytes = (command.disk - command.checkpoint.size) / 2
    restored = Restored.read(directories)
    since_ns = started_ns(command, directories) or 0
    return RestoreObserver(disk.reader, restored.watched, since_ns, spare_bytes, restored.files)
