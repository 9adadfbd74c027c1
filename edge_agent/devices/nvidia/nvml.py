"""Call NVML, and tell apart a missing feature, a failed device and a failed driver."""

from typing import Any

import pynvml

from edge_agent.devices.plugin import NotInstalledError, PluginError

Handle = Any
"""A pointer, function or result of nvidia-ml-py, which has no types."""

_LOST = (pynvml.NVML_ERROR_GPU_IS_LOST, pynvml.NVML_ERROR_GPU_NOT_FOUND)
_DRIVER_ERRORS = {
    pynvml.NVML_ERROR_UNINITIALIZED: "the NVIDIA driver was restarted",
    pynvml.NVML_ERROR_LIBRARY_NOT_FOUND: "libnvidia-ml.so.1 is not installed",
    pynvml.NVML_ERROR_DRIVER_NOT_LOADED: "the NVIDIA kernel driver is not loaded",
    pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH: (
        "library and kernel driver differ in version: reload the driver or reboot"
    ),
}


class NvmlDeviceError(PluginError):
    """One device cannot be used. `status` is NVML's return code."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.is_unsupported = status == pynvml.NVML_ERROR_NOT_SUPPORTED
        self.is_lost = status in _LOST
        self.needs_reset = status == pynvml.NVML_ERROR_RESET_REQUIRED


def initialize() -> None:
    """Load NVML. Raises NotInstalledError without a driver, and PluginError if it fails."""
    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError as error:
        absent = (pynvml.NVML_ERROR_LIBRARY_NOT_FOUND, pynvml.NVML_ERROR_DRIVER_NOT_LOADED)
        kind = NotInstalledError if error.value in absent else PluginError
        raise kind(_DRIVER_ERRORS.get(error.value, f"nvmlInit: {error}")) from None


def require(function: Handle, *arguments: Handle) -> Handle:
    """Make a call that must succeed. Raises DeviceError, or PluginError if the driver failed."""
    try:
        return function(*arguments)
    except pynvml.NVMLError as error:
        if error.value in _DRIVER_ERRORS:
            raise PluginError(_DRIVER_ERRORS[error.value]) from None
        raise NvmlDeviceError(f"{function.__name__}: {error}", error.value) from None


def query(name: str, *arguments: Handle) -> Handle:
    """Make an optional call, and return None if only it fails. Otherwise raises like `require`.

    It is looked up by name, because releases of nvidia-ml-py add and remove calls.
    """
    if not hasattr(pynvml, name):
        return None
    try:
        return require(getattr(pynvml, name), *arguments)
    except UnicodeDecodeError:  # Some drivers for WSL return a name that is not text.
        return None
    except NvmlDeviceError as error:
        if error.is_lost or error.needs_reset:
            raise
        return None
