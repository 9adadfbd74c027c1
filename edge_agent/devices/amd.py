"""The plug-in for AMD GPUs. Source: the topology that Linux's amdkfd driver exports in sysfs."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from edge_agent.devices.files import matching
from edge_agent.devices.pci import locate, read_attribute
from edge_agent.devices.plugin import POSITION, DevicePlugin, Exposure, Inventory, NotInstalledError
from edge_agent.devices.tools import number
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import WHOLE, Device
from intertie.model.units import GIB

_NODES = "sys/class/kfd/kfd/topology/nodes"
_PROCESSES = "sys/class/kfd/kfd/proc"
_MODELS = {
    0x6860: "MI25",
    0x738C: "MI100",
    0x7408: "MI250X",
    0x740C: "MI250X",
    0x740F: "MI210",
    0x74A0: "MI300A",
    0x74A1: "MI300X",
    0x74A5: "MI325X",
    0x74B5: "MI300X VF",
    0x74B9: "MI325X VF",
    0x75A0: "MI350X",
    0x75A3: "MI355X",
}
"""Models by PCI device ID, because not every board reports its name. VF is a virtual function."""
_SIMDS = {"MI300A": 912, "MI300X": 1216, "MI325X": 1216, "MI350X": 1024, "MI355X": 1024}
"""Of a whole GPU that can be partitioned: four for each compute unit of its data sheet."""
_MI250_SIMDS = 416
"""The MI250 has the device ID of the MI250X, and fewer compute units."""
_BUILT_IN_GRAPHICS = re.compile(r"gfx(90[29c]|1013|103[3567]|1103|115[023])")
"""The small APUs of LLVM's AMDGPU guide. Linux 6.10 and later give them the host's memory size."""
_LARGE_APU = "gfx1151"


def _properties(directory: Path) -> dict[str, int]:
    pairs = re.findall(r"(\w+) (\d+)", read_attribute(directory / "properties"))
    return {name: int(value) for name, value in pairs}


def _reading(directory: Path, *patterns: str, factor: float = 1) -> Any:  # noqa: ANN401 - as `number`
    """Return the number in the first matching file that has one, or None."""
    paths = (path for pattern in patterns for path in sorted(directory.glob(pattern)))
    values = (number(r"(.+)", read_attribute(path)) for path in paths)
    return next((value * factor for value in values if value is not None), None)


def _partition(gpu: dict[str, int], gpus: Sequence[dict[str, int]]) -> int:
    """Return the thousandths of its GPU that a compute partition has, or 0 for a whole GPU."""
    siblings = {
        other["location_id"]: other["simd_count"]
        for other in gpus
        if other["location_id"] >> 3 == gpu["location_id"] >> 3
        and all(other.get(key) == gpu.get(key) for key in ("domain", "device_id"))
    }
    # The table comes first, because a container or a virtual machine may see only some siblings.
    model = _MODELS.get(gpu["device_id"], "").removesuffix(" VF")
    parts = round(_SIMDS.get(model, sum(siblings.values())) / gpu["simd_count"])
    return WHOLE // parts if parts > 1 else 0


class AmdPlugin(DevicePlugin):
    """Reads only sysfs, so it needs no ROCm on the host."""

    visibility_variables = ("ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES")

    def discover(self) -> Inventory:
        """List the GPUs in the order of the ROCm runtime."""
        if not (self.root / _NODES).is_dir():
            raise NotInstalledError("the amdgpu driver is not loaded")
        devices, hives = [], dict[int, int]()
        gpus = list(self._gpus())
        ignored = {}
        ids = [gpu.get("unique_id", 0) for _, gpu in gpus]
        for index, (node, gpu) in enumerate(gpus):
            minor, location = gpu["drm_render_minor"], gpu["location_id"]
            version, hive = gpu.get("gfx_target_version", 0), gpu.get("hive_id", 0)
            architecture = f"gfx{version // 10_000}{version // 100 % 100:x}{version % 100:x}"
            name = read_attribute(self._directory(gpu) / "product_name")
            if known := _MODELS.get(gpu["device_id"]):
                name = f"AMD Instinct {known}"
            if known == "MI250X" and gpu["simd_count"] == _MI250_SIMDS:
                name = "AMD Instinct MI250"
            # Some GPUs have no ID, and the partitions of a GPU may share one.
            has_id = ids[index] and ids.count(ids[index]) == 1
            device = Device(
                index=index,
                uuid=f"GPU-{ids[index]:016x}" if has_id else f"renderD{minor}",
                vendor="amd",
                model=name or f"AMD {architecture}",
                architecture=architecture,
                memory=sum(_properties(p)["size_in_bytes"] for p in node.glob("mem_banks/*")),
                link="xgmi" if hive else "pcie",
                link_group=hives.setdefault(hive, index) if hive else -1,
                exclusive=True,  # The driver does not count all memory of each process.
            )
            if _BUILT_IN_GRAPHICS.fullmatch(architecture) or 0 < device.memory <= GIB:
                ignored[str(index)] = f"{architecture} is the CPU's built-in graphics"
                continue
            # An APU uses the memory that the firmware reserves for it, or else the host's.
            reserved = _reading(self._directory(gpu), "mem_info_vram_total") or 0
            if known == "MI300A" or (architecture == _LARGE_APU and device.memory > reserved):
                device = changed(device, unified_memory=True)
            # The function bits of the location can hold a partition number, so they are ignored.
            address = f"{gpu.get('domain', 0):04x}:{location >> 8:02x}:{location >> 3 & 31:02x}.0"
            if size := _partition(gpu, [other for _, other in gpus]):
                device = changed(device, partition=size, parent=address)
            devices.append((device, address))
        return Inventory(devices=tuple(locate(devices, self.root)), ignored=ignored)

    def expose(self, device: Device) -> Exposure:
        """Select the GPU with ROCR_VISIBLE_DEVICES. HIP then numbers the selected GPUs from 0."""
        _, gpu = list(self._gpus())[device.index]
        has_id = device.uuid.startswith("GPU-")
        name = device.uuid if has_id else str(device.index)
        return Exposure(
            env={"ROCR_VISIBLE_DEVICES": name, "HIP_VISIBLE_DEVICES": POSITION},
            # ROCm does not need /dev/dri/cardN, which would give a task control of the display.
            files=("/dev/kfd", f"/dev/dri/renderD{gpu['drm_render_minor']}"),
            remedy="check the amdgpu driver with `dmesg`, then run `udevadm trigger` as root",
            # /opt/rocm is a link to a versioned directory, which the loader's cache can also name.
            toolkit_paths=("/opt/rocm", "/opt/amdgpu", *matching(self.root, "/opt/rocm-*")),
            # A sandbox has no other GPU to hide, and verl refuses both variables together.
            sandbox_env={"ROCR_VISIBLE_DEVICES": ""},
        )

    def sample(self, devices: Sequence[Device]) -> Iterator[DeviceSample]:
        """Read the GPUs that still exist. Source: Linux's Documentation/gpu/amdgpu."""
        del devices
        gpus = list(self._gpus())
        for device in self.discover().devices:
            node, gpu = gpus[device.index]
            directory = self._directory(gpu)
            sensors = directory / "hwmon"
            sample = DeviceSample(
                uuid=device.uuid,
                temperature_c=_reading(sensors, "*/temp[12]_input", factor=1e-3),
                temperature_limit_c=_reading(sensors, "*/temp[12]_crit", factor=1e-3),
                power_w=_reading(sensors, "*/power1_average", "*/power1_input", factor=1e-6),
                processes=self._processes(read_attribute(node / "gpu_id")),
            )
            if not device.partition:  # These files describe the whole GPU.
                sample = changed(
                    sample,
                    utilization_percent=_reading(directory, "gpu_busy_percent"),
                    memory_bandwidth_percent=_reading(directory, "mem_busy_percent"),
                    memory_used_bytes=_reading(directory, "mem_info_vram_used"),
                )
            yield sample

    def _processes(self, gpu_id: str) -> dict[int, int] | None:
        try:
            processes = [path for path in (self.root / _PROCESSES).iterdir() if path.name.isdigit()]
        except OSError:
            return None
        sizes = {int(p.name): int(read_attribute(p / f"vram_{gpu_id}") or 0) for p in processes}
        return {pid: size for pid, size in sizes.items() if size}

    def _directory(self, gpu: dict[str, int]) -> Path:
        return self.root / f"sys/class/drm/renderD{gpu['drm_render_minor']}/device"

    def _gpus(self) -> Iterator[tuple[Path, dict[str, int]]]:
        for node in sorted((self.root / _NODES).iterdir(), key=lambda path: int(path.name)):
            if (properties := _properties(node)).get("simd_count"):  # The others are CPUs.
                yield node, properties
