"""Stop a run that uses more device memory than its soft share.

NVML reports the memory of each process. It is read in a subprocess, because it can hang on a
failing GPU. The subprocess exists only while some run has a soft share.
"""

import asyncio
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

import msgspec

from edge_agent.domain.events import DeviceMemoryExceeded, EventSink, RunKey
from edge_agent.drivers import translate
from edge_agent.drivers.devices import soft_share
from edge_agent.drivers.supervisor_session import SupervisorSession
from intertie.capability.simulated import is_simulated
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.pool import Device
from intertie.model.units import format_bytes
from intertie.telemetry.logs import logger

INTERVAL_S = 1.0
_TIMEOUT_S = 30.0
_RETRY_S = 10.0
_MAX_ANSWER = 1 << 22
_MIB = 1 << 20
_log = logger(__name__)


class MemoryWatchdog:
    """Posts `DeviceMemoryExceeded` for runs that are above their limit.

    Args:
        devices: The node's accelerators.
        running: Returns the start commands of the runs that have processes.
        supervisor: Knows which processes belong to a run.
        post: The core's event queue.
    """

    def __init__(
        self,
        devices: Sequence[Device],
        running: Callable[[], Iterable[StartRun]],
        supervisor: SupervisorSession,
        post: EventSink,
    ) -> None:
        self._devices = {
            d.index: d for d in devices if d.vendor == "nvidia" and not is_simulated(d)
        }
        self._running = running
        self._supervisor = supervisor
        self._post = post
        self._reader: asyncio.subprocess.Process | None = None
        self._pids: dict[RunKey, frozenset[int]] = {}
        self._listed: set[int] = set()

    async def run(self) -> None:
        """Check the runs until cancelled."""
        try:
            while self._devices:
                await asyncio.sleep(INTERVAL_S)
                try:
                    await self._check()
                except (OSError, ValueError, msgspec.MsgspecError, IntertieError) as error:
                    _log.warning("device memory limits are not enforced", error=repr(error))
                    await self._close_reader()
                    await asyncio.sleep(_RETRY_S)
        finally:
            await self._close_reader()

    async def _check(self) -> None:
        shares = [(c, share) for c in self._running() if (share := soft_share(c, self._devices))]
        if not shares:
            await self._close_reader()
            return
        uuids = sorted({device.uuid for _, (device, _) in shares})
        memory = await self._read(uuids)
        await self._find_owners([command for command, _ in shares], memory)
        for command, (device, limit) in shares:
            key, by_pid = RunKey(command.task, command.token), Counter(memory.get(device.uuid, {}))
            if (used := sum(by_pid[pid] for pid in self._pids[key])) > limit:
                message = (
                    f"it used {format_bytes(-(-used // _MIB) * _MIB)} of device memory, but its "
                    f"share is {format_bytes(limit // _MIB * _MIB)}; raise resources.accelerators."
                    "fraction or memory, or use less"
                )
                self._post(DeviceMemoryExceeded(key=key, message=message))
        if unread := set(uuids) - memory.keys():
            _log.warning("device memory limits are not enforced", devices=sorted(unread))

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

    async def _read(self, uuids: Sequence[str]) -> dict[str, dict[int, int]]:
        if self._reader is None:
            self._reader = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "edge_agent.fingerprint.nvidia.processes"),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                limit=_MAX_ANSWER,
            )
        requests, answers = self._reader.stdin, self._reader.stdout
        assert requests is not None, "it was started with pipes"
        assert answers is not None, "it was started with pipes"
        requests.write(msgspec.json.encode(uuids) + b"\n")
        async with asyncio.timeout(_TIMEOUT_S):
            line = await answers.readline()
        return msgspec.json.decode(line, type=dict[str, dict[int, int]])

    async def _close_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            # A process that hangs in the driver cannot be killed, so do not wait for ever.
            with suppress(ProcessLookupError, TimeoutError):
                reader.kill()
                async with asyncio.timeout(INTERVAL_S):
                    await reader.communicate()
