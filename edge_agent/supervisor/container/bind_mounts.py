"""Mount the sources of a container's bind mounts in its bundle, with calls that all kernels have.

Without mount_setattr(2) of Linux 5.12, crun opens a source as the container's user, who may not
pass through its parents. It also cannot make the mounts below a source read-only.
"""

import errno
import os
from typing import Final

from edge_agent.supervisor.container.spec import EXTERNAL, ContainerSpec
from edge_agent.supervisor.machine import linux

HOST_SOURCE: Final = "intertie.source"
"""The original source in an OCI mount. Runtimes ignore properties that they do not know."""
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


def mount_all(spec: ContainerSpec) -> None:
    """Mount the sources in the current directory, and make `spec.config` use them.

    Raises:
        OSError: A source is missing, or cannot be made read-only.
    """
    bundle = os.getcwd()
    read_only = set()
    for number, mount in enumerate(spec.config["mounts"]):
        source = mount["source"]
        if mount["type"] != "bind" or source.startswith(f"{spec.mount_dir}/"):
            continue
        name = f"bind-{number}"
        if os.path.isdir(source):
            os.mkdir(name)
        else:
            os.mknod(name)
        if EXTERNAL in mount:
            _bind_real_path(source, name)
        else:
            linux.bind(source, name)
        mount[HOST_SOURCE] = source
        # Relative to the bundle. With an absolute path, crun 1.8.1 omits the mounts below it.
        mount["source"] = name
        if "ro" in mount["options"]:
            read_only.add(name)
    for point, (_, flags) in linux.mounts().items():
        if point.removeprefix(f"{bundle}/").partition("/")[0] in read_only:
            try:
                linux.remount_read_only(point, flags)
            except OSError as error:
                if error.errno not in _UNREACHABLE:
                    raise
