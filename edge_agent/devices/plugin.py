"""The interface that adds an accelerator vendor.

A package registers a subclass of `DevicePlugin` in the entry point group `intertie.devices`.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path

from intertie.base.values import Value, field
from intertie.model.devices import DeviceEvent, DeviceSample
from intertie.model.pool import Device

GROUP = "intertie.devices"
SIMULATED = "simulated"
ROOT_VARIABLE = "INTERTIE_DEVICE_ROOT"
"""Names a directory to read in place of `/`, such as a copy of another machine's sysfs."""
_INITIAL_PID_NAMESPACE = 0xEFFFFFFC
"""The inode of the host's PID namespace: PROC_PID_INIT_INO in Linux."""
POSITION = "{position}"
"""In a variable of an `Exposure`, the device's position among the run's devices, from 0."""

# Not in pyproject.toml, because an agent that runs from a checkout has no package metadata.
_BUILT_IN = {
    "nvidia": "edge_agent.devices.nvidia.plugin:NvidiaPlugin",
    "ascend": "edge_agent.devices.ascend:AscendPlugin",
    "cambricon": "edge_agent.devices.cambricon:CambriconPlugin",
    "amd": "edge_agent.devices.amd:AmdPlugin",
    "fpga": "edge_agent.devices.fpga:FpgaPlugin",
    SIMULATED: "edge_agent.devices.simulated:SimulatedPlugin",
}

EventSource = Callable[[], Iterable[DeviceEvent]]


class PluginError(Exception):
    """The vendor's driver or tool failed. The message is shown to the operator."""


class NotInstalledError(PluginError):
    """The node does not have the vendor's driver or tool. This is normal."""


class Inventory(Value, frozen=True, kw_only=True):
    """The devices of one vendor.

    Attributes:
        devices: `index` is the number that the vendor's runtime uses, below 100. `uuid` is unique
            on the node, and stays the same when the driver restarts.
        software: Versions that tasks can require, such as `{"cuda": "12.4"}`.
        problems: Why a device is not listed or not healthy, by its name.
        ignored: Why a device that needs no repair is not listed, by its name.
    """

    devices: tuple[Device, ...] = ()
    software: Mapping[str, str] = field(default_factory=dict)
    problems: Mapping[str, str] = field(default_factory=dict)
    ignored: Mapping[str, str] = field(default_factory=dict)


class Exposure(Value, frozen=True, kw_only=True):
    """What a task needs to use one device.

    Attributes:
        env: Variables. The values of a run's devices are joined with commas.
        common_env: Variables that have one value for all devices.
        files: The device files that a task needs. While one is missing, the device gets no tasks.
        remedy: What the operator should do if one of `files` is missing.
        optional_files: Device files, or directories of them, that a task gets if they exist when
            it starts. The next three fields are optional in the same way.
        fabric_files: Device files that let a task use the device memory of other tasks. Only a
            gang that asks for one NVLink domain gets them.
        driver_paths: Files and directories of the driver. Every sandbox has them read-only, at the
            same path.
        toolkit_paths: The same, but only for a sandbox without an image. An image has its own.
        library_directories: The directories of `driver_paths` for an image's `LD_LIBRARY_PATH`.
        toolkit_env: The variables of `toolkit_paths`, for a task without an image.
        sandbox_env: Replaces variables if the task sees only `files`. Some runtimes then number
            the devices from 0. An empty value removes the variable.
        aliases: Other names for the device in the agent's own visibility variable.
    """

    env: Mapping[str, str] = field(default_factory=dict)
    common_env: Mapping[str, str] = field(default_factory=dict)
    files: tuple[str, ...] = ()
    remedy: str = "reload the device's driver"
    optional_files: tuple[str, ...] = ()
    fabric_files: tuple[str, ...] = ()
    driver_paths: tuple[str, ...] = ()
    toolkit_paths: tuple[str, ...] = ()
    library_directories: tuple[str, ...] = ()
    toolkit_env: Mapping[str, str] = field(default_factory=dict)
    sandbox_env: Mapping[str, str] = field(default_factory=dict)
    aliases: tuple[str, ...] = ()


class DevicePlugin(ABC):
    """One vendor's devices. `discover` is called first.

    Any method may raise, hang or crash. The agent then starts a new process with a new instance.

    Attributes:
        visibility_variables: The variables that restrict the vendor's runtime to some devices, in
            the order in which it applies them. The agent honors them in its own environment, and
            sets them to "" for tasks that have none of these devices.
        root: The directory that contains `sys`, `proc` and `dev`.
    """

    visibility_variables: tuple[str, ...] = ()

    def __init__(self, root: Path = Path("/")) -> None:
        self.root = root

    @abstractmethod
    def discover(self) -> Inventory:
        """List the devices. Raises NotInstalledError on a node without the vendor's driver."""

    @abstractmethod
    def expose(self, device: Device) -> Exposure:
        """Return what a task needs to use a device. Raises PluginError if no task can use it."""

    def allocation(self, devices: Sequence[Device]) -> Mapping[str, str]:
        """Return the variables, if any, in which a container's runtime selects among `devices`."""
        del devices
        return {}

    def create_files(self, device: Device) -> None:
        """Create a device's missing files, if its driver makes them only on demand.

        Raises:
            PluginError: The attempt failed. The operator sees the reason.
        """
        del device

    def sample(self, devices: Sequence[Device]) -> Iterable[DeviceSample]:
        """Read the devices, about once a second. A device without a sample counts as lost.

        By default, this only checks that the devices still exist.
        """
        del devices
        return [DeviceSample(uuid=device.uuid) for device in self.discover().devices]

    def event_sources(self, devices: Sequence[Device]) -> Sequence[EventSource]:
        """Return functions that return new errors. Each is polled in its own thread."""
        del devices
        return ()


def device_root() -> Path:
    """Return the directory that contains the devices' `sys`, `proc` and `dev`."""
    return Path(os.environ.get(ROOT_VARIABLE, "/"))


def is_in_host_pid_namespace() -> bool:
    """Return whether the PIDs that a driver reports are sure to be those that this process sees."""
    try:
        return Path("/proc/self/ns/pid").stat().st_ino == _INITIAL_PID_NAMESPACE
    except OSError:
        return False


def find_plugins() -> dict[str, EntryPoint]:
    """Return all plug-ins by name. An installed one replaces a built-in one of the same name."""
    built_in = {name: EntryPoint(name, value, GROUP) for name, value in _BUILT_IN.items()}
    installed = sorted(entry_points(group=GROUP), key=lambda point: point.name)
    return built_in | {point.name: point for point in installed}
