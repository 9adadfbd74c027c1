"""Discover and watch the node's devices from the agent, without calling any vendor's code."""

import asyncio
import os
import signal
import subprocess
import sys
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import chain, pairwise
from pathlib import Path

import msgspec

from edge_agent.devices.inventory import Discovery, NodeDevices, order_plugins
from edge_agent.devices.plugin import SIMULATED, PluginError, find_plugins
from edge_agent.devices.readings import LOST, ConditionDetector
from edge_agent.devices.recent_use import RecentDeviceUse
from edge_agent.devices.worker import PluginReport
from intertie.base.backoff import Backoff
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.identity.files import write_private
from intertie.model.devices import DeviceEvent, DeviceSample
from intertie.model.pool import Device
from serverlib.model.agent_session import StartRun, UsageSample
from serverlib.rules.capability.simulated import SETTINGS_VARIABLE, Simulation

START_TIMEOUT_S = scaled(60.0)
SAMPLE_TIMEOUT_S = scaled(15.0)
MIN_BACKOFF_S, MAX_BACKOFF_S = 0.5, 15.0
MAX_EVENTS = 1_024
ORDER_FILE = "device-plugins"
"""In the state directory: the plug-ins that have had devices, in the order of their indexes."""
_MAX_REPORT_BYTES = 1 << 22
_log = logger(__name__)


class DeviceMonitor:
    """Runs one worker process per vendor that has devices, and restarts it with back-off.

    Args:
        clock: Gives samples and events their time.
        simulation: Use these simulated devices and no real ones.
    """

    def __init__(self, clock: Clock, simulation: Simulation | None = None) -> None:
        self.devices = NodeDevices()
        self.recent_use = RecentDeviceUse(clock)
        self._clock = clock
        self._simulation = simulation
        self._samples: dict[int, DeviceSample] = {}
        self._power = defaultdict[int, deque[tuple[int, float]]](lambda: deque(maxlen=600))
        self._events: deque[DeviceEvent] = deque(maxlen=MAX_EVENTS)
        self._detectors: dict[int, ConditionDetector] = defaultdict(ConditionDetector)
        self._subscribers: list[Callable[[DeviceEvent], None]] = []

    def samples(self) -> Mapping[int, DeviceSample]:
        """Return the latest sample of each device, by index. It is empty at first."""
        return self._samples

    def has_outdated_health(self) -> bool:
        """Return whether a device has become unavailable, or has recovered, since its discovery."""
        for device in chain.from_iterable(self.devices.by_plugin.values()):
            sample = self._samples.get(device.index)
            if sample is None or sample.error or sample.conditions:
                continue  # The region quarantines a device with errors.
            if device.healthy == bool(sample.unavailable):
                return True
        return False

    def with_device_use(self, command: StartRun, sample: UsageSample) -> UsageSample:
        """Return a recent sample of a run with what its devices have used."""
        energy_mj = self.energy_mj(command.devices, sample.start_ms, sample.end_ms)
        return changed(self.recent_use.fill(command, sample), energy_mj=energy_mj)

    def energy_mj(self, devices: Sequence[int], start_ms: int, end_ms: int) -> int:
        """Return the millijoules that devices used between two recent UTC times.

        A power reading counts until the next one. Time without a reading counts as zero.
        """
        total = 0.0
        for index in devices:
            for (since_ms, watts), (until_ms, _) in pairwise([*self._power[index], (end_ms, 0.0)]):
                total += watts * max(0, min(until_ms, end_ms) - max(since_ms, start_ms))
        return round(total)

    def events(self, since_ms: int = 0) -> list[DeviceEvent]:
        """Return the recent events from a UTC time on, oldest first."""
        return [event for event in self._events if event.at_ms >= since_ms]

    def subscribe(self, callback: Callable[[DeviceEvent], None]) -> None:
        """Call `callback` in the event loop for each new event. It must not block."""
        self._subscribers.append(callback)

    async def discover(self, state_dir: str | Path | None = None) -> None:
        """Set `devices` to the result of `find_devices`. Call this before `run`."""
        self.devices = await self.find_devices(state_dir)
        if problems := self.devices.problems:
            _log.warning("devices not found", why=problems)

    async def find_devices(self, state_dir: str | Path | None = None) -> NodeDevices:
        """Ask all plug-ins for their devices. This does not change the monitored ones.

        Args:
            state_dir: Where to store the order of the vendors. Runs hold device indexes across
                restarts of the agent, so another vendor's driver must not shift them.
        """
        found = await discover_devices(self._simulation)
        order = []
        if state_dir is not None and self._simulation is None:
            order = await asyncio.to_thread(_update_order, Path(state_dir, ORDER_FILE), found)
        return NodeDevices(found, order)

    async def run(self) -> None:
        """Watch the devices until cancelled. Returns at once on a node that has none."""
        async with asyncio.TaskGroup() as group:
            for plugin, devices in self.devices.by_plugin.items():
                group.create_task(self._supervise(plugin, devices))

    async def _supervise(self, plugin: str, devices: Sequence[Device]) -> None:
        loop = asyncio.get_running_loop()
        backoff = Backoff(MIN_BACKOFF_S, MAX_BACKOFF_S)
        while True:
            started = loop.time()
            try:
                await self._watch(plugin, devices)
            except PluginError as error:
                _log.warning("restarting the device monitor", plugin=plugin, error=str(error))
                for device in devices:
                    self._set_unreadable(device, f"{plugin}: {error}")
            if loop.time() - started > 2 * START_TIMEOUT_S:
                backoff.reset()
            await backoff.wait()

    async def _watch(self, plugin: str, devices: Sequence[Device]) -> None:
        uuids = [device.uuid for device in devices]
        async with _worker(self._simulation, "monitor", plugin, *uuids) as (process, timeout):
            while True:
                report = await _read(process)
                for event in report.events:
                    for device in devices:
                        if event.uuid in (device.uuid, device.parent or device.uuid):
                            self._publish(self._stamped(event, device))
                if report.samples is not None:
                    timeout.reschedule(asyncio.get_running_loop().time() + SAMPLE_TIMEOUT_S)
                    samples = {sample.uuid: sample for sample in report.samples}
                    for device in devices:
                        self._update(device, samples.get(device.uuid))

    def _update(self, device: Device, sample: DeviceSample | None) -> None:
        """Store a sample, and publish each condition that the previous one did not have."""
        lost = self._missing_file(device)
        if sample is None:
            lost = lost or LOST
            sample = DeviceSample(uuid=device.uuid, error=lost.message)
        if lost is not None:
            sample = changed(sample, conditions=(lost, *sample.conditions))
        sample = changed(sample, at_ms=self._clock.now().utc_ms)
        self._power[device.index].append((sample.at_ms, sample.power_w or 0.0))
        self.recent_use.add(device.index, sample)
        previous = self._samples.get(device.index)
        known = {each.code: each for each in previous.conditions} if previous else {}
        conditions = tuple(
            known.get(each.code) or self._stamped(each, device)
            for each in self._detectors[device.index].conditions(sample)
        )
        self._samples[device.index] = changed(sample, conditions=conditions)
        for condition in conditions:
            if condition.code not in known:
                self._publish(condition)

    def _set_unreadable(self, device: Device, error: str) -> None:
        """Drop a device's readings. Its conditions stay, because nothing shows that they ended."""
        self._power[device.index].append((self._clock.now().utc_ms, 0.0))
        previous = self._samples.get(device.index)
        conditions = previous.conditions if previous else ()
        # A vendor's tool also needs the device files, so a missing one can be the cause.
        lost = self._missing_file(device)
        added = []
        if lost is not None and all(each.code != lost.code for each in conditions):
            added.append(self._stamped(lost, device))
        self._samples[device.index] = DeviceSample(
            uuid=device.uuid,
            at_ms=self._clock.now().utc_ms,
            conditions=(*added, *conditions),
            error=error,
        )
        for condition in added:
            self._publish(condition)

    def _missing_file(self, device: Device) -> DeviceEvent | None:
        """Return the condition of a device that lacks a required file.

        It counts as lost, because the region's circuit breaker would keep other devices in service.
        """
        problem = self.devices.describe_missing(device.index)
        return changed(LOST, message=problem) if problem else None

    def _stamped(self, event: DeviceEvent, device: Device) -> DeviceEvent:
        return changed(event, uuid=device.uuid, device=device.index, at_ms=self._clock.now().utc_ms)

    def _publish(self, event: DeviceEvent) -> None:
        _log.warning("device error", device=event.device, code=event.code, error=event.message)
        self._events.append(event)
        for callback in self._subscribers:
            callback(event)


