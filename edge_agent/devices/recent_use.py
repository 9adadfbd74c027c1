"""The recent readings of the node's devices, from which the usage samples of runs are filled."""

from collections import defaultdict, deque
from statistics import fmean
from typing import NamedTuple

from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import WHOLE
from serverlib.model.agent_session import StartRun, UsageSample

_MAX_READINGS = 2_000
"""More than a minute of readings, also for a device with 30 shares."""


class _Reading(NamedTuple):
    """`task` is set if it covers only that task's share of the device."""

    at_ms: int
    utilization_percent: float | None
    memory_bytes: int | None
    task: str = ""


class RecentDeviceUse:
    """Keeps readings in memory. A sample from before a restart of the agent gets none."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._readings = defaultdict[int, deque[_Reading]](lambda: deque(maxlen=_MAX_READINGS))

    def add(self, index: int, sample: DeviceSample) -> None:
        """Store a reading of a whole device."""
        reading = _Reading(sample.at_ms, sample.utilization_percent, sample.memory_used_bytes)
        self._readings[index].append(reading)

    def add_share(self, index: int, task: str, memory_bytes: int) -> None:
        """Store the memory that the processes of a task now have on a shared device."""
        self._readings[index].append(_Reading(self._clock.now().utc_ms, None, memory_bytes, task))

    def fill(self, command: StartRun, sample: UsageSample) -> UsageSample:
        """Return a sample with the mean utilization and the peak memory of the run's devices.

        The readings of a shared device include other tenants, so a share gets only its own memory.
        """
        task = command.task if 0 < command.device_share < WHOLE else ""
        readings = [
            each
            for index in command.devices
            for each in self._readings[index]
            if sample.start_ms <= each.at_ms < sample.end_ms and each.task == task
        ]
        percents = [r.utilization_percent for r in readings if r.utilization_percent is not None]
        sizes = [r.memory_bytes for r in readings if r.memory_bytes is not None]
        return changed(
            sample,
            device_utilization=fmean(percents) / 100 if percents else None,
            device_memory=max(sizes, default=None),
        )
