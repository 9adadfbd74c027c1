"""Readings and errors of accelerators, in the same form for every vendor."""

from collections.abc import Mapping
from enum import StrEnum

from intertie.base.values import Value


class Severity(StrEnum):
    """What an error means for the device."""

    APPLICATION = "application"  # A program caused it, or it is harmless. The device is healthy.
    DEGRADING = "degrading"  # The device still works, but it is slow or likely to fail.
    FATAL = "fatal"  # The device needs a reset or a repair.


class DeviceEvent(Value, frozen=True, kw_only=True):
    """An error of one device. A plug-in sets `uuid`, and the monitor adds `device` and `at_ms`.

    Attributes:
        code: A short, stable name, such as `xid-79`, `lost` or `overheating`.
        message: A plain description, such as `XID 79: the GPU has fallen off the bus`.
        device: The device's index on the node.
        at_ms: When the agent first received the error, in UTC.
    """

    code: str
    severity: Severity
    message: str
    uuid: str = ""
    device: int = -1
    at_ms: int = 0


class DeviceSample(Value, frozen=True, kw_only=True):
    """The readings of one device. A reading is None if it is unsupported or was implausible.

    Error counts and `link_*_bytes` are counters, which restart at 0 when the driver is reloaded.
    `link_*` describes the vendor's interconnect, such as NVLink.

    Attributes:
        at_ms: When the agent received the sample, in UTC. The monitor sets it.
        memory_bandwidth_percent: How busy the device's memory is.
        pcie_max_bytes_per_s: What its PCIe link can carry in one direction.
        temperature_limit_c: The temperature at which it slows down.
        throttling: Why clocks are reduced: `power` (the normal cap), `thermal` or `hardware`.
        processes: The bytes of device memory that each process holds, by host PID.
        graphics_pids: Those of `processes` that only draw.
        mixed_pids: Those that both draw and compute.
        unavailable: Why no new program can use a device that has no fault, and the remedy.
        conditions: The errors that persist. The monitor reports each as an event when it appears.
        error: Why there are no readings, for example because a vendor call hangs.
    """

    uuid: str
    at_ms: int = 0
    utilization_percent: float | None = None
    memory_used_bytes: int | None = None
    memory_bandwidth_percent: float | None = None
    pcie_rx_bytes_per_s: int | None = None
    pcie_tx_bytes_per_s: int | None = None
    pcie_max_bytes_per_s: int | None = None
    pcie_errors: int | None = None
    link_rx_bytes: int | None = None
    link_tx_bytes: int | None = None
    link_errors: int | None = None
    ecc_corrected: int | None = None
    ecc_uncorrected: int | None = None
    remapped_rows: int | None = None
    throttling: tuple[str, ...] | None = None
    clock_mhz: int | None = None
    power_w: float | None = None
    temperature_c: float | None = None
    temperature_limit_c: float | None = None
    fan_percent: float | None = None
    processes: Mapping[int, int] | None = None
    graphics_pids: tuple[int, ...] = ()
    mixed_pids: tuple[int, ...] = ()
    unavailable: str = ""
    conditions: tuple[DeviceEvent, ...] = ()
    error: str = ""
