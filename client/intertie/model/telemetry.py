"""The smoothed load of a node, which its agent reports to the region.

See docs/tasks/compute-units.md.
"""

from collections.abc import Collection
from enum import StrEnum
from functools import cache

from intertie.base.values import Value, fields

MAX_READING = {
    "temperature": 200,
    "clock": 100_000,
    "owner_cpu": 1 << 30,
    "owner_memory": 1 << 60,
    "disk_capacity": 1 << 62,
    "thermal_headroom": 200,
    "coolant_headroom": 200,
}
"""The largest plausible value of each field that is not a ratio."""


class DiskProblem(StrEnum):
    """Why a node's disk can take no run."""

    NO_SPACE = "NO_SPACE"
    NO_INODES = "NO_INODES"
    NOT_WRITABLE = "NOT_WRITABLE"

    @property
    def message(self) -> str:
        """The description for users and operators."""
        return {
            DiskProblem.NO_SPACE: "the node's disk is full",
            DiskProblem.NO_INODES: "the node's disk has no free inodes",
            DiskProblem.NOT_WRITABLE: "the node's disk is not writable",
        }[self]


class DeviceTelemetry(Value, frozen=True, kw_only=True):
    """The load of one device. None means unknown. Values are ratios from 0 to 1, unless noted.

    Attributes:
        index: `Device.index`.
        power: 1 if the power limit caps the clock, otherwise 0.
        throttled: 1 if heat or a hardware fault slows the device, otherwise 0.
        temperature: Degrees Celsius.
        clock: The clock of the compute units in MHz.
        owner_memory: The bytes that processes outside Intertie use.
        owner_utilization: The utilization that those processes cause.
        has_owner_process: Whether one of them is proven to compute on the device.
        pcie: The used share of its PCIe link, in the busier direction.
        thermal_headroom: Degrees Celsius below the temperature at which it slows down.
    """

    index: int
    utilization: float | None = None
    memory: float | None = None
    memory_bandwidth: float | None = None
    power: float | None = None
    throttled: float | None = None
    temperature: float | None = None
    clock: float | None = None
    owner_memory: int = 0
    owner_utilization: float = 0.0
    has_owner_process: bool = False
    pcie: float | None = None
    thermal_headroom: float | None = None


class NodeTelemetry(Value, frozen=True, kw_only=True):
    """The load of a node.

    A pressure is the share of the time in which some process waited for the resource.
    """

    devices: tuple[DeviceTelemetry, ...] = ()
    cpu_pressure: float | None = None
    memory_pressure: float | None = None
    io_pressure: float | None = None
    owner_cpu: int = 0
    """Advertised CPU, in thousandths of a core, that processes outside Intertie use."""
    owner_memory: int = 0
    """Advertised memory, in bytes, that processes outside Intertie use."""
    coolant_headroom: float | None = None
    """Degrees Celsius by which the coolant is below its limit."""
    disk_capacity: int | None = None
    """The bytes for all runs together. It replaces `NodeCapability.disk`."""
    disk_problem: DiskProblem | None = None
    is_paused: bool = False
    """Whether a person at the machine has paused lending."""


def reclaim_reason(telemetry: NodeTelemetry, devices: Collection[int]) -> str:
    """Return why a guest with these device indices must leave the node, or "" if it may stay."""
    if telemetry.is_paused:
        return "the node's owner has paused lending"
    for device in telemetry.devices:
        if device.has_owner_process and device.index in devices:
            return f"the node's owner has started a program on device {device.index}"
    return ""


@cache
def _limits(kind: type[Value]) -> list[tuple[str, int]]:
    """Return the maximum of each reading. Listing the fields costs more than a whole heartbeat."""
    others = ("index", "devices", "disk_problem")
    names = (field.name for field in fields(kind) if field.name not in others)
    return [(name, MAX_READING.get(name, 1)) for name in names]


def telemetry_error(telemetry: NodeTelemetry, indices: set[int]) -> str:
    """Return why a report is invalid for a node with these device indices, or "" if it is valid."""
    reported = [device.index for device in telemetry.devices]
    if len(indices.intersection(reported)) != len(reported):
        return "devices: an unknown or duplicate index"
    for part in (telemetry, *telemetry.devices):
        for name, limit in _limits(type(part)):
            value = getattr(part, name)
            if value is not None and not 0 <= value <= limit:
                return f"{name}: {value} is not between 0 and {limit}"
    return ""
