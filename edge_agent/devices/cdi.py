"""Give a container its accelerators and their driver libraries.

A vendor's tool, such as `nvidia-ctk cdi generate`, describes both in a file of the Container Device
Interface (github.com/cncf-tags/container-device-interface, SPEC.md). Unknown fields are ignored, so
that files of newer versions work. Without a usable file, the agent mounts NVIDIA's driver itself.
"""

import errno
import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import yaml
from msgspec.structs import replace

from edge_agent.devices.inventory import INDEXES_PER_PLUGIN
from edge_agent.devices.nvidia.driver_files import LIBRARY_DIRECTORY, driver_files
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.model.pool import Device
from serverlib.rules.capability.simulated import is_simulated

_NEED_HOST_LIBRARIES = ("nvidia",)
"""For other vendors, the image has the libraries, or the plug-in lists those of the driver."""
_IGNORED_VENDORS = ("amd",)
"""Its file has only what the plug-in passes too, and numbers the devices in another order."""
_WITHHELD = re.compile(r"/dev/dri/card\d+|/tmp/nvidia-mps")
"""Control of the display, and a server that would join the contexts of several tenants."""
_OPTIONAL = re.compile(r"/dev/dri/.*|/dev/nvidia-modeset|.*/socket")
"""Computation needs none of these, and they exist only while some other software runs."""
_WITHOUT_FORWARD_COMPATIBILITY = re.compile(
    r"\b(GeForce|TITAN|Quadro|RTX|T\d{3,4}|GB10)\b(?!.*Server)"
)
"""With an image's newer driver libraries, CUDA fails on these models with error 804."""
_COMPATIBILITY_HOOK = "enable-cuda-compat"
_REMEDY = "run nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
HOOK_TIMEOUT_S = scaled(120)
"""For a hook without a timeout of its own. It may have to read all libraries of a large image."""
_log = logger(__name__)


class _Camel(msgspec.Struct, frozen=True, rename="camel"):
    pass


class _DeviceNode(_Camel, frozen=True):
    path: str
    host_path: str = ""
    permissions: str = "rw"


class _Mount(_Camel, frozen=True):
    host_path: str
    container_path: str
    options: tuple[str, ...] = ()
    type: str = ""

    @property
    def is_bind(self) -> bool:
        return self.type in ("", "bind")


class _Hook(_Camel, frozen=True):
    hook_name: str
    path: str
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    timeout: int | None = None


class ContainerEdits(_Camel, frozen=True):
    """The changes to a container that one device, or all devices of a vendor, need."""

    env: tuple[str, ...] = ()
    device_nodes: tuple[_DeviceNode, ...] = ()
    mounts: tuple[_Mount, ...] = ()
    hooks: tuple[_Hook, ...] = ()


class _Device(_Camel, frozen=True):
    name: str
    container_edits: ContainerEdits


class CdiSpec(_Camel, frozen=True):
    """One CDI file. `kind` is VENDOR/CLASS, such as `nvidia.com/gpu`."""

    kind: str
    devices: tuple[_Device, ...]
    container_edits: ContainerEdits = ContainerEdits()


def load_specs(directories: Iterable[str]) -> list[CdiSpec]:
    """Read the CDI files, those of the last directory first. Invalid files are logged. Blocks."""
    specs: list[CdiSpec] = []
    for directory in directories:
        for path in sorted((*Path(directory).glob("*.json"), *Path(directory).glob("*.yaml"))):
            try:
                specs.insert(0, msgspec.convert(yaml.safe_load(path.read_bytes()), CdiSpec))
            except (OSError, yaml.YAMLError, msgspec.ValidationError) as exc:
                _log.warning("invalid CDI file", path=str(path), error=str(exc))
    return specs


def edits_for(device: Device, specs: Sequence[CdiSpec]) -> tuple[ContainerEdits, ...]:
    """Return the vendor's common edits and those of the device, or nothing if no file has it."""
    if device.vendor in _IGNORED_VENDORS:
        return ()
    # The index of a partition would name a whole device.
    index = str(device.index % INDEXES_PER_PLUGIN)
    for name in (device.uuid,) if device.parent else (device.uuid, index, f"gpu{index}", "all"):
        for spec in specs:
            if spec.kind.startswith(f"{device.vendor}."):
                for candidate in spec.devices:
                    if candidate.name == name and (name != "all" or _is_for_wsl(candidate)):
                        return spec.container_edits, candidate.container_edits
    return ()


def _is_for_wsl(device: _Device) -> bool:
    """Return whether an entry has only WSL's shared file. Elsewhere, `all` has other runs' GPUs."""
    return [node.path for node in device.container_edits.device_nodes] == ["/dev/dxg"]


