"""Sample the utilization, memory, temperature and power of NVIDIA devices."""

from collections.abc import Callable, Sequence
from typing import TypeVar

import pynvml

from edge_agent.fingerprint.model import (
    DeviceFailure,
    Found,
    NvidiaSample,
    Probe,
)
from edge_agent.fingerprint.nvidia.session import DeviceLostError, query, require

T = TypeVar("T")
V = TypeVar("V")


def sample_nvidia(uuids: Sequence[str]) -> tuple[NvidiaSample | DeviceFailure, ...]:
    """Return one sample per UUID, in order, or a failure for a device that cannot be read."""
    return tuple(_sample(uuid) for uuid in uuids)


def _sample(uuid: str) -> NvidiaSample | DeviceFailure:
    try:
        handle = require(pynvml.nvmlDeviceGetHandleByUUID, uuid)
        rates = query(pynvml.nvmlDeviceGetUtilizationRates, handle)
        memory = query(pynvml.nvmlDeviceGetMemoryInfo, handle)
        celsius = query(pynvml.nvmlDeviceGetTemperature, handle, pynvml.NVML_TEMPERATURE_GPU)
        power = query(pynvml.nvmlDeviceGetPowerUsage, handle)
    except DeviceLostError as error:
        return error.to_failure(uuid)
    return NvidiaSample(
        uuid=uuid,
        gpu_percent=_take(rates, lambda value: int(value.gpu)),
        memory_percent=_take(rates, lambda value: int(value.memory)),
        memory_used_bytes=_take(memory, lambda value: int(value.used)),
        temperature_c=_take(celsius, int),
        power_mw=_take(power, int),
    )


def _take(result: Probe[T], part: Callable[[T], V]) -> V | None:
    return part(result.value) if isinstance(result, Found) else None
