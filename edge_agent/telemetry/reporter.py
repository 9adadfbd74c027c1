"""Smooth the readings of the devices and the host into the summary that heartbeats carry."""

import asyncio
import os
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from statistics import median_low

from edge_agent.devices.plugin import is_in_host_pid_namespace
from edge_agent.telemetry.coolant import CoolantSensor
from edge_agent.telemetry.host import read_pressure
from edge_agent.telemetry.host_usage import OwnerUsage
from edge_agent.telemetry.owner_processes import OwnerProcesses, desktop_limit
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device
from intertie.model.telemetry import MAX_READING, DeviceTelemetry, NodeTelemetry
from intertie.model.units import MIB

WINDOW = 5
"""A summary is the median of this many samples, which hides spikes and a run's last moments."""
_IDLE_BYTES = 1_536 * MIB
"""What an idle device may report as used. Older NVIDIA drivers include their reserved memory."""
_ASCEND_IDLE_BYTES = 4_096 * MIB
"""An idle Ascend 910B or 910C reports 2.8 to 3.4 GiB, whatever its size."""
_ASCEND_950_IDLE_BYTES = 7_168 * MIB
_OWNER_BYTES = 1_024 * MIB
_OWNER_UTILIZATION = 0.2
"""From either limit on, the region counts a device as the owner's (docs/tasks/compute-units.md)."""
_ASSUMED_LIMIT_C = 90
_ASSUMED_PCIE_BYTES_PER_S = 32 * 10**9
"""For a device that reports no limits: a common slowdown temperature, and PCIe 4.0 x16."""

_Readings = dict[str, float | None]


def _idle_bytes(device: Device) -> int:
    if device.vendor != "huawei":
        return _IDLE_BYTES
    return _ASCEND_950_IDLE_BYTES if "950" in device.model else _ASCEND_IDLE_BYTES


def _owner_bytes(device: Device, sample: DeviceSample, *, sees_all_processes: bool) -> int:
    """Return the memory that the owner holds on a device that has no run."""
    sizes = list((sample.processes or {}).values())
    # A size of 0 means that the driver knows the process but not its memory.
    is_list_complete = sees_all_processes and sample.processes is not None and all(sizes)
    # No driver needs half of a device. That is leaked memory, and a task would not fit beside it.
    limit = device.memory // 2 or _idle_bytes(device)
    if not is_list_complete:
        limit = min(limit, _idle_bytes(device))
    used = sample.memory_used_bytes or 0
    return max(sum(sizes), used if used > limit else 0)


