"""List the NVIDIA devices. Each is read separately, so a failed one does not hide the others."""

from pathlib import Path

import pynvml

from edge_agent.fingerprint.model import (
    Absence,
    DeviceFailure,
    Ecc,
    Found,
    Mig,
    MigInstance,
    NotFound,
    NvidiaDevice,
    NvidiaInventory,
    Probe,
    RowRemapping,
)
from edge_agent.fingerprint.nvidia import nvlink
from edge_agent.fingerprint.nvidia.session import (
    LIBRARY,
    DeviceLostError,
    Handle,
    NvmlSession,
    query,
    require,
)
from edge_agent.fingerprint.sysfs import ROOT, attempt, text

MIB = 1 << 20

# By compute capability, CUDA C++ Programming Guide, appendix "Compute Capabilities".
ARCHITECTURES = {
    (3, 0): "kepler",
    (5, 0): "maxwell",
    (6, 0): "pascal",
    (7, 0): "volta",
    (7, 5): "turing",
    (8, 0): "ampere",
    (8, 9): "ada",
    (9, 0): "hopper",
    (10, 0): "blackwell",
}
NEWEST_KNOWN_MAJOR = 12


def architecture(capability: tuple[int, int]) -> str:
    """Return the architecture of a compute capability, or `sm_XY` if it is not in the table."""
    known = [start for start in ARCHITECTURES if start <= capability]
    if not known or capability[0] > NEWEST_KNOWN_MAJOR:
        return f"sm_{capability[0]}{capability[1]}"
    return ARCHITECTURES[max(known)]


def probe_nvidia(session: NvmlSession, root: Path = ROOT) -> Probe[NvidiaInventory]:
    """Return all devices that NVML counts, with a failure for each unreadable one."""
    try:
        count = require(pynvml.nvmlDeviceGetCount)
    except DeviceLostError as error:
        return NotFound(Absence.FAILED, error.reason, error.source)
    devices: list[NvidiaDevice] = []
    failures: list[DeviceFailure] = []
    for index in range(count):
        read = _device(index, root)
        if isinstance(read, DeviceFailure):
            failures.append(read)
        else:
            devices.append(read)
    inventory = NvidiaInventory(session.driver, session.cuda, tuple(devices), tuple(failures))
    return Found(inventory, f"{LIBRARY}, driver {session.driver}: {count} devices")


def _device(index: int, root: Path) -> NvidiaDevice | DeviceFailure:
    name = f"index {index}"
    try:
        handle = require(pynvml.nvmlDeviceGetHandleByIndex, index)
        name = require(pynvml.nvmlDeviceGetUUID, handle)
        return _read(handle, index, name, root)
    except DeviceLostError as error:
        return error.to_failure(name)


def _read(handle: Handle, index: int, uuid: str, root: Path) -> NvidiaDevice:
    capability = require(pynvml.nvmlDeviceGetCudaComputeCapability, handle)
    bus_id = require(pynvml.nvmlDeviceGetPciInfo, handle).busId
    return NvidiaDevice(
        index=index,
        uuid=uuid,
        name=require(pynvml.nvmlDeviceGetName, handle),
        memory_bytes=require(pynvml.nvmlDeviceGetMemoryInfo, handle).total,
        compute_capability=capability,
        architecture=architecture(capability),
        bus_id=bus_id,
        numa_node=_numa_node(bus_id, root),
        nvlinks=nvlink.groups(handle),
        mig=_mig(handle),
        ecc=_ecc(handle),
        row_remapping=_row_remapping(handle),
        power_limit_mw=query(pynvml.nvmlDeviceGetPowerManagementLimit, handle),
        pcie_root=_pcie_root(bus_id, root),
    )


def _numa_node(bus_id: str, root: Path) -> Probe[int]:
    """Read the NUMA node from sysfs. NVML's own NUMA call describes the GPU's memory instead.

    NVML formats the PCI domain with eight digits, and sysfs with four.
    """
    path = f"sys/bus/pci/devices/{bus_id.lower()[4:]}/numa_node"
    node = attempt(f"/{path}", lambda: int(text(root / path)))
    if isinstance(node, Found) and node.value < 0:
        return NotFound(Absence.UNSUPPORTED, "the firmware does not report it", f"/{path}")
    return node


def _pcie_root(bus_id: str, root: Path) -> str:
    """Read the root port from the device's path, as in /sys/devices/pci0000:00/0000:00:01.0/..."""
    parts = (root / f"sys/bus/pci/devices/{bus_id.lower()[4:]}").resolve().parts
    bridges = [i for i, part in enumerate(parts[:-1]) if part.startswith("pci") and ":" in part]
    return "/".join(parts[bridges[-1] : bridges[-1] + 2]) if bridges else ""


def _mig(handle: Handle) -> Probe[Mig]:
    mode = query(pynvml.nvmlDeviceGetMigMode, handle)
    if isinstance(mode, NotFound):
        return mode
    enabled, pending = (value == pynvml.NVML_DEVICE_MIG_ENABLE for value in mode.value)
    instances = _mig_instances(handle) if enabled else ()
    return Found(Mig(enabled, pending, instances), mode.source)


def _mig_instances(handle: Handle) -> tuple[MigInstance, ...]:
    instances = []
    for slot in range(require(pynvml.nvmlDeviceGetMaxMigDeviceCount, handle)):
        instance = query(pynvml.nvmlDeviceGetMigDeviceHandleByIndex, handle, slot)
        if isinstance(instance, NotFound):  # slots are sparse
            continue
        attributes = require(pynvml.nvmlDeviceGetAttributes_v2, instance.value)
        instances.append(
            MigInstance(
                uuid=require(pynvml.nvmlDeviceGetUUID, instance.value),
                memory_bytes=attributes.memorySizeMB * MIB,
                multiprocessors=attributes.multiprocessorCount,
                gpu_instance=require(pynvml.nvmlDeviceGetGpuInstanceId, instance.value),
                compute_instance=require(pynvml.nvmlDeviceGetComputeInstanceId, instance.value),
            )
        )
    return tuple(instances)


def _ecc(handle: Handle) -> Probe[Ecc]:
    mode = query(pynvml.nvmlDeviceGetEccMode, handle)
    if isinstance(mode, NotFound):
        return mode
    if mode.value[0] != pynvml.NVML_FEATURE_ENABLED:
        return Found(Ecc(False, 0, 0, 0), mode.source)
    counters = []
    for kind, since in (
        (pynvml.NVML_MEMORY_ERROR_TYPE_CORRECTED, pynvml.NVML_VOLATILE_ECC),
        (pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, pynvml.NVML_VOLATILE_ECC),
        (pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, pynvml.NVML_AGGREGATE_ECC),
    ):
        count = query(pynvml.nvmlDeviceGetTotalEccErrors, handle, kind, since)
        if isinstance(count, NotFound):
            return count
        counters.append(count.value)
    return Found(Ecc(True, *counters), "nvmlDeviceGetTotalEccErrors")


def _row_remapping(handle: Handle) -> Probe[RowRemapping]:
    rows = query(pynvml.nvmlDeviceGetRemappedRows, handle)
    if isinstance(rows, NotFound):
        return rows
    corrected, uncorrected, pending, failed = rows.value
    return Found(RowRemapping(corrected, uncorrected, bool(pending), bool(failed)), rows.source)
