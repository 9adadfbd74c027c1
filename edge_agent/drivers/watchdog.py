"""Stop a run that shares a device and uses more of its memory than it requested."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence

from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.domain.events import DeviceMemoryExceeded, EventSink, RunKey
from edge_agent.drivers import translate
from edge_agent.drivers.devices import soft_share
from edge_agent.drivers.supervisor_session import SupervisorSession
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.pool import Device
from intertie.model.units import (
    MIB,
    format_bytes,
)
from serverlib.model.agent_session import StartRun

INTERVAL_S = 1.0
_log = logger(__name__)


class MemoryWatchdog:
    """Posts `DeviceMemoryExceeded` for runs that are above their limit.

    Args:
        devices: The node's accelerators.
        monitor: Reports the device memory of each process.
        running: Returns the start commands of the runs that have processes.
        supervisor: Knows which processes belong to a run.
        post: The core's event queue.
    """

    def __init__(
        self,
        devices: Sequence[Device],
        monitor: DeviceMonitor,
        running: Callable[[], Iterable[StartRun]],
        supervisor: SupervisorSession,
        post: EventSink,
    ) -> None:
        self._devices = {device.index: device for device in devices}
        self._monitor = monitor
        self._running = running
        self._supervisor = supervisor
        self._post = post
        self._unread: set[str] = set()
        self._pids: dict[RunKey, frozenset[int]] = {}
        self._listed: set[int] = set()

    async def run(self) -> None:
        """Check the runs until cancelled."""
        while self._devices:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self._check()
            except IntertieError as error:
                _log.warning("device memory limits are not enforced", error=repr(error))

    async def _check(self) -> None:
        shares = [(c, share) for c in self._running() if (share := soft_share(c, self._devices))]
        uuids = {device.uuid for _, (device, _) in shares}
        memory = {
            sample.uuid: sample.processes
            for sample in self._monitor.samples().values()
            if sample.uuid in uuids and sample.processes is not None
        }
        await self._find_owners([command for command, _ in shares], memory)
        for command, (device, limit) in shares:
            key, by_pid = RunKey(command.task, command.token), Counter(memory.get(device.uuid, {}))
            used = sum(by_pid[pid] for pid in self._pids[key])
            if device.uuid in memory:
                self._monitor.recent_use.add_share(device.index, command.task, used)
            if used > limit:
                message = (
                    f"it used {format_bytes(-(-used // MIB) * MIB)} of device memory, but its "
                    f"share is {format_bytes(limit // MIB * MIB)}; raise resources.accelerators."
                    "fraction or memory, or use less"
                )
                self._post(DeviceMemoryExceeded(key=key, message=message))
        if (unread := uuids - memory.keys()) - self._unread:
            _log.warning("device memory limits are not enforced", devices=sorted(unread))
        self._unread = unread

    async def _find_owners(
        self, commands: Sequence[StartRun], memory: Mapping[str, Mapping[int, int]]
    ) -> None:
        """Ask for the PIDs of the runs, but only if a device has a new process or a run is new."""
        listed = {pid for by_pid in memory.values() for pid in by_pid}
        known, pids = self._pids if listed <= self._listed else {}, {}
        for command in commands:
            key = RunKey(command.task, command.token)
            if key in known:
                pids[key] = known[key]
                continue
            fields = translate.run_fields(key, command.run)
            pids[key] = frozenset((await self._supervisor.call("processes", fields))["pids"])
        self._pids, self._listed = pids, listed
