"""The plug-in for NVIDIA GPUs and their MIG instances."""

import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from pathlib import Path

import pynvml

from edge_agent.devices.files import host_path
from edge_agent.devices.nvidia import nvlink
from edge_agent.devices.nvidia.availability import why_unavailable
from edge_agent.devices.nvidia.events import watch_xids
from edge_agent.devices.nvidia.nvml import Handle, NvmlDeviceError, initialize, query, require
from edge_agent.devices.nvidia.samples import sample_nvidia
from edge_agent.devices.pci import locate, read_attribute
from edge_agent.devices.plugin import (
    POSITION,
    DevicePlugin,
    EventSource,
    Exposure,
    Inventory,
    PluginError,
)
from edge_agent.devices.tools import number, run_tool
from intertie.base.values import changed
from intertie.model.devices import DeviceEvent, DeviceSample, Severity
from intertie.model.pool import WHOLE, Device
from intertie.rules.capability.devices import virtual_partition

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
_MEMORY_SLICES = 8
"""A MIG instance has a whole number of eighths of its device's memory (NVIDIA MIG User Guide)."""
_CONTROL_FILE = "/dev/nvidiactl"
_UVM_FILE = "/dev/nvidia-uvm"
_OPTIONAL_FILES = ("/dev/nvidia-uvm-tools", "/dev/nvidia-modeset")
_IMEX_CHANNEL = "/dev/nvidia-caps-imex-channels/channel0"
_WSL_FILE = "/dev/dxg"
"""Under WSL 2, this one file replaces all others."""
_MIG_MINORS = "/proc/driver/nvidia-caps/mig-minors"
"""Has a line such as `gpu0/gi1/access 12` for each capability (NVIDIA MIG User Guide)."""
_ALLOCATION = "NVIDIA_VISIBLE_DEVICES"
_MOUNTED_ALLOCATION = "/var/run/nvidia-container-devices"
"""With the device plug-in's strategy `volume-mounts`, it has one file for each GPU."""
_RESET_REQUIRED = DeviceEvent(
    code="reset-required", severity=Severity.FATAL, message="the GPU needs a reset"
)


def architecture(capability: tuple[int, int]) -> str:
    """Return the architecture of a compute capability, or `sm_XY` if it is not in the table."""
    known = [start for start in ARCHITECTURES if start <= capability]
    if not known or capability[0] > NEWEST_KNOWN_MAJOR:
        return f"sm_{capability[0]}{capability[1]}"
    return ARCHITECTURES[max(known)]


