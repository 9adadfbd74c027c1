"""Report uses of a shared directory that do not mean what their program expects.

Only /proc is read here, because an access to the mount itself could wait for rank 0.
"""

import asyncio
import re
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from edge_agent.domain.events import ConditionChanged, EventSink, RunKey
from edge_agent.drivers import translate
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.run_files.directories import Directories
from edge_agent.run_files.shared import shared_entries, sharing_status
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.supervisor.container.sharing import shared_devices
from edge_agent.supervisor.container.sockets import init_pid
from edge_agent.supervisor.machine import procfs
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.run_conditions import ConditionKind

_INTERVAL_S = 2
_REST_FACTOR = 100


@dataclass(eq=False)
class SharedFileMonitor:
    """Posts the conditions about the shared directories of the `running` runs."""

    running: Callable[[], Iterable[StartRun]]
    supervisor: SupervisorSession
    directories: Directories
    post: EventSink
    bulkhead: Bulkhead
    _cpu_s: float = 0.0

    async def run(self) -> None:
        """Check the runs until cancelled."""
        while True:
            await asyncio.sleep(max(_INTERVAL_S, self._cpu_s * _REST_FACTOR))
            self._cpu_s = 0
            for command in list(filter(shared_entries, self.running())):
                key = RunKey(command.task, command.token)
                # The run may end at any moment.
                with self.bulkhead.catch(key, "diagnosis"), suppress(OSError, IntertieError):
                    await self._check(key, command)

    async def _check(self, key: RunKey, command: StartRun) -> None:
        directories = self.directories.for_run(key)
        status = await asyncio.to_thread(sharing_status, directories)
        if command.rank == 0:
            if status.outlives_command:
                remedy = "to stop them when rank 0 ends, set gang.end_with_rank0"
                self._report(key, ConditionKind.ONLY_SERVING, remedy)
            return
        reply = await self.supervisor.call("processes", translate.run_fields(key, command.run))
        use = await asyncio.to_thread(self._find_mapping, directories.sandbox, reply["pids"])
        self._report(key, ConditionKind.SHARED_LOCK, status.warning or use)

    def _report(self, key: RunKey, kind: ConditionKind, detail: str) -> None:
        if detail:
            self.post(ConditionChanged(key=key, kind=kind, detail=detail))

    def _find_mapping(self, sandbox: str, pids: Sequence[int]) -> str:
        """Describe a writable mapping on the rank's mounts, or return "". Blocks."""
        started_s = time.thread_time()
        devices = shared_devices(init_pid(sandbox))
        use = ""
        for pid in pids if devices else ():
            with suppress(OSError), procfs.inspecting(pid):
                maps = Path(f"/proc/{pid}/maps").read_bytes()
                if found := re.search(rb" rw.s \S+ (?:%b) \d+ +(.*)" % devices, maps):
                    name = found[1].decode(errors="replace")[-200:]
                    use = f"it has mapped {name!r} for writing; give each rank its own file"
        self._cpu_s += time.thread_time() - started_s
        return use
