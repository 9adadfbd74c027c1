"""The process that calls plug-ins. It prints one JSON `PluginReport` per line.

`python -m edge_agent.devices.worker discover PLUGIN...` reports each plug-in's devices and exits.
`python -m edge_agent.devices.worker monitor PLUGIN UUID...` reports samples and errors until its
input ends. It exits after any error, because a new process also recovers from a driver restart.
"""

import os
import resource
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import NoReturn

import msgspec

from edge_agent.devices.files import describe_missing
from edge_agent.devices.inventory import INDEXES_PER_PLUGIN, Discovery, select_visible
from edge_agent.devices.plugin import (
    SIMULATED,
    DevicePlugin,
    EventSource,
    Exposure,
    NotInstalledError,
    PluginError,
    device_root,
    find_plugins,
    is_in_host_pid_namespace,
)
from edge_agent.devices.readings import ConditionDetector, plausible
from intertie.base.values import Value, changed
from intertie.model.devices import DeviceEvent, DeviceSample
from intertie.model.pool import Device

POLL_S = 0.25
MIN_INTERVAL_S, MAX_INTERVAL_S = 1.0, 3.0
CPU_BUDGET = 0.005
"""The sampling interval grows, up to its maximum, to keep sampling below this share of a core."""


class PluginReport(Value, frozen=True, kw_only=True):
    """One message to the agent. `error` is the last message of a process."""

    discovery: Discovery | None = None
    samples: tuple[DeviceSample, ...] | None = None
    events: tuple[DeviceEvent, ...] = ()
    error: str = ""


Send = Callable[[PluginReport], None]

_plugins = cache(find_plugins)
"""A search reads the metadata of every installed package, so a worker does it once."""


def _load(name: str) -> DevicePlugin:
    plugin: DevicePlugin = _plugins()[name].load()(device_root())
    return plugin


def run_discovery(name: str) -> Discovery:
    """Ask one plug-in in this process. Raises whatever the plug-in raises."""
    plugin = _load(name)
    try:
        inventory = plugin.discover()
    except NotInstalledError as error:
        return Discovery(plugin=name, status=f"ABSENT: {error}")
    devices = inventory.devices
    if name != SIMULATED and not is_in_host_pid_namespace():
        # The memory watchdog could not tell which run a process of the driver's list belongs to.
        devices = tuple(changed(device, exclusive=True) for device in devices)
    exposures: dict[str, Exposure] = {}
    errors: dict[str, str] = {}
    for device in devices:
        try:
            exposures[device.uuid] = plugin.expose(device)
        except PluginError as error:
            exposures[device.uuid] = Exposure()
            errors[device.uuid] = str(error)
    indexes = {device.index for device in devices if 0 <= device.index < INDEXES_PER_PLUGIN}
    if not len(indexes) == len(exposures) == len(devices):
        raise PluginError(f"each device needs its own UUID and index below {INDEXES_PER_PLUGIN}")
    limits = {key: os.environ[key] for key in plugin.visibility_variables if key in os.environ}
    limits |= plugin.allocation(devices)
    visible = select_visible(devices, exposures, list(limits.values()))
    reasons = "".join(f", limited by {key}={value}" for key, value in limits.items())
    reasons += "".join(f", without device {key}: {why}" for key, why in inventory.ignored.items())
    usable = []
    problems = dict(inventory.problems)
    for device in visible:
        problem = errors.get(device.uuid) or _ensure_files(plugin, device, exposures[device.uuid])
        if problem:
            problems[str(device.index)] = problem
        else:
            usable.append(device)
            if not device.healthy:
                problems[str(device.index)] = _why_unhealthy(plugin, device)
    return Discovery(
        plugin=name,
        status=f"{len(usable)} of {len(devices)} devices{reasons}",
        inventory=changed(inventory, devices=tuple(usable), problems=problems),
        exposures=exposures,
        visibility_variables=plugin.visibility_variables,
    )


def _why_unhealthy(plugin: DevicePlugin, device: Device) -> str:
    samples = (each for each in plugin.sample([device]) if each.uuid == device.uuid)
    sample = next(samples, DeviceSample(uuid=device.uuid))
    errors = (each.message for each in ConditionDetector().conditions(sample))
    cause = next(errors, "its driver reports a fault")
    return sample.unavailable or f"{cause}; reset the device or reboot, or else replace it"


def _ensure_files(plugin: DevicePlugin, device: Device, exposure: Exposure) -> str:
    """Let the plug-in create missing device files. Return the problem that remains, or ""."""
    if not describe_missing(plugin.root, exposure):
        return ""
    failure = ""
    try:
        plugin.create_files(device)
    except PluginError as error:
        failure = f" ({error})"
    missing = describe_missing(plugin.root, exposure)
    return missing + failure if missing else ""


def _monitor(name: str, uuids: Sequence[str], send: Send) -> NoReturn:
    plugin = _load(name)
    devices = {each.uuid: each for each in plugin.discover().devices if each.uuid in uuids}
    for source in plugin.event_sources(list(devices.values())):
        threading.Thread(target=_poll, args=(source, send), daemon=True).start()
    while True:
        before_s = _cpu_s()
        samples = [each for each in plugin.sample(list(devices.values())) if each.uuid in devices]
        send(PluginReport(samples=tuple(plausible(each, devices[each.uuid]) for each in samples)))
        time.sleep(min(max((_cpu_s() - before_s) / CPU_BUDGET, MIN_INTERVAL_S), MAX_INTERVAL_S))
        listed = plugin.discover().devices if len(devices) < len(uuids) else ()
        if sum(each.uuid in uuids for each in listed) > len(devices):
            raise PluginError("a lost device is back")


def _poll(source: EventSource, send: Send) -> NoReturn:
    while True:
        if events := tuple(source()):
            send(PluginReport(events=events))
        time.sleep(POLL_S)


def _cpu_s() -> float:
    """Return the CPU time of this process and of the vendor's tools that it ran."""
    tools = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + tools.ru_utime + tools.ru_stime


def _exit_with_agent() -> None:
    """Kill this process and its tools when the agent ends, even if a vendor call hangs."""
    os.read(sys.stdin.fileno(), 1)
    os.kill(0 if os.getpgrp() == os.getpid() else os.getpid(), signal.SIGKILL)


def main(mode: str, names: Sequence[str]) -> None:
    """Run one of the two commands."""
    # Slurm signals all processes of a pilot, and an exit would look like a lost device.
    signal.signal(signal.SIGTERM, lambda *_: None)
    # Vendor libraries print to the standard output, which would corrupt the reports.
    output = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)

    def send(report: PluginReport) -> None:
        output.write(msgspec.json.encode(report) + b"\n")
        output.flush()

    def fail(error: BaseException | None) -> None:
        send(
            PluginReport(
                error=(str(error) if isinstance(error, PluginError) else repr(error))[:500]
            )
        )
        os._exit(1)

    sys.excepthook = lambda _type, error, _traceback: fail(error)
    threading.excepthook = lambda failure: fail(failure.exc_value)
    threading.Thread(target=_exit_with_agent, daemon=True).start()
    if mode == "monitor":
        _monitor(names[0], names[1:], send)
    for name in names:
        send(PluginReport(discovery=run_discovery(name)))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