class NvidiaPlugin(DevicePlugin):
    """Reads each GPU separately, so that a failed one does not hide the others."""

    visibility_variables = ("CUDA_VISIBLE_DEVICES",)

    def __init__(self, root: Path = Path("/")) -> None:
        super().__init__(root)
        self._handles: dict[str, Handle] = {}
        self._addresses: dict[str, str] = {}
        self._indexes: dict[str, int] = {}
        self._cuda_numbers: dict[str, str] = {}
        self._minors: dict[str, int] = {}
        self._instance_names: dict[str, tuple[str, str]] = {}  # Such as ("gi1", "gi1/ci0").

    def discover(self) -> Inventory:
        """List each GPU, or its MIG instances. Instances are numbered after the last GPU."""
        initialize()
        total = require(pynvml.nvmlDeviceGetCount)
        gpus = {}
        peers = {}
        instances = {}
        problems = {}
        for index in range(total):
            try:
                gpu = self._read_gpu(index)
                address, handle = self._addresses[gpu.uuid], self._handles[gpu.uuid]
                peers[address] = nvlink.link_bandwidths(handle)
                instances[gpu.uuid] = self._read_instances(gpu, handle)
                gpus[address] = gpu
            except NvmlDeviceError as error:
                problems[str(index)] = str(error)
        linked = nvlink.connect(gpus, peers)
        devices, indexes = [], count(total)
        for gpu in locate([(gpu, address) for address, gpu in linked.items()], self.root):
            if (parts := instances[gpu.uuid]) is None:
                devices.append(gpu)
            else:  # CUDA cannot use a GPU in MIG mode that has no instances.
                devices += [
                    changed(part, index=next(indexes), numa=gpu.numa, pcie_group=gpu.pcie_group)
                    for part in parts
                ] or [changed(gpu, healthy=False)]
        # CUDA counts neither a lost GPU nor one in MIG mode, so a number could select another GPU.
        if not problems and all(parts is None for parts in instances.values()):
            self._cuda_numbers = {gpus[at].uuid: str(n) for n, at in enumerate(sorted(gpus))}
        software = {"driver": query("nvmlSystemGetDriverVersion") or "unknown"}
        if cuda := query("nvmlSystemGetCudaDriverVersion_v2"):  # 12040 means 12.4
            software["cuda"] = f"{cuda // 1000}.{cuda % 1000 // 10}"
        return Inventory(devices=tuple(devices), software=software, problems=problems)

    def expose(self, device: Device) -> Exposure:
        """Name the device by a number, because DeepSpeed and vLLM cannot parse a UUID."""
        gpu = device.parent or device.uuid
        name = self._cuda_numbers.get(device.uuid, device.uuid)
        selection = Exposure(
            env={"CUDA_VISIBLE_DEVICES": name, "NVIDIA_VISIBLE_DEVICES": device.uuid},
            common_env={"CUDA_DEVICE_ORDER": "PCI_BUS_ID"},  # By default, the fastest GPU is first.
            aliases=(str(self._indexes[gpu]), gpu),
        )
        if host_path(self.root, _WSL_FILE).exists():  # A sandbox sees all GPUs through it.
            remedy = "restart WSL with `wsl --shutdown`"
            return changed(selection, files=(_WSL_FILE,), remedy=remedy)
        files = (_CONTROL_FILE, _UVM_FILE, f"/dev/nvidia{self._minors[gpu]}")
        return changed(
            selection,
            sandbox_env={"CUDA_VISIBLE_DEVICES": POSITION},
            files=(*files, *self._capability_files(device)),
            remedy="run `nvidia-smi` and `nvidia-modprobe -u -c 0` as root",
            optional_files=_OPTIONAL_FILES,
            fabric_files=self._shared_imex_channel(),
        )

    def allocation(self, devices: Sequence[Device]) -> Mapping[str, str]:
        """Return the GPUs that NVIDIA's device plug-in gave a pod. A privileged one sees all.

        Only UUIDs count, because an unprivileged container numbers its GPUs from 0.
        """
        value = os.environ.get(_ALLOCATION, "")
        if value == _MOUNTED_ALLOCATION:
            value = ",".join(path.name for path in host_path(self.root, value).glob("*-*"))
        if not value.startswith(("GPU-", "MIG-")):
            return {}
        present = {uuid for device in devices for uuid in (device.uuid, device.parent)}
        return {_ALLOCATION: ",".join(uuid for uuid in value.split(",") if uuid in present)}

    def create_files(self, device: Device) -> None:
        """Run `nvidia-modprobe`. CUDA would do so, but setuid does not work in a sandbox."""
        minor = self._minors[device.parent or device.uuid]
        arguments = ["-c", str(minor), "-c", "255"]  # 255 is the minor number of nvidiactl.
        for name in self._instance_names.get(device.uuid, ()):
            arguments += ["-f", f"/proc/driver/nvidia/capabilities/gpu{minor}/mig/{name}/access"]
        run_tool("nvidia-modprobe", *arguments)
        run_tool("nvidia-modprobe", "-u", "-c", "0")

    def sample(self, devices: Sequence[Device]) -> Iterator[DeviceSample]:
        """Read each device that is not lost."""
        for device in devices:
            gpu = self._handles[device.parent or device.uuid]
            try:
                sample = sample_nvidia(device.uuid, gpu, self._handles[device.uuid])
                yield changed(sample, unavailable=why_unavailable(gpu, is_whole=not device.parent))
            except NvmlDeviceError as error:
                if error.needs_reset:
                    yield DeviceSample(uuid=device.uuid, conditions=(_RESET_REQUIRED,))

    def event_sources(self, devices: Sequence[Device]) -> Sequence[EventSource]:
        """Watch for XIDs. Those of a GPU apply to all of its MIG instances."""
        handles = {uuid: self._handles[uuid] for uuid in (d.parent or d.uuid for d in devices)}
        return watch_xids(handles, self._addresses, self.root / "dev/kmsg")

    def _capability_files(self, device: Device) -> Iterator[str]:
        """Yield the two files of a MIG instance. Others would give access to other instances."""
        for name in self._instance_names.get(device.uuid, ()):
            capability = f"gpu{self._minors[device.parent]}/{name}/access"
            table = read_attribute(host_path(self.root, _MIG_MINORS))
            match = re.search(rf"^{capability} (\d+)$", table, re.MULTILINE)
            if match is None:
                raise PluginError(
                    f"{_MIG_MINORS} does not list {capability}: "
                    "load the nvidia module with nv_cap_enable_devfs=1"
                )
            yield f"/dev/nvidia-caps/nvidia-cap{match[1]}"

    def _shared_imex_channel(self) -> tuple[str, ...]:
        """Return the default IMEX channel, which NVLink between nodes needs, if it is for everyone.

        Processes with the same channel can import each other's GPU memory. An operator separates
        users with the files' owners and modes (NVIDIA IMEX guide, "IMEX Channels").
        """
        try:
            mode = host_path(self.root, _IMEX_CHANNEL).stat().st_mode
        except OSError:
            return ()
        return (_IMEX_CHANNEL,) if mode & stat.S_IROTH else ()

    def _read_gpu(self, index: int) -> Device:
        handle = require(pynvml.nvmlDeviceGetHandleByIndex, index)
        uuid = require(pynvml.nvmlDeviceGetUUID, handle)
        self._handles[uuid] = handle
        pci = query("nvmlDeviceGetPciInfo", handle)
        self._addresses[uuid] = pci.busId.lower() if pci else f"unknown-{index:02}"
        minor = query("nvmlDeviceGetMinorNumber", handle)  # It can differ from the index.
        self._indexes[uuid] = index
        self._minors[uuid] = index if minor is None else minor
        sample = sample_nvidia(uuid, handle, handle)
        model = query("nvmlDeviceGetName", handle) or "NVIDIA GPU"
        unavailable = why_unavailable(handle, is_whole=False)
        capability = query("nvmlDeviceGetCudaComputeCapability", handle)
        memory, is_unified = self._read_memory(handle)
        return Device(
            index=index,
            uuid=uuid,
            vendor="nvidia",
            model=model,
            architecture=architecture(capability) if capability else "",
            compute_capability=10 * capability[0] + capability[1] if capability else 0,
            memory=memory,
            unified_memory=is_unified,
            healthy=not (sample.conditions or sample.ecc_uncorrected or unavailable),
            link="pcie",
            partition=virtual_partition(model),
            exclusive=sample.processes is None or self._is_exclusive(handle),
        )

    def _is_exclusive(self, handle: Handle) -> bool:
        """Return whether the compute mode admits one process, or WSL hides each one's memory."""
        mode = query("nvmlDeviceGetComputeMode", handle)
        return bool(mode) or host_path(self.root, _WSL_FILE).exists()

    def _read_memory(self, handle: Handle) -> tuple[int, bool]:
        """Return a GPU's bytes, or 0 if they are unknown, and whether they are the host's."""
        try:
            return require(pynvml.nvmlDeviceGetMemoryInfo, handle).total, False
        except NvmlDeviceError as error:
            if not error.is_unsupported:  # A container may not read the parent of its MIG instance.
                return 0, False
        # An integrated GPU, such as the GB10, has no memory of its own.
        total = number(r"MemTotal:\s+(\d+)", read_attribute(self.root / "proc/meminfo"), 1024)
        return int(total or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")), True

    def _read_instances(self, gpu: Device, handle: Handle) -> list[Device] | None:
        """Return the MIG instances of a GPU, or None if it is not in MIG mode."""
        mode = query("nvmlDeviceGetMigMode", handle)
        if mode is None or mode[0] != pynvml.NVML_DEVICE_MIG_ENABLE:
            return None
        instances = {}
        slots = require(pynvml.nvmlDeviceGetMaxMigDeviceCount, handle)
        for slot in range(slots):
            if (mig := query("nvmlDeviceGetMigDeviceHandleByIndex", handle, slot)) is None:
                continue
            uuid = require(pynvml.nvmlDeviceGetUUID, mig)
            self._handles[uuid] = mig
            attributes = require(pynvml.nvmlDeviceGetAttributes_v2, mig)
            memory = attributes.memorySizeMB << 20
            eighths = round(_MEMORY_SLICES * memory / (gpu.memory or memory))
            size = WHOLE * max(1, eighths) // _MEMORY_SLICES
            if slices := attributes.computeInstanceSliceCount:
                # `3g.40gb` has half of the memory, but three of seven compute slices.
                size = min(size, WHOLE * slices // slots)
            gpu_instance = f"gi{require(pynvml.nvmlDeviceGetGpuInstanceId, mig)}"
            compute_instance = f"ci{require(pynvml.nvmlDeviceGetComputeInstanceId, mig)}"
            self._instance_names[uuid] = (gpu_instance, f"{gpu_instance}/{compute_instance}")
            # The compute instances of one GPU instance share its memory, so only one is listed.
            instances[gpu_instance] = changed(
                gpu, uuid=uuid, memory=memory, partition=size, parent=gpu.uuid, unified_memory=False
            )
        return list(instances.values())
