"""Create sockets in the network of a running container. All functions raise OSError."""

import contextlib
import errno
import glob
import json
import os
import socket
from typing import Final

from edge_agent.supervisor.container.spec import NAME
from edge_agent.supervisor.machine import linux, procfs

_LISTEN: Final = "0A"
"""TCP_LISTEN in /proc/net/tcp (Linux, networking/proc_net_tcp.rst)."""


def init_pid(state_dir: str) -> int:
    """Return the host's PID of a container's init process."""
    with contextlib.suppress(OSError, ValueError):
        with open(f"{state_dir}/runtime/{NAME}/status", "rb") as file:
            status = json.load(file)
        if procfs.start_ticks(status["pid"]) == status["process-start-time"]:
            return int(status["pid"])
    raise OSError(errno.ESRCH, "the run's sandbox is not running")


def is_filtered(state_dir: str) -> bool:
    """Return whether a container runs and has a filtered network."""
    with contextlib.suppress(OSError):
        init = init_pid(state_dir)
        return not _shares_host_network(init) and b"tap0:" in procfs.read(f"/proc/{init}/net/dev")
    return False


def enter_network(state_dir: str) -> None:
    """Move the calling thread into a container's network. See `create`."""
    init = init_pid(state_dir)
    if not _shares_host_network(init):
        if os.geteuid() != 0:
            linux.enter_namespace(f"/proc/{init}/ns/user")
        linux.enter_namespace(f"/proc/{init}/ns/net")


def create(state_dir: str) -> list[socket.socket]:
    """Return a TCP socket for IPv4 and, if the host has it, one for IPv6.

    The calling thread stays in the container's network, so it must end afterwards. Unless it is
    root, it must be the only thread of its process (setns(2)).
    """
    enter_network(state_dir)
    created = [socket.socket(socket.AF_INET)]
    with contextlib.suppress(OSError):
        created.append(socket.socket(socket.AF_INET6))
    try:
        init_pid(state_dir)  # Neither the PID nor the network has passed to another run meanwhile.
    except OSError:
        for each in created:
            each.close()
        raise
    return created


def may_connect(state_dir: str, port: int) -> bool:
    """Return whether a port is the container's. On the host's network, it must listen there."""
    init = init_pid(state_dir)
    if not _shares_host_network(init):
        return True
    listeners = {name for name, number in listening_ports(init).items() if number == port}
    if not listeners:
        return False
    for path in glob.iglob(f"/proc/{init}/root/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            listeners.discard(os.readlink(path))
        if not listeners:
            return True
    return False


def listening_ports(pid: int) -> dict[str, int]:
    """Return the TCP ports in a process's network, by the name of their socket in /proc/PID/fd."""
    ports = {}
    for path in glob.glob(f"/proc/{pid}/net/tcp*"):
        with open(path, encoding="ascii") as table:
            for _, address, _, state, _, _, _, _, _, inode, *_ in map(str.split, table):
                if state == _LISTEN:
                    ports[f"socket:[{inode}]"] = int(address.rpartition(":")[2], 16)
    return ports


def _shares_host_network(init: int) -> bool:
    return os.path.samefile(f"/proc/{init}/ns/net", "/proc/self/ns/net")