def device_edits(
    devices: Sequence[Device], directories: Iterable[str], hook_timeout_s: int = HOOK_TIMEOUT_S
) -> tuple[ContainerEdits, ...]:
    """Return the edits for a run's devices, each once. Blocks.

    Raises:
        OSError: No current file describes a device, and its driver was not found either. The run
            would be billed for a device that it cannot use.
    """
    try:
        return _described_edits(devices, load_specs(directories), hook_timeout_s)
    except FileNotFoundError:
        files = driver_files() if any(map(_needs_host_libraries, devices)) else {}
        if not files:
            raise
    options = ("bind", "ro", "nosuid", "nodev")
    mounts = tuple(_Mount(source, target, options) for target, source in files.items())
    return (ContainerEdits(mounts=mounts),)


def library_directories(edits: Iterable[ContainerEdits]) -> list[str]:
    """Return what `LD_LIBRARY_PATH` needs, because no hook adds it to the loader's cache."""
    targets = (mount.container_path for each in edits for mount in each.mounts)
    return [LIBRARY_DIRECTORY] if f"{LIBRARY_DIRECTORY}/libcuda.so.1" in targets else []


def has_forward_compatibility(device: Device) -> bool:
    """Return whether a device works with an image's driver libraries that are newer."""
    return not _WITHOUT_FORWARD_COMPATIBILITY.search(device.model)


def _needs_host_libraries(device: Device) -> bool:
    return device.vendor in _NEED_HOST_LIBRARIES and not is_simulated(device)


def _described_edits(
    devices: Sequence[Device], specs: Sequence[CdiSpec], hook_timeout_s: int
) -> tuple[ContainerEdits, ...]:
    edits: list[ContainerEdits] = []
    for device in devices:
        found = edits_for(device, specs)
        if not found and _needs_host_libraries(device):
            message = (
                f"libcuda.so.1 was not found, and no CDI file describes device {device.index}; "
                f"add the driver's directory to the agent's LD_LIBRARY_PATH, or {_REMEDY}"
            )
            raise OSError(errno.ENOENT, message)
        edits += found
    if not all(map(has_forward_compatibility, devices)):
        edits = [_without_compatibility_hook(each) for each in edits]
    return tuple(_usable(each, hook_timeout_s) for each in dict.fromkeys(edits))


def _without_compatibility_hook(edits: ContainerEdits) -> ContainerEdits:
    hooks = tuple(hook for hook in edits.hooks if _COMPATIBILITY_HOOK not in hook.args)
    return replace(edits, hooks=hooks)


def _usable(edits: ContainerEdits, hook_timeout_s: int) -> ContainerEdits:
    """Remove what a task must not get, and what is optional and absent. Raises OSError."""
    hooks = (hook for hook in edits.hooks if _is_passed(hook.path))
    return replace(
        edits,
        hooks=tuple(replace(hook, timeout=hook.timeout or hook_timeout_s) for hook in hooks),
        device_nodes=tuple(n for n in edits.device_nodes if _is_passed(n.host_path or n.path)),
        mounts=tuple(m for m in edits.mounts if not m.is_bind or _is_passed(m.host_path)),
    )


def _is_passed(host_path: str) -> bool:
    if _WITHHELD.fullmatch(host_path):
        return False
    if os.access(host_path, os.F_OK):
        return True
    if _OPTIONAL.fullmatch(host_path):
        return False
    message = f"a CDI file names {host_path}, which does not exist; generate the file again"
    raise OSError(errno.ENOENT, f"{message} (for NVIDIA, {_REMEDY})")


def apply_edits(config: dict[str, Any], edits: Iterable[ContainerEdits]) -> None:
    """Add mounts, device nodes and hooks to a container's config.json (OCI Runtime Specification).

    Device nodes are bind mounts, because a container in a user namespace cannot create them. A root
    agent mounts private copies, so the file's `additionalGids` and owners are not needed.
    """
    mounts: dict[str, dict[str, Any]] = {}
    for each in edits:
        for node in each.device_nodes:
            mounts[node.path] = {
                "source": node.host_path or node.path,
                "type": "bind",
                "options": ["bind", "nosuid", "noexec", "rw" if "w" in node.permissions else "ro"],
            }
        for mount in each.mounts:
            mounts[mount.container_path] = {
                "source": mount.host_path,
                "type": mount.type or "bind",
                "options": list(mount.options or ("bind",)),
            }
        for hook in each.hooks:
            entry = {"path": hook.path, "args": hook.args, "env": hook.env, "timeout": hook.timeout}
            hooks = config.setdefault("hooks", {}).setdefault(hook.hook_name, [])
            hooks.append({name: value for name, value in entry.items() if value})
    others = [mount for mount in config["mounts"] if mount["destination"] not in mounts]
    # Sorting puts a directory before the mounts inside it.
    config["mounts"] = others + [{"destination": path, **mounts[path]} for path in sorted(mounts)]
