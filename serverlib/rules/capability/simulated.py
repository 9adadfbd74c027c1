"""Simulated accelerators, so that scheduling can be tried on a machine that has none.

A task is scheduled and billed for them, and finds their IDs in the vendor's variable, but no
program can compute on them. `edge_agent.devices.simulated` is their plug-in.
"""

import re
from collections.abc import Mapping
from typing import Any

from intertie.base.values import Value, changed, field
from intertie.model.pool import Device, NodeCapability
from intertie.model.units import GIB, MIB

LABEL = "simulated"
"""A word in the model name and the UUID of every simulated device."""
MAX_DEVICES = 64
_SYNTAX = re.compile(r"([A-Za-z0-9]+):([1-9][0-9]?)(?:/([0-9]))?(?:@([1-9][0-9]{0,3})GiB)?")
_PARTITION_SIZES = {2: 500, 3: 250, 4: 250, 7: 125}
"""The size in thousandths of the MIG instances, by their number per device."""

# Name, architecture, reported MiB, link, devices per island, GB/s within the island.
_MODELS = {
    "B200": ("NVIDIA B200", "blackwell", 183_359, "nvswitch", 8, 1800),
    "H200": ("NVIDIA H200", "hopper", 143_771, "nvswitch", 8, 900),
    "H100": ("NVIDIA H100 80GB HBM3", "hopper", 81_559, "nvswitch", 8, 900),
    "A100": ("NVIDIA A100-SXM4-80GB", "ampere", 81_920, "nvswitch", 8, 600),
    "V100": ("Tesla V100-SXM2-32GB", "volta", 32_768, "nvlink", 4, 100),
    "A30": ("NVIDIA A30", "ampere", 24_576, "nvlink", 2, 200),
    "L40S": ("NVIDIA L40S", "ada", 46_068, "pcie", 0, 0),
    "A10": ("NVIDIA A10", "ampere", 23_028, "pcie", 0, 0),
    "L4": ("NVIDIA L4", "ada", 23_034, "pcie", 0, 0),
    "T4": ("Tesla T4", "turing", 15_360, "pcie", 0, 0),
    "910B": ("Ascend 910B3", "", 65_536, "hccs", 8, 56),
    "310P": ("Ascend 310P3", "", 21_527, "pcie", 0, 0),
    "MLU370": ("MLU370-X8", "", 23_374, "pcie", 0, 0),
    "MLU590": ("MLU590", "", 81_920, "pcie", 0, 0),
    "MI300X": ("AMD Instinct MI300X", "gfx942", 196_592, "xgmi", 8, 128),
}
_VENDORS = {"Asc": "huawei", "MLU": "cambricon", "AMD": "amd"}
"""By the start of the model's name. All other models are NVIDIA's."""
_CAPABILITIES = {"volta": 70, "turing": 75, "ampere": 80, "ada": 89, "hopper": 90, "blackwell": 100}
_DRIVERS = {"535": "12.2", "550": "12.4", "570": "12.8", "580": "13.0"}
"""The CUDA version of each branch of NVIDIA's driver."""

SETTINGS_VARIABLE = "INTERTIE_SIMULATION"
FAULTS_DIRECTORY = "simulated"
"""Below the agent's state directory. It has `FAULTS_FILE`, and `DEVICE XID` in a file per XID."""
FAULTS_FILE = "faults.json"
XID_SUFFIX = ".xid"


class Simulation(Value, frozen=True, kw_only=True):
    """What the agent passes to the plug-in, as JSON in `SETTINGS_VARIABLE`."""

    devices: str
    node: str
    state_dir: str


class Faults(Value, frozen=True, kw_only=True):
    """The lasting faults of one node.

    Attributes:
        readings: Fields of `DeviceSample` by device index, as text because JSON has no NaN.
        vendor_call: `hang`, `crash` or empty.
    """

    readings: Mapping[int, Mapping[str, str]] = field(default_factory=dict)
    lost: frozenset[int] = frozenset()
    vendor_call: str = ""

    def readings_of(self, index: int) -> dict[str, Any]:
        """Return a device's injected fields. `foreign_memory` becomes a process with PID 1."""
        texts = dict(self.readings.get(index, {}))
        fields: dict[str, Any] = {"throttling": tuple(texts.pop("throttling", "").split())}
        if foreign := int(texts.pop("foreign_memory", 0)):
            fields |= {"memory_used_bytes": foreign, "processes": {1: foreign}}
        return fields | {name: float(text) for name, text in texts.items()}


