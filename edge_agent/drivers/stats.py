"""Measure the current resource usage of a run, for `intertie task top`."""

import asyncio
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.domain.events import RunKey
from edge_agent.drivers import translate
from edge_agent.drivers.start_spec import disk_limit_bytes
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.node_disk.directories import Directories
from edge_agent.supervisor.logs import LogReader
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.model.debug import DeviceStats, RankStats
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device
from serverlib.model.agent_session import StartRun

WINDOW_S = 1.0
"""The CPU usage is the average over this time."""


class StatsReader:
    """Reads the supervisor's counters, the devices' meters and the age of the logs."""

    def __init__(
        self,
        node: str,
        supervisor: SupervisorSession,
        directories: Directories,
        devices: Sequence[Device],
        monitor: DeviceMonitor,
        clock: Clock,
    ) -> None:
        self._node = node
        self._supervisor = supervisor
        self._directories = directories
        self._devices: Mapping[int, Device] = {device.index: device for device in devices}
        self._monitor = monitor
        self._clock = clock

    async def read(self, command: StartRun, window_s: float = WINDOW_S) -> RankStats:
        """Measure a running process. Raises NODE_UNREACHABLE if the supervisor does not answer."""
        key = RunKey(command.task, command.token)
        fields = translate.run_fields(key, command.run)
        before = await self._supervisor.call("usage", fields)
        await asyncio.sleep(window_s)
        after = await self._supervisor.call("usage", fields)
        usage, cpu = after["usage"], None
        if None not in (usage["cpu_ns"], before["usage"]["cpu_ns"]):
            used_ns = max(0, usage["cpu_ns"] - before["usage"]["cpu_ns"])
            cpu = 1000 * used_ns // max(1, after["boot_ns"] - before["boot_ns"])
        return RankStats(
            rank=command.rank,
            node=self._node,
            cpu_millis=cpu,
            cpu_limit_millis=command.cpu,
            memory_bytes=usage["memory_bytes"],
            memory_limit_bytes=command.memory,
            disk_bytes=usage["disk_bytes"],
            pids=usage["pids"],
            oom_kills=usage["oom_kills"] or 0,
            output_age_ms=self._output_age_ms(key),
            devices=tuple(self._device_stats(i) for i in command.devices if i in self._devices),
        )

    async def free_disk_bytes(self, command: StartRun) -> int:
        """Return how much a run may still write, as of the last measurement. Raises as `read`."""
        if not command.disk:
            return sys.maxsize
        key = RunKey(command.task, command.token)
        answer = await self._supervisor.call("usage", translate.run_fields(key, command.run))
        limit = disk_limit_bytes(command, self._directories.for_run(key))
        return max(0, limit - int(answer["usage"]["disk_bytes"] or 0))

    def _device_stats(self, index: int) -> DeviceStats:
        device = self._devices[index]
        sample = self._monitor.samples().get(index, DeviceSample(uuid="", error="no sample yet"))
        return DeviceStats(
            index=index,
            model=device.model,
            utilization_percent=_rounded(sample.utilization_percent),
            memory_bytes=sample.memory_used_bytes,
            memory_total_bytes=device.memory,
            temperature_c=_rounded(sample.temperature_c),
            power_mw=_rounded(sample.power_w, 1000),
            error=sample.error,
        )

    def _output_age_ms(self, key: RunKey) -> int | None:
        written_ms = []
        for stream in ("stdout", "stderr"):
            with suppress(OSError, IndexError):
                newest = LogReader(self._directories.for_run(key).log(stream)).segments()[-1]
                written_ms.append(Path(newest.path).stat().st_mtime_ns // NS_PER_MS)
        return max(0, self._clock.now().utc_ms - max(written_ms)) if written_ms else None


def _rounded(reading: float | None, factor: int = 1) -> int | None:
    return None if reading is None else round(reading * factor)
