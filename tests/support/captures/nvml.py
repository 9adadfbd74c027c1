"""Answer NVML's calls in this process from the output of `nvidia-smi -q`, with or without `-x`.

A handle is the element of a GPU or MIG instance. `N/A` and missing values are "not supported".
"""

import re
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NoReturn
from xml.etree.ElementTree import Element, SubElement, fromstring

import pynvml
import pytest

_XML_NAMES = {
    "gpu_uuid": "uuid",
    "bus_id": "pci_bus_id",
    "shared_fb_memory_usage": "fb_memory_usage",
    "gpu_current_temp": "gpu_temp",
    "process_id": "pid",
    "used_gpu_memory": "used_memory",
}
# The output has only the architecture, so take one of its compute capabilities.
_CAPABILITIES = {
    "Pascal": "6.1",
    "Volta": "7.0",
    "Turing": "7.5",
    "Ampere": "8.0",
    "Ada Lovelace": "8.9",
    "Hopper": "9.0",
    "Blackwell": "10.0",
}
_COMPUTE_MODES = {"Default": 0, "Prohibited": 2, "Exclusive_Process": 3}
_FABRIC_STATES = {"Not Started": 1, "In Progress": 2, "Completed": 3}


def parse(output: str) -> Element:
    """Return either format as a tree with the XML format's names."""
    if output.lstrip().startswith("<"):
        return fromstring(output)
    root = Element("nvidia_smi_log")
    parents = [(-1, root)]
    for indent, name, value in re.findall(r"(?m)^( *)(\w.*?)(?: +: (.*))?$", output):
        while parents[-1][0] >= len(indent):
            parents.pop()
        tag = "gpu" if re.match(r"GPU \w+:", name) else re.sub(r"\W+", "_", name.strip().lower())
        element = SubElement(parents[-1][1], _XML_NAMES.get(tag, tag))
        element.text = value
        parents.append((len(indent), element))
    return root


def _unsupported(*_: object) -> NoReturn:
    raise pynvml.NVMLError(pynvml.NVML_ERROR_NOT_SUPPORTED)


def _text(element: Element, *paths: str) -> str:
    for path in paths:
        text = element.findtext(path, "").strip()
        if text == "Insufficient Permissions":
            raise pynvml.NVMLError(pynvml.NVML_ERROR_NO_PERMISSION)
        if text not in ("", "N/A"):
            return text
    return _unsupported()


def _number(element: Element, *paths: str) -> int:
    return int((re.match(r"\d+", _text(element, *paths)) or _unsupported())[0])


def _memory(device: Element, *_: object) -> SimpleNamespace:
    sizes = {name: _number(device, f"fb_memory_usage/{name}") << 20 for name in ("total", "used")}
    return SimpleNamespace(**sizes)


def _capability(gpu: Element) -> tuple[int, ...]:
    text = _text(gpu, "compute_cap", "product_architecture")
    return tuple(map(int, re.findall(r"\d+", _CAPABILITIES.get(text, text)))) or _unsupported()


def _processes(device: Element, kind: str) -> list[SimpleNamespace]:
    if (listed := device.find("processes")) is None:
        _unsupported()
    rows = zip(*(listed.iter(tag) for tag in ("pid", "type", "used_memory")), strict=True)
    return [
        SimpleNamespace(
            pid=_number(pid, "."),
            usedGpuMemory=_number(size, ".") << 20 if "MiB" in str(size.text) else None,
        )
        for pid, kinds, size in rows
        if kind in str(kinds.text)
    ]


def _fabric(gpu: Element, info: Any) -> int:
    info.contents.state = _FABRIC_STATES.get(_text(gpu, "fabric/state"), 0)
    info.contents.status = 0 if gpu.findtext("fabric/status") in ("Success", "N/A") else 999
    return 0


def _instance(gpu: Element, slot: int) -> Element:
    instances = list(gpu.iter("mig_device"))
    if slot >= len(instances):
        raise pynvml.NVMLError(pynvml.NVML_ERROR_NOT_FOUND)
    SubElement(instances[slot], "uuid").text = f"MIG-{_text(gpu, 'uuid')}-{slot}"
    return instances[slot]


_DEVICE_CALLS: dict[str, Callable[..., object]] = {
    "UUID": lambda gpu: _text(gpu, "uuid"),
    "Name": lambda gpu: _text(gpu, "product_name"),
    "PciInfo": lambda gpu: SimpleNamespace(busId=_text(gpu, "pci/pci_bus_id")),
    "MinorNumber": lambda gpu: _number(gpu, "minor_number"),
    "MemoryInfo": _memory,
    "CudaComputeCapability": _capability,
    "ComputeMode": lambda gpu: _COMPUTE_MODES[_text(gpu, "compute_mode")],
    "GpuFabricInfo": _fabric,
    "Temperature": lambda gpu, _: _number(gpu, "temperature/gpu_temp"),
    "UtilizationRates": lambda gpu: SimpleNamespace(
        gpu=_number(gpu, "utilization/gpu_util", "utilization/gpu"), memory=0
    ),
    "TotalEccErrors": lambda gpu, is_uncorrected, _: _number(
        gpu, f"ecc_errors/volatile/dram_{'un' * is_uncorrected}correctable"
    ),
    "ComputeRunningProcesses_v3": lambda gpu: _processes(gpu, "C"),
    "MPSComputeRunningProcesses_v3": lambda gpu: _processes(gpu, "M"),
    "GraphicsRunningProcesses_v3": lambda gpu: _processes(gpu, "G"),
    "MigMode": lambda gpu: [_text(gpu, "mig_mode/current_mig", "mig_mode/current") == "Enabled"],
    "MaxMigDeviceCount": lambda gpu: 4 if "A30" in _text(gpu, "product_name") else 7,
    "MigDeviceHandleByIndex": _instance,
    "Attributes_v2": lambda mig: SimpleNamespace(
        memorySizeMB=_number(mig, "fb_memory_usage/total"),
        # A slice has 14 to 20 multiprocessors.
        computeInstanceSliceCount=min(7, _number(mig, ".//multiprocessor_count") // 14),
    ),
    "GpuInstanceId": lambda mig: _number(mig, "gpu_instance_id"),
    "ComputeInstanceId": lambda mig: _number(mig, "compute_instance_id"),
}


def install(log: Element, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the functions of `pynvml`."""
    gpus = log.findall("gpu")

    def cuda_version() -> int:
        major, minor = re.findall(r"\d+", _text(log, "cuda_umd_version", "cuda_version"))[:2]
        return int(major) * 1000 + int(minor) * 10

    calls: dict[str, Callable[..., object]] = {
        "_nvmlGetFunctionPointer": _unsupported,
        "nvmlInit": lambda: None,
        "nvmlSystemGetDriverVersion": lambda: _text(log, "kmd_version", "driver_version"),
        "nvmlSystemGetCudaDriverVersion_v2": cuda_version,
        "nvmlDeviceGetCount": lambda: len(gpus),
        "nvmlDeviceGetHandleByIndex": lambda index: gpus[index],
    }
    calls |= {f"nvmlDeviceGet{name}": call for name, call in _DEVICE_CALLS.items()}
    for name, call in calls.items():
        monkeypatch.setattr(pynvml, name, call)
