"""Mount the sources of a container's bind mounts in its bundle, with calls that all kernels have.

Without mount_setattr(2) of Linux 5.12, crun opens a source as the container's user, who may not
pass through its parents. It also cannot make the mounts below a source read-only.

Without an image, most mounts show the host's system files at their own paths. These go straight
into the root, which crun takes as a whole, so that they are not mounted twice.
"""

import contextlib
import errno
import os
from typing import Final

from edge_agent.supervisor.container.spec import EXTERNAL, ContainerSpec
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.protocol import Body

HOST_SOURCE: Final = "intertie.source"
"""The original source in an OCI mount. Runtimes ignore properties that they do not know."""
SYSTEM_FILES: Final = "intertie.system-files"
"""The property of an OCI configuration with the host's paths that are mounted in its root."""
_SYSTEM_OPTIONS: Final = {"rbind", "ro", "nosuid", "nodev"}
_UNREACHABLE: Final = (errno.ENOENT, errno.ENOTDIR, errno.EINVAL, errno.EACCES)
"""Another mount covers this one, or a closed directory leads to it."""


def _bind_real_path(source: str, target: str) -> None:
    """The agent has checked a real path, but a user may have put a link in its place since."""
    fd = os.open(source, os.O_PATH)
    try:
        if os.readlink(f"/proc/self/fd/{fd}") != source:
            raise OSError(errno.ELOOP, f"{source} has been replaced with a symbolic link")
        linux.bind(f"/proc/self/fd/{fd}", target)
    finally:
        os.close(fd)


def mount_all(spec: ContainerSpec, owner: int) -> None:
    """Mount the sources in the current directory, and make `spec.config` use them.

    `owner` is the container's user on the host.

    Raises:
        OSError: A source is missing, or cannot be made read-only.
    """
    bundle = os.getcwd()
    system_files = _take_system_files(spec)
    _mount_in_root(system_files, owner)
    read_only = []
    for number, mount in enumerate(spec.config["mounts"]):
        source = mount["source"]
        if mount["type"] != "bind" or source.startswith(f"{spec.mount_dir}/"):
            continue
        name = f"bind-{number}"
        _create_mount_point(name, source)
        if EXTERNAL in mount:
            _bind_real_path(source, name)
        else:
            linux.bind(source, name)
        mount[HOST_SOURCE] = source
        # Relative to the bundle. With an absolute path, crun 1.8.1 omits the mounts below it.
        mount["source"] = name
        if "ro" in mount["options"]:
            read_only.append(f"{bundle}/{name}/")
    in_bundle = tuple(read_only)
    in_root = tuple(f"{bundle}/rootfs{path}/" for path in system_files)
    for point, (_, flags) in linux.mounts().items():
        if f"{point}/".startswith(in_bundle):
            _make_read_only(point, flags)
        elif f"{point}/".startswith(in_root):
            _make_read_only(point, flags | os.ST_NOSUID | os.ST_NODEV)


def _take_system_files(spec: ContainerSpec) -> list[str]:
    """Remove the mounts from `spec.config` that can come first, and return their paths.

    Such a mount has no link and no earlier mount on its path or below it. An image could have a
    link anywhere.
    """
    if spec.image is not None:
        return []
    taken = {*spec.files, *spec.links}
    parents: set[str] = set()
    paths, others = [], []
    for mount in spec.config["mounts"]:
        path = os.path.normpath(mount["destination"])
        above = _parents_of(path)
        is_free = path not in taken and path not in parents and taken.isdisjoint(above)
        if is_free and _is_system_file(mount, path):
            paths.append(path)
        else:
            others.append(mount)
        taken.add(path)
        parents.update(above)
    spec.config["mounts"] = others
    spec.config[SYSTEM_FILES] = paths
    return paths


def _is_system_file(mount: Body, path: str) -> bool:
    is_plain = EXTERNAL not in mount and set(mount["options"]) == _SYSTEM_OPTIONS
    return is_plain and mount["source"] == path and path != "/" and not path.startswith("//")


def _parents_of(path: str) -> list[str]:
    """Return the directories above an absolute path, except the root. The nearest comes first."""
    parents = []
    while path := path.rpartition("/")[0]:
        parents.append(path)
    return parents


def _mount_in_root(paths: list[str], owner: int) -> None:
    for parent in sorted({each for path in paths for each in _parents_of(path)}):
        with contextlib.suppress(FileExistsError):
            os.mkdir(f"rootfs{parent}")
            os.chown(f"rootfs{parent}", owner, owner)  # crun adds mount points as this user.
    for path in paths:
        _create_mount_point(f"rootfs{path}", path)
        linux.bind(path, f"rootfs{path}")


def _create_mount_point(name: str, source: str) -> None:
    if os.path.isdir(source):
        with contextlib.suppress(FileExistsError):
            os.mkdir(name)
    else:
        os.mknod(name)


def _make_read_only(point: str, flags: int) -> None:
    try:
        linux.remount_read_only(point, flags)
    except OSError as error:
        if error.errno not in _UNREACHABLE:
            raise
