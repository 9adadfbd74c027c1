"""Put a snapshot in place between `run.setup` and the command.

The setup's wrapper creates `setup_ended`, and waits for `handover`, which is a script for it. All
state is in files, so a restarted agent continues. A task that fakes either file harms only its own
run, because no snapshot of it counts before the agent's private `started` exists.
"""

import asyncio
import os
import re
import shlex
import signal
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import RunKey
from edge_agent.domain.run import NodeRun
from edge_agent.domain.save_names import is_incidental
from edge_agent.domain.snapshot import quoted
from edge_agent.drivers import translate
from edge_agent.drivers.container import work_directory
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.node_disk.directories import Directories
from edge_agent.run_files.checkpoints.capture import in_thread_to_end
from edge_agent.run_files.checkpoints.disk_rules import restores_after_setup
from edge_agent.run_files.checkpoints.disk_swap import DiskSwap
from edge_agent.run_files.checkpoints.restore import Restored
from edge_agent.run_files.checkpoints.restore_observers import RestoreObservers
from edge_agent.run_files.contents.shared import shared_entries, sharing_status
from edge_agent.supervisor.container.sockets import init_pid
from edge_agent.supervisor.machine import procfs
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.tree.reader import RefusedError
from serverlib.model.agent_session import StartRun

_POLL_S = 0.25
_DELETED = " (deleted)"
_LOG_NAME = re.compile(r"(?<![a-z])(logs?|stdout|nohup)(?![a-z])")


class SetupHandover:
    """Restores the snapshots of the `running` runs whose setup has ended."""

    def __init__(
        self,
        directories: Directories,
        running: Callable[[], Sequence[tuple[NodeRun, StartRun]]],
        supervisor: SupervisorSession,
        bulkhead: Bulkhead,
        observers: RestoreObservers,
    ) -> None:
        self._observers = observers
        self._directories = directories
        self._running = running
        self._supervisor = supervisor
        self._bulkhead = bulkhead
        self._active: set[RunKey] = set()

    async def run(self) -> None:
        """Serve the runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(_POLL_S)
                for run, command in self._running():
                    if run.key not in self._active and self._is_due(run.key, command):
                        self._active.add(run.key)
                        tasks.create_task(self._serve(run, command))

    def _is_due(self, key: RunKey, command: StartRun) -> bool:
        if not restores_after_setup(command):
            return False
        paths = self._directories.for_run(key)
        if not all(map(os.path.lexists, (paths.restore_plan, paths.setup_ended))):
            return False
        # The setups of the other ranks write to this disk too.
        is_serving = command.rank == 0 and bool(shared_entries(command))
        return not is_serving or sharing_status(paths).have_setups_ended

    async def _serve(self, run: NodeRun, command: StartRun) -> None:
        # Without an answer of the supervisor, the next poll tries again. An ended run has no files.
        with self._bulkhead.catch(run.key, "staging"), suppress(IntertieError, FileNotFoundError):
            paused = await self._pause(run.key, command)
            await in_thread_to_end(self._hand_over, run, command, paused)
        self._active.remove(run.key)

    async def _pause(self, key: RunKey, command: StartRun) -> list[procfs.Proc]:
        """Stop all processes. Unlike a freeze, this needs no cgroup and outlasts the agent."""
        fields = translate.run_fields(key, command.run)
        seen, paused = set[int](), []
        while new := set((await self._supervisor.call("processes", fields))["pids"]) - seen:
            seen |= new
            for process in filter(None, map(procfs.read_proc, new)):
                procfs.send(process, signal.SIGSTOP)
                paused.append(process)
        return paused

    def _hand_over(self, run: NodeRun, command: StartRun, paused: Sequence[procfs.Proc]) -> None:
        directories = self._directories.for_run(run.key)
        script = ""
        try:
            if not Path(directories.started).exists():
                warnings = self._restore(run, command, paused)
                script = "".join(_print(f"warning: {warning}") for warning in warnings)
        except (OSError, RefusedError, IntertieError) as exc:
            script = _print(f"the snapshot was not restored, and is kept: {exc}") + "exit 1\n"
        partial = Path(f"{directories.restore_plan}.reply")
        partial.write_text(script, errors="replace")
        partial.chmod(0o644)
        with suppress(IsADirectoryError):  # The task has faked it.
            partial.replace(directories.handover)
        for process in paused:
            procfs.send(process, signal.SIGCONT)
        Path(directories.restore_plan).unlink()

    def _restore(self, run: NodeRun, command: StartRun, paused: Sequence[procfs.Proc]) -> list[str]:
        """Put the snapshot in place, and return warnings for the task's stderr."""
        directories = self._directories.for_run(run.key)
        work = work_directory(command, directories, self._directories.uid(run.slot, command))
        swap = DiskSwap(command, work, init_pid(directories.sandbox) if work.overlays else None)
        before = _deleted_outputs(paused)
        warnings = []
        rebuilt = swap.rebuilt_binaries()
        if command.checkpoint is not None and command.checkpoint.is_inherited:
            swap.apply(keep=set(rebuilt))  # The snapshot's builds may be of other source code.
        else:
            swap.apply()
            if rebuilt:
                warnings.append(
                    f"the snapshot has replaced {quoted(rebuilt)} of run.setup with an earlier "
                    "build, which may be for other hardware; to keep the new build, list it in "
                    "checkpoint.ignore"
                )
        self._observers.start(command, work)
        for file in sorted(_deleted_outputs(paused) - before):
            warning = (
                f"a process of run.setup has {file.name!a} open, which the snapshot has replaced; "
                "start it in run.command, or use checkpoint.ignore"
            )
            warnings.append(warning)
            if not (file.is_log or is_incidental(file.name)):
                restored = Restored.read(directories)
                changed(restored, gaps=(*restored.gaps, warning)).write(directories)
        return warnings


class _OpenFile(NamedTuple):
    """A file that a process can write to."""

    name: str
    is_log: bool


def _print(message: str) -> str:
    return f"printf '%s\\n' {shlex.quote(message)} >&2\n"


def _deleted_outputs(processes: Sequence[procfs.Proc]) -> set[_OpenFile]:
    """Return the deleted files that processes have open for writing."""
    files = set[_OpenFile]()
    for process in processes:
        with suppress(OSError), procfs.inspecting(process.pid):
            links = Path(f"/proc/{process.pid}/fd").iterdir()
            # The mode of such a link shows how the file was opened (proc(5)).
            names = {e.name: e.readlink().name for e in links if e.lstat().st_mode & stat.S_IWUSR}
            files.update(
                _OpenFile(name.removesuffix(_DELETED), _is_log(name, names))
                for name in names.values()
                if name.endswith(_DELETED)
            )
    return files


def _is_log(name: str, names_by_descriptor: Mapping[str, str]) -> bool:
    """Stdout can be a result, so it counts as a log only with the name of one."""
    is_stderr = name == names_by_descriptor.get("2")
    if name != names_by_descriptor.get("1"):
        return is_stderr
    return bool(_LOG_NAME.search(name)) or (is_stderr and name.endswith(f".out{_DELETED}"))
