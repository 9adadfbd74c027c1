"""Network namespaces that can outlive their container (ADR 35). Needs root.

Such a namespace belongs to the host's user namespace, so no container has a capability over its
sysctls, routes or firewall. A task can change it only with sockets and packets, which are counted.
"""

import contextlib
import errno
import os
from collections.abc import Iterator
from typing import Final, NamedTuple

from edge_agent.supervisor.container import rootfs
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.machine import linux, procfs

ANNOTATION: Final = "intertie.network-project"
"""The project whose later runs may get the network."""
_OWN: Final = "/proc/self/ns/net"
_COUNTERS: Final = ("dev", "snmp", "snmp6", "netstat", "ip6_flowlabel")
_ONLY_TAP: Final = b"sockets: used 1\n"
"""The kernel counts the device of slirp4netns as a socket."""


class NewNetwork(NamedTuple):
    """Asks the launcher to create a network, which lives as long as its own lifeline.

    The launcher sends one message on it: its counters, with descriptors of the namespace and
    of the owner of its table on the host, if it has one.
    """

    lifeline: int


class ExistingNetwork(NamedTuple):
    """A descriptor of a connected namespace, and the PID of its slirp4netns."""

    namespace: int
    slirp: int


NetworkSource = NewNetwork | ExistingNetwork


def path_of(namespace: int) -> str:
    """Return a path at which other processes can open a descriptor of this one."""
    return f"/proc/{os.getpid()}/fd/{namespace}"


@contextlib.contextmanager
def entered(namespace: int | None) -> Iterator[None]:
    """Run a block in a network namespace, or with None in a new one. Raises OSError."""
    with open(_OWN, "rb", buffering=0) as original:
        if namespace is None:
            linux.unshare(linux.CLONE_NEWNET)
        else:
            linux.set_namespace(namespace)
        try:
            yield
        finally:
            linux.set_namespace(original.fileno())


def create_namespace(spec: ContainerSpec) -> int:
    """Return a descriptor of a new namespace with the container's sysctls. Raises OSError."""
    with entered(None):
        for name, value in spec.config["linux"].get("sysctl", {}).items():
            if not name.startswith("net."):
                raise OSError(errno.EINVAL, f"the sysctl {name} would change the host")
            rootfs.write_file(f"/proc/sys/{name.replace('.', '/')}", value)
        return os.open(_OWN, os.O_RDONLY)


def attach(spec: ContainerSpec, namespace: int) -> None:
    """Edit `spec.config` so that the container joins a namespace. Raises OSError."""
    settings = spec.config["linux"]
    settings.pop("sysctl", None)
    settings["namespaces"].remove({"type": "network"})
    settings["namespaces"].append({"type": "network", "path": path_of(namespace)})
    # Only the owner of a network namespace may mount the sysfs that shows its interfaces.
    sysfs = f"{spec.mount_dir}/sys"
    os.mkdir(sysfs)
    with entered(namespace):
        linux.mount("sysfs", sysfs, "ro")
    for mount in spec.config["mounts"]:
        if mount["type"] == "sysfs":
            mount.update(type="bind", source=sysfs, options=["bind", *mount["options"]])


def read_counters(namespace: int) -> bytes:
    """Return the counters, which change with any packet, even a rejected one. Raises OSError."""
    counters = b""
    with entered(namespace):
        for name in _COUNTERS:
            is_optional = "6" in name  # The host may have no IPv6.
            path = f"/proc/self/net/{name}"
            if not is_optional or os.path.exists(path):
                with open(path, "rb", buffering=0) as file:
                    counters += file.read()
    return counters


def has_sockets(namespace: int) -> bool:
    """Return whether a socket of any kind exists in a namespace, whichever process holds it."""
    with entered(namespace):
        return not procfs.read("/proc/self/net/sockstat").startswith(_ONLY_TAP)
