"""Combine what the plug-ins discovered into the devices of a node."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from edge_agent.devices import files
from edge_agent.devices.plugin import POSITION, Exposure, Inventory, device_root
from intertie.base.values import Value, changed, field
from intertie.model.pool import Device, NodeCapability

INDEXES_PER_PLUGIN = 100
"""On a node with several vendors, the second one's indexes start at 100, and so on."""
_HIDDEN = {
    "CUDA_VISIBLE_DEVICES": "",
    "NVIDIA_VISIBLE_DEVICES": "void",
    "ASCEND_RT_VISIBLE_DEVICES": "",
}


class Discovery(Value, frozen=True, kw_only=True):
    """The result of one plug-in. `status` tells the operator what it found, or why it failed."""

    plugin: str
    status: str
    has_failed: bool = False
    inventory: Inventory = Inventory()
    exposures: Mapping[str, Exposure] = field(default_factory=dict)
    visibility_variables: tuple[str, ...] = ()

    @property
    def description(self) -> str:
        """The status, marked if it is a failure."""
        return f"FAILED: {self.status}" if self.has_failed else self.status


def select_visible(
    devices: Sequence[Device], exposures: Mapping[str, Exposure], values: Sequence[str]
) -> list[Device]:
    """Return the devices that the values of the agent's visibility variables allow.

    As in CUDA, an entry is an index or a unique start of a UUID, and the list ends at its first
    invalid entry. Each variable selects from the result of the one before it.
    """
    visible = list(devices)
    for step, value in enumerate(values):
        selected: dict[Device, None] = {}
        for entry in (part.strip() for part in value.split(",")):
            named = [
                device
                for position, device in enumerate(visible)
                if entry in ("all", str(position if step else device.index))
                or entry in (device.uuid, *exposures[device.uuid].aliases)
            ]
            if not named and len(entry) > 4:
                named = [device for device in visible if device.uuid.startswith(entry)]
                named = named if len(named) == 1 else []
            # An index without a device may be that of a lost one, which must not hide the rest.
            if not named and not entry.isdigit():
                break
            selected |= dict.fromkeys(named)
        visible = list(selected)
    return sorted(visible, key=lambda device: device.index)


def order_plugins(discoveries: Sequence[Discovery], earlier: Sequence[str]) -> list[str]:
    """Return the plug-ins in the order of their index ranges. Earlier ones keep their range."""
    found = (each.plugin for each in discoveries if each.inventory.devices)
    return list(dict.fromkeys((*earlier, *found)))


