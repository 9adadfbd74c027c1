"""Find busy devices that are slower, hotter or more throttled than busy devices of their model."""

from collections.abc import Iterable, Iterator
from statistics import median

from intertie.model.telemetry import DeviceTelemetry
from regional.domain.pool.nodes import PoolNode

BUSY = 0.8
"""Only devices with at least this utilization are compared."""
MIN_DEVICES = 4
_SLOW_CLOCK, _HOTTER_C, _MORE_THROTTLED = 0.85, 15, 0.3
_MORE_POWER = 0.1
"""A device that draws this much more than its peers has heavier work, so it is not comparable."""
_READINGS = ("clock", "temperature", "throttled", "power")


def find_outliers(nodes: Iterable[PoolNode]) -> Iterator[tuple[str, str, str]]:
    """Yield the node ID, the device UUID and a plain description of each outlier."""
    by_model: dict[str, list[tuple[str, str, DeviceTelemetry]]] = {}
    for node in nodes:
        busy = {d.index: d for d in node.telemetry.devices if (d.utilization or 0) >= BUSY}
        for device in node.hello.capability.devices if busy and node.session_id else ():
            if device.index in busy:
                peers = by_model.setdefault(device.model, [])
                peers.append((node.id, device.uuid, busy[device.index]))
    for peers in by_model.values():
        typical = {}
        for name in _READINGS:
            values = [value for *_, load in peers if (value := getattr(load, name)) is not None]
            if len(values) >= MIN_DEVICES:
                typical[name] = median(values)
        for node_id, uuid, load in peers:
            if reason := _difference(load, typical):
                yield node_id, uuid, reason


def _difference(load: DeviceTelemetry, typical: dict[str, float]) -> str:
    clock, temperature, throttled, power = map(typical.get, _READINGS)
    if power is not None and (load.power or 0) > power + _MORE_POWER:
        return ""
    if clock and load.clock and load.clock < _SLOW_CLOCK * clock:
        return f"slower than its peers at equal load: {load.clock:.0f} MHz against {clock:.0f} MHz"
    if temperature and load.temperature and load.temperature > temperature + _HOTTER_C:
        degrees = f"{load.temperature:.0f} C against {temperature:.0f} C"
        return f"hotter than its peers at equal load: {degrees}"
    if throttled is not None and load.throttled and load.throttled > throttled + _MORE_THROTTLED:
        return f"throttled {load.throttled:.0%} of the time, its peers {throttled:.0%}"
    return ""
