"""Find the settings of a host that keep CUDA from using a GPU that has no fault."""

from ctypes import pointer

import pynvml

from edge_agent.devices.nvidia.nvml import Handle, query


def why_unavailable(gpu: Handle, *, is_whole: bool) -> str:
    """Return the cause and the remedy, or "". `is_whole` is False for a MIG instance of `gpu`."""
    if query("nvmlDeviceGetComputeMode", gpu) == pynvml.NVML_COMPUTEMODE_PROHIBITED:
        return "its compute mode is `prohibited`: run `nvidia-smi -c DEFAULT` as root"
    if _awaits_fabric(gpu):
        return (
            "it has not registered with the NVLink fabric: start nvidia-fabricmanager in the "
            "driver's version, or ask the provider of a virtual machine to check it"
        )
    mode = query("nvmlDeviceGetMigMode", gpu)
    if is_whole and mode and mode[0] == pynvml.NVML_DEVICE_MIG_ENABLE:
        return "it is in MIG mode without instances: create some, or run `nvidia-smi -mig 0`"
    return ""


def _awaits_fabric(gpu: Handle) -> bool:
    # Old drivers lack the first call, and the second one is deprecated.
    for name, structure in (
        ("nvmlDeviceGetGpuFabricInfoV", "c_nvmlGpuFabricInfoV_t"),
        ("nvmlDeviceGetGpuFabricInfo", "c_nvmlGpuFabricInfo_t"),
    ):
        if not hasattr(pynvml, structure):
            continue
        info = getattr(pynvml, structure)()
        if query(name, gpu, pointer(info)) is not None:
            state = info.state & 0xFF  # nvml.h declares one byte, but nvidia-ml-py may read four.
            if state == pynvml.NVML_GPU_FABRIC_STATE_COMPLETED:
                return info.status not in (pynvml.NVML_SUCCESS, pynvml.NVML_ERROR_NOT_SUPPORTED)
            return bool(state != pynvml.NVML_GPU_FABRIC_STATE_NOT_SUPPORTED)
    return False
