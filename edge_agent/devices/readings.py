"""Check the readings of a device, and derive its error conditions from them. No I/O."""

from collections import deque
from collections.abc import Iterator
from numbers import Real

from intertie.base.values import changed
from intertie.model.devices import DeviceEvent, DeviceSample, Severity
from intertie.model.pool import Device

OVERHEATING_C = 95
"""Unless the device has a higher limit, as one that reports its hottest point does."""
GROWTH_WINDOW_MS = 600_000
GROWTH_LIMIT = 100
"""This many corrected errors within the window mean that memory or a link is failing."""
THROTTLED_SAMPLES = 3
"""Healthy devices also throttle for a moment, so it must last for this many samples."""

LOST = DeviceEvent(
    code="lost", severity=Severity.FATAL, message="the driver no longer finds the device"
)
_REMAP_PENDING = DeviceEvent(
    code="row-remap-pending",
    severity=Severity.DEGRADING,
    message="a faulty memory row will be replaced at the next reset",
)
_REMAP_FAILED = DeviceEvent(
    code="row-remap-failed",
    severity=Severity.FATAL,
    message="a faulty memory row cannot be replaced",
)

# Vendors report an unknown value as -1 or as the largest value of its type.
_MAX_COUNT = 2**32 - 2
_MAX_BYTES = 2**62
_MAXIMUMS: dict[str, float] = {
    **dict.fromkeys(("utilization_percent", "memory_bandwidth_percent"), 100.0),
    **dict.fromkeys(("pcie_rx_bytes_per_s", "pcie_tx_bytes_per_s"), 10**12),
    **dict.fromkeys(("link_rx_bytes", "link_tx_bytes"), _MAX_BYTES),
    **dict.fromkeys(("pcie_errors", "link_errors", "remapped_rows"), _MAX_COUNT),
    **dict.fromkeys(("ecc_corrected", "ecc_uncorrected"), _MAX_COUNT),
    "clock_mhz": 20_000,
    "power_w": 10_000.0,
    "temperature_c": 150.0,
    "temperature_limit_c": 150.0,
    "pcie_max_bytes_per_s": 10**12,
    "fan_percent": 200.0,
}


def remapping_conditions(*, is_pending: bool, has_failed: bool) -> tuple[DeviceEvent, ...]:
    """Return the condition of a device that replaces faulty memory rows with spare ones."""
    if has_failed:
        return (_REMAP_FAILED,)
    return (_REMAP_PENDING,) if is_pending else ()


def plausible(sample: DeviceSample, device: Device) -> DeviceSample:
    """Replace each reading that is NaN, negative or impossibly large with None."""
    max_memory = device.memory or _MAX_BYTES
    readings: dict[str, object] = {}
    for name, maximum in (*_MAXIMUMS.items(), ("memory_used_bytes", max_memory)):
        if (value := getattr(sample, name)) is not None:
            is_valid = isinstance(value, Real) and 0 <= float(value) <= maximum
            readings[name] = type(maximum)(value) if is_valid else None
    if sample.processes:
        readings["processes"] = {
            pid: int(size) if 0 <= size <= max_memory else 0
            for pid, size in sample.processes.items()
        }
    return changed(sample, **readings)


class _Growth:
    """The increase of a counter within `GROWTH_WINDOW_MS`."""

    def __init__(self) -> None:
        self._last: int | None = None
        self._steps: deque[tuple[int, int]] = deque()

    def update(self, count: int | None, at_ms: int) -> int:
        if count is not None:
            if self._last is not None and count > self._last:
                self._steps.append((at_ms, count - self._last))
            elif self._last is not None and count < self._last:  # The device was reset.
                self._steps.clear()
            self._last = count
        while self._steps and self._steps[0][0] < at_ms - GROWTH_WINDOW_MS:
            self._steps.popleft()
        return sum(step for _, step in self._steps)


class ConditionDetector:
    """Applies the rules that are the same for all vendors to the samples of one device."""

    def __init__(self) -> None:
        self._ecc = _Growth()
        self._link = _Growth()
        self._pcie = _Growth()
        self._throttled = 0

    def conditions(self, sample: DeviceSample) -> Iterator[DeviceEvent]:
        """Yield the conditions that the plug-in reported, and those that the readings show."""
        yield from sample.conditions
        if sample.ecc_uncorrected:
            message = f"uncorrectable memory errors: {sample.ecc_uncorrected}"
            yield DeviceEvent(code="ecc-uncorrected", severity=Severity.FATAL, message=message)
        for code, message in self._degradations(sample):
            yield DeviceEvent(code=code, severity=Severity.DEGRADING, message=message)

    def _degradations(self, sample: DeviceSample) -> Iterator[tuple[str, str]]:
        for code, growth, count, what in (
            ("ecc-growth", self._ecc, sample.ecc_corrected, "corrected memory errors"),
            ("link-errors", self._link, sample.link_errors, "interconnect errors"),
            ("pcie-errors", self._pcie, sample.pcie_errors, "PCIe errors"),
        ):
            if (added := growth.update(count, sample.at_ms)) >= GROWTH_LIMIT:
                yield code, f"{added} {what} within {GROWTH_WINDOW_MS // 60_000} minutes"
        if (sample.temperature_c or 0) >= max(OVERHEATING_C, sample.temperature_limit_c or 0):
            yield "overheating", f"the device is overheating: {sample.temperature_c:g} C"
        # Drivers routinely reduce the clocks of a warm device. That only affects its health score.
        self._throttled = self._throttled + 1 if "hardware" in (sample.throttling or ()) else 0
        if self._throttled >= THROTTLED_SAMPLES:
            yield "throttling", "the device is throttled by its hardware protection"
