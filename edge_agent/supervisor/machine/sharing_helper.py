"""Follow the helper that gives a rank its shared directories (`container/sharing.py`).

A rank that succeeds or is stopped ends only with its helper, because the other ranks may still
write to rank 0. A rank whose helper fails is killed, and never counts as a success.
"""

import os
import signal

from edge_agent.supervisor.container.sharing import COMMAND_ENDED, COMMAND_SUCCEEDED, STOPPING
from edge_agent.supervisor.domain.events import Exited
from edge_agent.supervisor.machine import procfs


class SharingHelper:
    """The helper of one run. `pid` is set while it is a child of the supervisor."""

    def __init__(self, *, outlives_command: bool) -> None:
        self.pid: int | None = None
        self.has_failed = False
        self._outlives_command = outlives_command
        self._is_stopping = False
        self._has_succeeded = False
        self._held: Exited | None = None

    def send(self, number: int) -> None:
        """Signal the helper, if it runs."""
        if self.pid is not None:
            os.kill(self.pid, number)

    def pids(self) -> set[int]:
        """Return the PIDs of the helper and its programs."""
        root = procfs.read_proc(self.pid) if self.pid is not None else None
        return {proc.pid for proc in procfs.tree(root)} if root else set()

    def on_started(self, pid: int) -> None:
        """Adopt the helper from the launcher."""
        self.pid = pid
        if self._is_stopping:
            self.send(STOPPING)

    def on_stop(self) -> None:
        """Note that the run is being stopped."""
        self._is_stopping = True
        self.send(STOPPING)

    def on_command_exit(self, exited: Exited) -> Exited | None:
        """Return the exit to report now, or None if it waits for the helper's."""
        if exited.code != 0 or self._is_stopping:
            return exited
        if self.has_failed:
            return exited._replace(code=None, signal=signal.SIGKILL)
        self._has_succeeded = True
        if self.pid is None or not self._outlives_command:
            return exited
        self._held = exited
        return None

    def on_idle(self) -> None:
        """Note that the task has no processes left."""
        self.send(COMMAND_SUCCEEDED if self._has_succeeded else COMMAND_ENDED)

    def on_exit(self, status: int) -> Exited | None:
        """Take the helper's wait status, and return the command's exit if that has waited."""
        self.pid = None
        self.has_failed = status != 0
        return self.on_command_exit(self._held) if self._held else None
