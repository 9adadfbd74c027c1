"""Give a run the files of its accelerators, of their drivers, and of the node's RDMA devices."""

import errno
import grp
import os
import stat
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from edge_agent.devices.inventory import NodeDevices
from edge_agent.devices.pci import read_attribute
from edge_agent.node_disk.steps import Mount
from edge_agent.sandbox import oci
from edge_agent.sandbox.runtime import bind

_RDMA_PATTERNS = ("dev/infiniband/uverbs*", "dev/infiniband/rdma_cm")
"""Not `umad*` and `issm*`, with which a task could manage the fabric."""
_FIRST_USER_GROUP = 1_000
_ASCEND_GROUP = "HwHiAiUser"
"""Ascend's installer creates it as an ordinary group."""


def rdma_files(root: Path) -> list[str]:
    """Return the absolute paths of the RDMA device files that exist below `root`."""
    paths = (path for pattern in _RDMA_PATTERNS for path in root.glob(pattern))
    return sorted(f"/{path.relative_to(root)}" for path in paths)


def has_infiniband(root: Path) -> bool:
    """Return whether an InfiniBand port is active (Linux, `sysfs-class-infiniband`).

    Many Ethernet cards list a port too, whether or not their network is set up for RoCE.
    """
    return any(
        read_attribute(port / "link_layer") == "InfiniBand"
        and read_attribute(port / "state").endswith("ACTIVE")
        for port in root.glob("sys/class/infiniband/*/ports/*")
    )


def require_files(files: Mapping[str, str]) -> None:
    """Raise OSError unless all files exist. `files` maps a run's path to that on the host."""
    for path, source in files.items():
        if not Path(source).exists():
            message = f"the device file {path} has disappeared; check that the driver is loaded"
            raise OSError(errno.ENODEV, message)


def groups_of(files: Iterable[str]) -> tuple[int, ...]:
    """Return the groups through which a run without a sandbox may open its device files.

    A group holds on the whole host, so those of root and of people are never returned.
    """
    statuses = (Path(path).stat() for path in files)
    groups = {each.st_gid for each in statuses if not each.st_mode & stat.S_IROTH}
    return tuple(sorted(filter(_is_for_devices, groups)))


def _is_for_devices(gid: int) -> bool:
    with suppress(KeyError):
        if grp.getgrgid(gid).gr_name == _ASCEND_GROUP:
            return True
    return 0 < gid < _FIRST_USER_GROUP


def mounts(
    devices: NodeDevices, indexes: Sequence[int], files: Mapping[str, str], *, has_image: bool
) -> list[oci.Config]:
    """Return the mounts of a run's device files, and those of the drivers' programs and libraries.

    Args:
        devices: The node's devices.
        indexes: The run's devices.
        files: The host's file for each device file of the run.
        has_image: Whether the run has an image. Without one, it already has the node's /usr.
    """
    paths = devices.driver_paths(indexes)
    if not has_image:
        paths += devices.toolkit_paths(indexes)
        paths = [path for path in paths if not path.startswith("/usr/")]
    sources = {path: os.path.realpath(devices.host_path(path)) for path in paths}
    return [
        *(oci.bind(source, path, writable=True, device=True) for path, source in files.items()),
        *(bind(Mount(source=source, target=path)) for path, source in sources.items()),
    ]


def with_defaults(env: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Add a vendor's variables. Its search paths go after those of the task and of its image."""
    merged = {**defaults, **env}
    for name in defaults.keys() & {"PATH", "LD_LIBRARY_PATH", "PYTHONPATH"}:
        directories = f"{env.get(name, '')}:{defaults[name]}".split(":")
        merged[name] = ":".join(dict.fromkeys(filter(None, directories)))
    return merged