def _update_order(path: Path, found: Sequence[Discovery]) -> list[str]:
    """Add the plug-ins that have devices for the first time to the stored order, and return it."""
    earlier = path.read_text().split() if path.exists() else []
    order = order_plugins(found, earlier)
    if order != earlier:
        write_private(path, "".join(f"{name}\n" for name in order).encode())
    return order


async def discover_devices(simulation: Simulation | None = None) -> list[Discovery]:
    """Ask every plug-in. One that fails has no devices, and does not affect the others."""
    names = [SIMULATED] if simulation else [n for n in find_plugins() if n != SIMULATED]
    found: list[Discovery] = []
    while pending := names[len(found) :]:
        try:
            async with _worker(simulation, "discover", *pending) as (process, timeout):
                for _ in pending:
                    discovery = (await _read(process)).discovery
                    assert discovery is not None, "it reports only discoveries"
                    found.append(discovery)
                    timeout.reschedule(asyncio.get_running_loop().time() + START_TIMEOUT_S)
        except PluginError as error:
            found.append(Discovery(plugin=names[len(found)], status=str(error), has_failed=True))
    return found


@asynccontextmanager
async def _worker(
    simulation: Simulation | None, *arguments: str
) -> AsyncIterator[tuple[asyncio.subprocess.Process, asyncio.Timeout]]:
    """Run a worker under a timeout that the caller extends. Raises PluginError if it fails."""
    try:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "edge_agent.devices.worker", *arguments),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, SETTINGS_VARIABLE: msgspec.json.encode(simulation).decode()},
            limit=_MAX_REPORT_BYTES,
            start_new_session=True,
        )
    except OSError as error:
        raise PluginError(f"cannot start a process: {error}") from None
    try:
        async with asyncio.timeout(START_TIMEOUT_S) as timeout:
            yield process, timeout
    except TimeoutError:
        raise PluginError("a vendor call hangs") from None
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        assert process.stdin is not None, "it was started with a pipe"
        process.stdin.close()
        # A process that hangs in the driver cannot be killed, so do not wait for ever.
        with suppress(TimeoutError):
            async with asyncio.timeout(SAMPLE_TIMEOUT_S):
                await process.communicate()


async def _read(process: asyncio.subprocess.Process) -> PluginReport:
    assert process.stdout is not None, "it was started with a pipe"
    try:
        if not (line := await process.stdout.readline()):
            raise PluginError(f"a vendor call crashed (exit status {await process.wait()})")
        report: PluginReport = msgspec.json.decode(line, type=PluginReport)
    except (ValueError, msgspec.MsgspecError) as error:
        raise PluginError(f"the plug-in returned an invalid value: {error}") from None
    if report.error:
        raise PluginError(report.error)
    return report
