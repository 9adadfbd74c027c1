"""Read the sensors and error counters of an NVIDIA GPU."""

import pynvml

from edge_agent.devices.nvidia.link_counters import link_counters
from edge_agent.devices.nvidia.nvml import Handle, query
from edge_agent.devices.readings import remapping_conditions
from intertie.model.devices import DeviceSample

# Bits of nvmlClocksEventReasons. The others, such as "idle", do not mean throttling.
_THROTTLING = {"power": 0x4, "thermal": 0x20 | 0x40, "hardware": 0x8 | 0x40 | 0x80}
_LANE_MB_PER_S = {1: 250, 2: 500, 3: 985, 4: 1_969, 5: 3_938, 6: 7_563}
"""What one lane carries in one direction, by PCIe generation."""
# Older drivers have only the second call, which CUDA 14 removes.
_TEMPERATURE_CALLS = ("nvmlDeviceGetTemperatureV", "nvmlDeviceGetTemperature")
_REASONS_CALLS = (
    "nvmlDeviceGetCurrentClocksEventReasons",
    "nvmlDeviceGetCurrentClocksThrottleReasons",
)


def sample_nvidia(uuid: str, gpu: Handle, instance: Handle) -> DeviceSample:
    """Read a device. `instance` is the handle of a MIG instance of `gpu`, or else `gpu` itself.

    Raises:
        DeviceError: The GPU is lost or needs a reset.
    """
    rates = query("nvmlDeviceGetUtilizationRates", instance)
    # Version 1 counts the memory that the driver reserves as used.
    memory = query("nvmlDeviceGetMemoryInfo", instance, pynvml.nvmlMemory_v2)
    memory = memory or query("nvmlDeviceGetMemoryInfo", instance)
    reasons = _newest(_REASONS_CALLS, gpu)
    causes = tuple(name for name, bits in _THROTTLING.items() if bits & (reasons or 0))
    rows = query("nvmlDeviceGetRemappedRows", gpu)
    _, _, is_pending, has_failed = rows or (0, 0, False, False)
    links = link_counters(gpu)
    pcie = "nvmlDeviceGetPcieThroughput"
    compute = _processes("nvmlDeviceGetComputeRunningProcesses_v3", instance)
    if compute is not None:  # That list has the MPS server, but may lack its clients.
        compute |= _processes("nvmlDeviceGetMPSComputeRunningProcesses_v3", instance) or {}
    graphics = _processes("nvmlDeviceGetGraphicsRunningProcesses_v3", instance) or {}
    return DeviceSample(
        uuid=uuid,
        utilization_percent=rates.gpu if rates else None,
        memory_bandwidth_percent=rates.memory if rates else None,
        memory_used_bytes=memory.used if memory else None,
        pcie_rx_bytes_per_s=_scaled(query(pcie, gpu, pynvml.NVML_PCIE_UTIL_RX_BYTES), 1024),
        pcie_tx_bytes_per_s=_scaled(query(pcie, gpu, pynvml.NVML_PCIE_UTIL_TX_BYTES), 1024),
        pcie_max_bytes_per_s=_pcie_capacity(gpu),
        pcie_errors=query("nvmlDeviceGetPcieReplayCounter", gpu),
        link_rx_bytes=links.rx_bytes,
        link_tx_bytes=links.tx_bytes,
        link_errors=links.errors,
        ecc_corrected=_ecc_errors(gpu, pynvml.NVML_MEMORY_ERROR_TYPE_CORRECTED),
        ecc_uncorrected=_ecc_errors(gpu, pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED),
        remapped_rows=rows[0] + rows[1] if rows else None,
        throttling=None if reasons is None else causes,
        clock_mhz=query("nvmlDeviceGetClockInfo", gpu, pynvml.NVML_CLOCK_SM),
        power_w=_scaled(query("nvmlDeviceGetPowerUsage", gpu), 0.001),
        temperature_c=_newest(_TEMPERATURE_CALLS, gpu, pynvml.NVML_TEMPERATURE_GPU),
        temperature_limit_c=_temperature_limit(gpu),
        fan_percent=query("nvmlDeviceGetFanSpeed", gpu),
        # A process with both kinds of context is in both lists, each time with all of its memory.
        processes=None if compute is None else compute | graphics,
        graphics_pids=tuple(pid for pid in graphics if pid not in (compute or ())),
        mixed_pids=tuple(pid for pid in graphics if pid in (compute or ())),
        conditions=remapping_conditions(is_pending=is_pending, has_failed=has_failed),
    )


def _scaled(value: Handle, factor: float) -> Handle:
    return None if value is None else value * factor


def _pcie_capacity(gpu: Handle) -> int | None:
    # An idle GPU lowers its current generation to save power.
    generation = query("nvmlDeviceGetMaxPcieLinkGeneration", gpu)
    lanes: int = query("nvmlDeviceGetCurrPcieLinkWidth", gpu) or 0
    return _LANE_MB_PER_S.get(generation, 0) * lanes * 10**6 or None


def _temperature_limit(gpu: Handle) -> Handle:
    kinds = (pynvml.NVML_TEMPERATURE_THRESHOLD_GPU_MAX, pynvml.NVML_TEMPERATURE_THRESHOLD_SLOWDOWN)
    limits = (query("nvmlDeviceGetTemperatureThreshold", gpu, kind) for kind in kinds)
    return min(filter(None, limits), default=None)


def _ecc_errors(gpu: Handle, kind: int) -> Handle:
    return query("nvmlDeviceGetTotalEccErrors", gpu, kind, pynvml.NVML_VOLATILE_ECC)


def _newest(names: tuple[str, ...], *arguments: Handle) -> Handle:
    results = (query(name, *arguments) for name in names)
    return next((result for result in results if result is not None), None)


def _processes(name: str, handle: Handle) -> dict[int, int] | None:
    found = query(name, handle)
    return None if found is None else {each.pid: each.usedGpuMemory or 0 for each in found}