def simulated_devices(text: str, node: str = "") -> tuple[Device, ...]:
    """Return the devices of `MODEL:COUNT`, or of `MODEL:COUNT/N` with N MIG instances each.

    A suffix such as `@40GiB` sets the memory of each device. Two devices share a PCIe switch, and
    four share a NUMA node.

    Raises:
        ValueError: The text is invalid.
    """
    text, suffix, driver = text.partition("+driver")
    if suffix and driver not in _DRIVERS:
        raise ValueError(f"driver {driver[:40]} cannot be simulated; use {', '.join(_DRIVERS)}")
    match = _SYNTAX.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:40]!r} is not MODEL:COUNT[/PARTS][@MEMORY], such as H100:8")
    model, count_text, parts_text, gib_text = match.groups()
    if model.upper() not in _MODELS:
        raise ValueError(f"{model[:40]} cannot be simulated; use {', '.join(_MODELS)}")
    name, architecture, mib, link, island, bandwidth = _MODELS[model.upper()]
    vendor = _VENDORS.get(name[:3], "nvidia")
    memory = int(gib_text) * GIB if gib_text else mib * MIB
    if parts_text and vendor != "nvidia":
        raise ValueError(f"{model} has no MIG instances")
    count, parts = int(count_text), int(parts_text or 1)
    if parts_text and parts not in _PARTITION_SIZES:
        raise ValueError(f"a device is split into 2, 3, 4 or 7 MIG instances, not {parts}")
    if count * parts > MAX_DEVICES:
        raise ValueError(f"a node has at most {MAX_DEVICES} devices, not {count * parts}")
    size = _PARTITION_SIZES.get(parts, 0)
    is_linked = bool(island) and not size
    return tuple(
        Device(
            index=i * parts + part,
            uuid=f"{'MIG' if size else 'GPU'}-{LABEL}-{node}-{i * parts + part}",
            vendor=vendor,
            model=f"{name} ({LABEL})",
            architecture=architecture,
            memory=memory * (size or 1000) // 1000,
            compute_capability=86 if model.upper() == "A10" else _CAPABILITIES.get(architecture, 0),
            numa=i // 4,
            link=link if is_linked else "pcie",
            link_group=i // island if is_linked else -1,
            link_bandwidth=bandwidth if is_linked else 0,
            pcie_group=i // 2,
            partition=size,
            parent=f"GPU-{LABEL}-{node}-of-{i}" if size else "",
        )
        for i in range(count)
        for part in range(parts)
    )


def simulated_software(text: str) -> dict[str, str]:
    """Return NVIDIA's versions for a suffix such as `+driver550`. The default is the newest."""
    driver = text.partition("+driver")[2] or max(_DRIVERS)
    is_nvidia = simulated_devices(text)[0].vendor == "nvidia"
    return {"driver": driver, "cuda": _DRIVERS[driver]} if is_nvidia else {}


def nominal_devices(text: str) -> tuple[Device, ...]:
    """Return the real devices that `text` describes, or none if it is empty.

    The syntax is that of `simulated_devices`. Any other model counts as NVIDIA's, and needs the
    suffix with its memory.

    Raises:
        ValueError: The text is invalid.
    """
    if not text:
        return ()
    match = _SYNTAX.fullmatch(text)
    if match is None or match[1].upper() in _MODELS:
        devices = simulated_devices(text)
        return tuple(changed(d, model=d.model.removesuffix(f" ({LABEL})")) for d in devices)
    model, count, _, gib = match.groups()
    if not gib:
        raise ValueError(f"the memory of {model[:40]} is unknown; add it, as in {text}@24GiB")
    return tuple(
        Device(index=i, uuid=str(i), vendor="nvidia", model=model, memory=int(gib) * GIB)
        for i in range(int(count))
    )


def is_simulated(device: Device) -> bool:
    """Return whether a device exists only in the advertisement."""
    return is_simulated_model(device.model)


def is_simulated_model(model: str) -> bool:
    """Return whether a model name is that of a simulated device."""
    return model.endswith(f"({LABEL})")


def with_simulated_host(node: NodeCapability) -> NodeCapability:
    """Advertise enough CPU, memory and disk for a default task on each simulated device."""
    count = len(node.devices)
    return changed(
        node,
        cpu=max(node.cpu, 1000 * count),
        memory=max(node.memory, GIB * count),
        disk=max(node.disk, GIB * count),
    )
