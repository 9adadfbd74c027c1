"""Start the supervisor as a process that outlives the agent.

The agent never stops a supervisor that has tasks, because that would kill them. Only a pilot does.
"""

import asyncio
import hashlib
import os
import signal
from contextlib import suppress
from pathlib import Path

from edge_agent.supervisor import launch
from edge_agent.supervisor.main import EXIT_ALREADY_RUNNING, EXIT_LOCKED, EXIT_SCHEMA
from intertie.base.programs import python_variables
from intertie.errors import IntertieError, Reason, error

LOG_NAME = "supervisor.log"
MAX_LOG_BYTES = 8 << 20


class SupervisorProcess:
    """Starts the supervisor of one state directory.

    Args:
        directory: The supervisor's state directory.
        cgroup: `auto`, `yielding`, `none`, or a delegated cgroup's directory (`delegation.py`).
        kill_ms: T_kill, the maximum time to kill a run and verify its death.
        node: A name for the node that is unique across federations.
        pilot_grace_ms: See `launch.command`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        cgroup: str,
        kill_ms: int,
        node: str,
        pilot_grace_ms: int | None = None,
    ) -> None:
        self._directory = directory
        self._node = hashlib.sha256(node.encode()).hexdigest()[:32]
        self._command = launch.command(
            str(directory),
            cgroup=cgroup,
            t_kill_ms=kill_ms,
            node=self._node,
            pilot_grace_ms=pilot_grace_ms,
        )
        self._pid = 0
        self.starts = 0
        """Number of supervisors that this agent process has started."""

    @property
    def socket_path(self) -> str:
        """Path of the supervisor's socket."""
        return launch.socket_path(str(self._directory))

    def ensure_running(self) -> None:
        """Start a supervisor, unless the last one started here is still running.

        If another supervisor holds the directory's lock, the new one exits immediately. That is not
        an error.

        Raises:
            IntertieError: CONFIG_INVALID if the supervisor cannot read the directory, or
                SESSION_TAKEN if this node has a supervisor with another directory.
        """
        if self._pid:
            status = self._poll()
            if status is None:
                return
            if status == EXIT_SCHEMA:
                raise error(
                    Reason.CONFIG_INVALID,
                    f"The supervisor cannot read {self._directory}; see {LOG_NAME} in it.",
                    remedy="Restore the directory, or start with an empty one.",
                )
            if status == EXIT_ALREADY_RUNNING:
                raise self._taken_error()
            if status == EXIT_LOCKED:
                return
        self._start()

    def _taken_error(self) -> IntertieError:
        other = launch.find_running(self._node)
        where = f"as pid {other.pid} with {other.state_dir}" if other else "on this host"
        action = f"kill {other.pid}" if other else "kill its pid"
        return error(
            Reason.SESSION_TAKEN,
            f"Another supervisor of this node is running {where}, and may have tasks.",
            remedy=(
                "Start the agent with that state_dir, or stop that supervisor and its tasks "
                f"first: {action}."
            ),
        )

    def _start(self) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = self._directory / LOG_NAME
        if path.exists() and path.stat().st_size > MAX_LOG_BYTES:
            path.replace(path.with_suffix(".log.1"))
        # subprocess.Popen is not used, because it warns when the child outlives the object.
        log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        null = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._pid = os.posix_spawn(
                self._command[0],
                self._command,
                python_variables(),
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, null, 0),
                    (os.POSIX_SPAWN_DUP2, log, 1),
                    (os.POSIX_SPAWN_DUP2, log, 2),
                ],
            )
        finally:
            os.close(log)
            os.close(null)
        self.starts += 1

    async def shut_down(self, timeout_s: float | None = None) -> None:
        """Stop a pilot's or a trial's supervisor, and wait until it has killed all tasks."""
        if self._pid:
            os.kill(self._pid, signal.SIGINT)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.is_running():  # noqa: ASYNC110 - no event reports the exit
                    await asyncio.sleep(0.01)

    def is_running(self) -> bool:
        """Return whether the last supervisor that was started here is still running."""
        return bool(self._pid) and self._poll() is None

    def reap(self) -> None:
        """Collect the exit status of the supervisor, if it was started here and has exited."""
        if self._pid:
            self._poll()

    def _poll(self) -> int | None:
        """Return the exit status, or None if the process is still running."""
        try:
            pid, status = os.waitpid(self._pid, os.WNOHANG)
        except ChildProcessError:
            pid, status = self._pid, 0  # already reaped elsewhere
        if not pid:
            return None
        self._pid = 0
        return os.waitstatus_to_exitcode(status)