@dataclass(eq=False)
class TelemetryReporter:
    """Keeps `summary` up to date.

    Attributes:
        samples: Returns the latest sample of each device, by index.
        allocated: Returns the indices of the devices that runs hold.
        supervisor: Returns the PID from which all processes of runs descend.
        with_host: Whether the summary includes the host.
        sees_all_processes: False in a container, where drivers list only its own processes.
        task_uids: The user IDs that only tasks have.
        is_paused: Returns whether lending is paused.
        on_update: Receives each new summary of the devices and the pause.
    """

    devices: Sequence[Device]
    samples: Callable[[], Mapping[int, DeviceSample]]
    allocated: Callable[[], Collection[int]]
    supervisor: Callable[[], int]
    with_host: bool
    host_usage: OwnerUsage | None = None
    sees_all_processes: bool = field(default_factory=is_in_host_pid_namespace)
    coolant: Sequence[CoolantSensor] = ()
    task_uids: Collection[int] = ()
    is_paused: Callable[[], bool] = lambda: False
    on_update: Callable[[NodeTelemetry], None] = lambda _: None

    def __post_init__(self) -> None:
        self.summary = NodeTelemetry()
        self._owners = {d.index: OwnerProcesses(d, self.task_uids) for d in self.devices}
        self._seen: dict[int, DeviceSample] = {}
        self._windows = defaultdict[int, deque[_Readings]](lambda: deque(maxlen=WINDOW))

    async def start(self) -> None:
        """Wait up to 5 s for the first samples."""
        for _ in range(100):
            if len(self.samples()) < len(self.devices):
                await asyncio.sleep(0.05)
        self.update()

    def free_devices(self) -> list[int]:
        """Return the indexes of the devices that the owner leaves free."""
        return [
            device.index
            for device in self.summary.devices
            if device.owner_memory < _OWNER_BYTES
            and device.owner_utilization < _OWNER_UTILIZATION
            and not device.has_owner_process
        ]

    async def run(self) -> None:
        """Update the summary until cancelled."""
        await asyncio.gather(self._follow_samples(), self._follow_host(), self._follow_coolant())

    async def _follow_coolant(self) -> None:
        while self.coolant:
            for sensor in self.coolant:
                sensor.poll()
            await asyncio.sleep(10)

    async def _follow_host(self) -> None:
        window: deque[tuple[int, int]] = deque(maxlen=3)
        while self.host_usage is not None:
            roots = os.getpid(), self.supervisor() or os.getpid()
            window.append(await asyncio.to_thread(self.host_usage.read, roots))
            cpu = median_low(cpu for cpu, _ in window)
            memory = median_low(memory for _, memory in window)
            self.summary = changed(self.summary, owner_cpu=cpu, owner_memory=memory)
            await asyncio.sleep(10)

    async def _follow_samples(self) -> None:
        for second in count(1):
            await asyncio.sleep(1)
            if self.devices or second % 10 == 0 or self.summary.is_paused or self.is_paused():
                self.update()

    def update(self) -> None:
        """Add the latest samples to the summary."""
        samples = self.samples()
        held = self.allocated()
        devices = []
        for device in self.devices:
            window = self._windows[device.index]
            owner = self._owners[device.index]
            sample = samples.get(device.index)
            if sample is not None and not sample.error:
                if sample is not self._seen.get(device.index):  # Sampling can be slower than this.
                    self._seen[device.index] = sample
                    if self.sees_all_processes:
                        owner.update(sample, self.supervisor())
                    window.append(_load(device, sample) | self._owner_use(device, sample, held))
            elif window:  # The readings age out, but nothing shows that the owner has left.
                window.append({k: v for k, v in window[-1].items() if k.startswith("owner")})
            load = DeviceTelemetry(index=device.index, has_owner_process=owner.is_computing)
            devices.append(changed(load, **_medians(window)))
        pressure = read_pressure() if self.with_host else {}
        host = {f"{name}_pressure": round(value, 2) for name, value in pressure.items()}
        headrooms = (sensor.headroom for sensor in self.coolant)
        coolant = min((each for each in headrooms if each is not None), default=None)
        self.summary = changed(
            self.summary,
            devices=tuple(devices),
            coolant_headroom=coolant,
            is_paused=self.is_paused(),
            **host,
        )
        self.on_update(self.summary)

    def _owner_use(self, device: Device, sample: DeviceSample, held: Collection[int]) -> _Readings:
        processes = sample.processes or {}
        graphics = sum(processes.get(pid, 0) for pid in sample.graphics_pids)
        desktop = graphics if graphics <= desktop_limit(device) else 0
        if device.index in held:  # Vendors do not split utilization by process.
            memory = sum(processes.get(pid, 0) for pid in self._owners[device.index].names)
            return {"owner_memory": memory - desktop, "owner_utilization": 0}
        memory = _owner_bytes(device, sample, sees_all_processes=self.sees_all_processes)
        # AMD's driver does not list the programs that only draw.
        has_user = memory or (sample.memory_used_bytes or 0) > _idle_bytes(device)
        percent = sample.utilization_percent if has_user else 0
        return {"owner_memory": memory - desktop, "owner_utilization": (percent or 0) / 100}


def _medians(window: Collection[_Readings]) -> dict[str, float]:
    """Return the median of each reading that the window has, within its valid range."""
    medians = {}
    for name in {name for readings in window for name in readings}:
        values = [value for readings in window if (value := readings.get(name)) is not None]
        if values:
            medians[name] = min(max(0, median_low(values)), MAX_READING.get(name, 1))
    return medians


def _load(device: Device, sample: DeviceSample) -> _Readings:
    def ratio(value: float | None, whole: float) -> float | None:
        return round(value / whole, 2) if value is not None and whole else None

    reasons = sample.throttling
    rates = (sample.pcie_rx_bytes_per_s, sample.pcie_tx_bytes_per_s)
    traffic = max((rate for rate in rates if rate is not None), default=None)
    limit_c = sample.temperature_limit_c or _ASSUMED_LIMIT_C
    return {
        "utilization": ratio(sample.utilization_percent, 100),
        "memory": ratio(sample.memory_used_bytes, device.memory),
        "memory_bandwidth": ratio(sample.memory_bandwidth_percent, 100),
        "power": None if reasons is None else float("power" in reasons),
        "throttled": None if reasons is None else float(bool(set(reasons) - {"power"})),
        "temperature": sample.temperature_c,
        "clock": sample.clock_mhz,
        "pcie": ratio(traffic, sample.pcie_max_bytes_per_s or _ASSUMED_PCIE_BYTES_PER_S),
        "thermal_headroom": limit_c - sample.temperature_c if sample.temperature_c else None,
    }
