"""The network of a member of an array, which a later member can take over if it is still unused.

A network is a namespace, its slirp4netns and its rules. The launcher creates it in the host's user
namespace, so no member has any authority over it. A member can then change it only through sockets:

| what a member leaves                                | where that shows               |
|-----------------------------------------------------|--------------------------------|
| a socket, also one in flight in a Unix socket       | the number of sockets          |
| TIME_WAIT, tracked connections, neighbours, metrics | the counters of the interfaces |
| a packet that the filter or the routing has refused | the counters of the protocols  |
| the flow label of an IPv6 socket                    | the list of flow labels        |

Nothing is cleaned. A network that shows any of these is destroyed.
"""

import os
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from edge_agent.supervisor.container.rootfs import write_file
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.machine import linux, procfs

ANNOTATION: Final = "intertie.array"
"""The OCI annotation with the full name of the array, which includes its project."""
_OWN_NAMESPACE: Final = "/proc/self/ns/net"
_ALL_USERS: Final = [b"0", b"0", b"4294967295"]
_CAP_NET_ADMIN: Final = 1 << 12
_SETTINGS: Final = (b"Forwarding", b"DefaultTTL", b"RtoAlgorithm", b"RtoMin", b"RtoMax", b"MaxConn")
"""The columns of /proc/net/snmp that are not counters."""
_ONLY_THE_TAP: Final = b"sockets: used 1\n"
"""The kernel counts the tap device of slirp4netns as a socket."""
_COUNT: Final = re.compile(rb"[\s:][1-9]")


class NetworkHandles(NamedTuple):
    """The descriptors that a launcher gets: `lifeline` for a new network, or else `namespace`."""

    lifeline: int | None
    namespace: int | None


def is_supported() -> bool:
    """Return whether this process can create networks as the host's root. Few containers can."""
    return (
        procfs.has_capability(_CAP_NET_ADMIN)
        and procfs.read("/proc/self/uid_map").split() == _ALL_USERS
        and os.access("/proc/sys/net/ipv4/ip_unprivileged_port_start", os.W_OK)
    )


def create(spec: ContainerSpec) -> int:
    """Return a new network namespace with the container's sysctls. Raises OSError."""
    with open(_OWN_NAMESPACE, "rb") as host:
        linux.unshare(linux.CLONE_NEWNET)
        for name, value in spec.config["linux"]["sysctl"].items():
            write_file(f"/proc/sys/{name.replace('.', '/')}", value)
        namespace = os.open(_OWN_NAMESPACE, os.O_RDONLY)
        linux.set_namespace(host.fileno())
    return namespace


def path_of(namespace: int) -> str:
    """Return the path by which a child of this process opens a namespace."""
    return f"/proc/{os.getpid()}/fd/{namespace}"


def use(spec: ContainerSpec, namespace: int) -> None:
    """Enter a network, and make `spec.config` use it. Raises OSError."""
    linux.set_namespace(namespace)
    settings = spec.config["linux"]
    settings["namespaces"].remove({"type": "network"})
    settings["namespaces"].append({"type": "network", "path": path_of(namespace)})
    del settings["sysctl"]
    # Only the owner of a network may mount its sysfs. crun would show the host's instead.
    source = f"{spec.mount_dir}/sysfs"
    os.mkdir(source)
    linux.mount("sysfs", source, "", os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    for mount in spec.config["mounts"]:
        if mount["type"] == "sysfs":
            mount.update(type="bind", source=source, options=["bind", *mount["options"]])


def is_unused(namespace: int) -> bool:
    """Return whether a network is as it was created. This process must have no other thread."""
    with open(_OWN_NAMESPACE, "rb") as host:
        linux.set_namespace(namespace)
        try:
            return _is_own_network_unused()
        except OSError:
            return False
        finally:
            linux.set_namespace(host.fileno())


def _is_own_network_unused() -> bool:
    if not _read("sockstat").startswith(_ONLY_THE_TAP) or _COUNT.search(_read("dev")):
        return False
    if any(value != b"0" and name not in _SETTINGS for name, value in _columns(_read("snmp"))):
        return False
    if _COUNT.search(_read("netstat")):
        return False
    if not os.path.exists("/proc/self/net/snmp6"):  # The kernel has no IPv6.
        return True
    has_flow_labels = len(_read("ip6_flowlabel").splitlines()) > 1
    return not has_flow_labels and not _COUNT.search(_read("snmp6"))


def _columns(table: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the names and values of a file in which a line of values follows each line of names."""
    lines = table.splitlines()
    for names, values in zip(lines[::2], lines[1::2], strict=True):
        yield from zip(names.split()[1:], values.split()[1:], strict=True)


def _read(name: str) -> bytes:
    with open(f"/proc/self/net/{name}", "rb", buffering=0) as file:
        return file.read()