class NodeDevices:
    """The devices of all plug-ins, with indexes that are unique on the node.

    The methods that return paths look at the host on each call, because files can appear late.

    Args:
        discoveries: The result of each plug-in.
        earlier: The result of `order_plugins` at the previous discovery.
    """

    def __init__(self, discoveries: Sequence[Discovery] = (), earlier: Sequence[str] = ()) -> None:
        self._discoveries = discoveries
        self._root = device_root()
        self.by_plugin: dict[str, list[Device]] = {}
        self._exposures: dict[int, tuple[str, Exposure]] = {}
        order = order_plugins(discoveries, earlier)
        for found in discoveries:
            for device in found.inventory.devices:
                index = order.index(found.plugin) * INDEXES_PER_PLUGIN + device.index
                self.by_plugin.setdefault(found.plugin, []).append(changed(device, index=index))
                self._exposures[index] = found.plugin, found.exposures[device.uuid]

    @classmethod
    def hidden(cls) -> NodeDevices:
        """Return a node without devices, whose runs must not see those of the machine."""
        names = ("ROCR_VISIBLE_DEVICES", "MLU_VISIBLE_DEVICES", "XILINX_VISIBLE_DEVICES")
        return cls([Discovery(plugin="pilot", status="no devices", visibility_variables=names)])

    @property
    def problems(self) -> dict[str, str]:
        """Why a plug-in has failed, or has withheld a device, by its name."""
        problems = {}
        for found in self._discoveries:
            if found.has_failed:
                problems[found.plugin] = found.status
            problems |= {f"{found.plugin}/{k}": why for k, why in found.inventory.problems.items()}
        return problems

    def advertise(self, node: NodeCapability) -> NodeCapability:
        """Add the devices, their software and each plug-in's status to a node's capability."""
        software, details = dict(node.software), dict(node.probe_details)
        for found in self._discoveries:
            software |= found.inventory.software
            details[found.plugin] = found.description
        return changed(
            node,
            devices=(*node.devices, *(d for each in self.by_plugin.values() for d in each)),
            software=software,
            probe_details=details,
            problems={**node.problems, **self.problems},
        )

    def files(self, indexes: Sequence[int]) -> list[str]:
        """Return a run's device files: all required ones, and the optional ones that exist."""
        paths: set[str] = set()
        for _, each in self._of(indexes):
            paths.update(each.files, files.optional_device_files(self._root, each))
        return sorted(paths)

    def fabric_files(self, indexes: Sequence[int]) -> list[str]:
        """Return those `Exposure.fabric_files` of some devices that exist."""
        paths = (path for _, each in self._of(indexes) for path in each.fabric_files)
        return files.existing(self._root, paths)

    def describe_missing(self, index: int) -> str:
        """Return a device's missing files and the remedy, or "" if it has all that it needs."""
        _, exposure = self._exposures[index]
        return files.describe_missing(self._root, exposure)

    def host_path(self, path: str) -> Path:
        """Return the source of a path in a sandbox. It differs only with INTERTIE_DEVICE_ROOT."""
        return files.host_path(self._root, path)

    def driver_paths(self, indexes: Sequence[int]) -> list[str]:
        """Return the host paths that every sandbox of a run mounts read-only.

        A path can be a symbolic link. The sandbox needs its target, under the link's name.
        """
        paths = (path for _, each in self._of(indexes) for path in each.driver_paths)
        return sorted(files.existing(self._root, paths))

    def toolkit_paths(self, indexes: Sequence[int]) -> list[str]:
        """Return the host paths that only a sandbox without an image mounts, as `driver_paths`."""
        paths = (path for _, each in self._of(indexes) for path in each.toolkit_paths)
        return sorted(files.existing(self._root, paths))

    def toolkit_variables(self, indexes: Sequence[int]) -> dict[str, str]:
        """Return the variables with which programs find `toolkit_paths`."""
        return {k: v for _, each in self._of(indexes) for k, v in each.toolkit_env.items()}

    def library_directories(self, indexes: Sequence[int]) -> list[str]:
        """Return the directories of the driver's libraries, in order, for `LD_LIBRARY_PATH`."""
        paths = (path for _, each in self._of(indexes) for path in each.library_directories)
        return files.existing(self._root, paths)

    def variables(self, indexes: Sequence[int], *, sandboxed: bool) -> dict[str, str]:
        """Return the variables that show a run its devices and hide all others."""
        values: dict[str, list[str]] = {}
        for position, (_, each) in enumerate(self._of(indexes)):
            renumbered = each.sandbox_env if sandboxed else {}
            values |= {name: [value] for name, value in each.common_env.items()}
            for name, value in {**each.env, **renumbered}.items():
                if value:
                    values.setdefault(name, []).append(value.replace(POSITION, str(position)))
        hidden = dict(_HIDDEN)
        if "HIP_VISIBLE_DEVICES" in values:  # ROCm programs also read CUDA's variable.
            del hidden["CUDA_VISIBLE_DEVICES"]
        used = {plugin for plugin, _ in self._of(indexes)}
        for found in self._discoveries:
            if found.plugin not in used:
                hidden |= dict.fromkeys(found.visibility_variables, "")
        return hidden | {name: ",".join(parts) for name, parts in values.items()}

    def _of(self, indexes: Sequence[int]) -> list[tuple[str, Exposure]]:
        # Ascend's runtime accepts only ascending lists.
        return [self._exposures[index] for index in sorted(indexes) if index in self._exposures]
