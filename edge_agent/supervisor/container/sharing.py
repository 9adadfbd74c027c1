"""Connect a rank's container to the helper that shares directories (`edge_agent.sharing`).

The helper has neither privileges nor a network. Once it has sent a byte on its standard input, it
gets there the address of rank 0 and these descriptors, with sockets of the rank's own network:

    rank 0       its status file, the listening socket, the gate
    other ranks  its status file, a FUSE device for each directory, a socket for each, and the
                 socket on which the agent waits for writes to drain

The mounts exist only in the rank's container. Only the helper keeps a device open, and it never
uses the mount, so killing the run aborts all requests.
"""

import json
import os
import signal
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from edge_agent.supervisor.container import fuse
from edge_agent.supervisor.container.spec import ContainerSpec, SharingSpec
from edge_agent.supervisor.launch import short_address
from edge_agent.supervisor.machine import linux

STATUS_FILE: Final = "sharing-status"
DRAIN_SOCKET: Final = "sharing.sock"
"""Both are in the state directory of the rank's container."""
COMMAND_ENDED: Final = signal.SIGUSR1
COMMAND_SUCCEEDED: Final = signal.SIGURG
STOPPING: Final = signal.SIGUSR2
HEARTBEAT: Final = signal.SIGWINCH
"""The supervisor's signals to the helper."""
_BACKLOG: Final = 1024


def attach(spec: ContainerSpec, sharing: SharingSpec, init: int, helper: socket.socket) -> None:
    """Send the helper its descriptors. The caller is in the container's network.

    Raises:
        ChildProcessError: The helper has ended.
        OSError: The port is in use, rank 0 has no address, or a mount failed.
    """
    if not helper.recv(1):
        raise ChildProcessError
    found = socket.getaddrinfo(sharing.host.encode(), sharing.port, type=socket.SOCK_STREAM)
    family, _, _, _, address = min(found)  # All ranks prefer IPv4.
    fds = [os.open(f"{spec.state_dir}/{STATUS_FILE}", os.O_WRONLY | os.O_CREAT, 0o600)]
    covered = _covered_mounts(spec, init, sharing.mount_points)
    if sharing.mount_points:
        fds += [_mount(init, target) for target in sharing.mount_points]
        fds += [socket.socket(family).detach() for _ in sharing.mount_points]
        with short_address(f"{spec.state_dir}/{DRAIN_SOCKET}") as path:
            drains = socket.socket(socket.AF_UNIX)
            drains.bind(path)
        drains.listen()
        fds.append(drains.detach())
    else:
        # A node's address may be translated, and so be on none of its interfaces.
        host = sharing.host if sharing.host.startswith("127.") or sharing.host == "::1" else ""
        listener = socket.create_server((host, sharing.port), family=family, backlog=_BACKLOG)
        fds.append(listener.detach())
        fds.append(os.open(sharing.gate, os.O_PATH) if sharing.gate else linux.memory_file())
    message = json.dumps(address[:2])
    socket.send_fds(helper, [message.encode()], fds)
    for fd in fds:
        os.close(fd)
    # These wait for rank 0. A process that did so with a device open could never be killed.
    for target, parent in covered.items():
        with _in_mount_namespace(init):
            os.fchdir(parent)
            linux.bind(os.path.basename(target), target)


def _covered_mounts(spec: ContainerSpec, init: int, shared: Sequence[str]) -> dict[str, int]:
    """Open the parent of each mount below a shared directory. Inputs and caches stay local."""
    prefixes = tuple(f"{path}/" for path in shared)
    targets = [mount["destination"] for mount in spec.config["mounts"]]
    with _in_mount_namespace(init):
        return {
            target: os.open(os.path.dirname(target), os.O_PATH)
            for target in targets
            if target.startswith(prefixes)
        }


def _mount(init: int, target: str) -> int:
    """Mount in the running container, because crun would wait for rank 0 without a network."""
    device = os.open(fuse.DEVICE, os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
    with _in_mount_namespace(init):
        linux.mount("fuse", target, options, os.ST_NOSUID | os.ST_NODEV)
    return device


@contextmanager
def _in_mount_namespace(pid: int) -> Iterator[None]:
    directory = os.getcwd()
    with open("/proc/self/ns/mnt", "rb") as own:
        root = os.open("/", os.O_PATH)
        linux.enter_namespace(f"/proc/{pid}/ns/mnt")
        try:
            yield
        finally:
            linux.set_namespace(own.fileno())
            os.fchdir(root)
            os.chroot(".")
            os.chdir(directory)
            os.close(root)
