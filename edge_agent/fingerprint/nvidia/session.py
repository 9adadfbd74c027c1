"""Open an NVML session, and convert NVML errors to probe results.

`nvidia-ml-py` (module `pynvml`) loads the driver's `libnvidia-ml.so.1`. Calls can hang on a failing
GPU, so callers that need a timeout must use a subprocess (see `edge_agent.fingerprint.runner`).
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

import pynvml

from edge_agent.fingerprint.model import (
    Absence,
    DeviceCondition,
    DeviceFailure,
    Found,
    NotFound,
    Probe,
)

T = TypeVar("T")

# A ctypes pointer to a device or event set. nvidia-ml-py has no types for these.
Handle = Any

LIBRARY = "libnvidia-ml.so.1"

# Errors that affect the whole device.
DEVICE_CONDITIONS = {
    pynvml.NVML_ERROR_GPU_IS_LOST: DeviceCondition.LOST,
    pynvml.NVML_ERROR_GPU_NOT_FOUND: DeviceCondition.LOST,
    pynvml.NVML_ERROR_RESET_REQUIRED: DeviceCondition.RESET_REQUIRED,
}

# Errors that affect only one query.
ABSENCES = {
    pynvml.NVML_ERROR_NOT_SUPPORTED: Absence.UNSUPPORTED,
    pynvml.NVML_ERROR_FUNCTION_NOT_FOUND: Absence.UNSUPPORTED,  # a driver older than the call
    pynvml.NVML_ERROR_ARGUMENT_VERSION_MISMATCH: Absence.UNSUPPORTED,
    pynvml.NVML_ERROR_NO_PERMISSION: Absence.DENIED,
}

INIT_ERRORS = {
    pynvml.NVML_ERROR_LIBRARY_NOT_FOUND: (Absence.ABSENT, f"{LIBRARY} is not installed"),
    pynvml.NVML_ERROR_DRIVER_NOT_LOADED: (Absence.ABSENT, "the NVIDIA kernel driver is not loaded"),
    pynvml.NVML_ERROR_NO_PERMISSION: (Absence.DENIED, "this user may not access the driver"),
    pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH: (
        Absence.FAILED,
        "library and kernel driver differ in version: reload the driver or reboot",
    ),
}


class DeviceLostError(Exception):
    """The device is unusable: it is gone, unreadable or needs a reset."""

    def __init__(self, condition: DeviceCondition, reason: str, source: str) -> None:
        super().__init__(f"{source}: {reason}")
        self.condition = condition
        self.reason = reason
        self.source = source

    def to_failure(self, device: str) -> DeviceFailure:
        """Convert the error to a probe result for the named device."""
        return DeviceFailure(device, self.condition, self.reason, self.source)


def query(function: Callable[..., T], *arguments: Handle) -> Probe[T]:
    """Make an NVML call. Raises DeviceLostError if the whole device has failed."""
    source = function.__name__
    try:
        return Found(function(*arguments), source)
    except pynvml.NVMLError as error:
        condition = DEVICE_CONDITIONS.get(error.value)
        if condition is not None:
            raise DeviceLostError(condition, str(error), source) from error
        return NotFound(ABSENCES.get(error.value, Absence.FAILED), str(error), source)


def require(function: Callable[..., T], *arguments: Handle) -> T:
    """Make an NVML call that must succeed. Raises DeviceLostError on any failure."""
    result = query(function, *arguments)
    if isinstance(result, NotFound):
        denied = result.absence is Absence.DENIED
        condition = DeviceCondition.DENIED if denied else DeviceCondition.UNREADABLE
        raise DeviceLostError(condition, result.reason, result.source)
    return result.value


@dataclass(frozen=True, slots=True)
class NvmlSession:
    """An initialized NVML. Close it once. Several sessions may be open at a time."""

    driver: str
    cuda: tuple[int, int] | None

    def close(self) -> None:
        """Shut NVML down. It is not an error if the driver has been unloaded."""
        query(pynvml.nvmlShutdown)


def open_nvml() -> NvmlSession | NotFound:
    """Load and initialize NVML. Return `NotFound` if, for example, no driver is installed."""
    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError as error:
        absence, reason = INIT_ERRORS.get(error.value, (Absence.FAILED, str(error)))
        return NotFound(absence, reason, f"{LIBRARY}: nvmlInit")
    driver = query(pynvml.nvmlSystemGetDriverVersion)
    cuda = query(pynvml.nvmlSystemGetCudaDriverVersion_v2)
    return NvmlSession(
        driver=driver.value if isinstance(driver, Found) else "unknown",
        cuda=_cuda_version(cuda.value) if isinstance(cuda, Found) else None,
    )


def _cuda_version(number: int) -> tuple[int, int]:
    """Convert 12040 to (12, 4); see CUDA_VERSION in cuda.h."""
    return number // 1000, number % 1000 // 10
