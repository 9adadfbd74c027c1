"""Mount a FUSE file system for a server that has no privileges (fuse(4)).

The mount exists only in the launcher's namespace and in the run's container. Only the server keeps
the device open, so its death aborts all requests, and a task that waits for one can be killed.
"""

import errno
import os
import signal
import socket
import struct
from collections.abc import Callable
from typing import Final

from edge_agent.supervisor.machine import linux

DEVICE: Final = "/dev/fuse"
_LOOKUP: Final = 1
_OPEN: Final = 14
_RELEASE: Final = 18
_REQUEST: Final = struct.Struct("=4xIQ")
"""The opcode and ID in `struct fuse_in_header` of linux/fuse.h."""
_REPLY: Final = struct.Struct("=IiQ")
_REPLIES: Final = {
    # `struct fuse_entry_out`: an unused node ID, and an empty file that expires at once.
    _LOOKUP: struct.pack("=Q92xII20x", 1 << 62, 0o100444, 1),
    _OPEN: bytes(16),
    _RELEASE: b"",
}
_BUFFER_BYTES: Final = 2 << 20


def mount(target: str) -> int:
    """Mount a read-only file system, and return the descriptor that serves it. Raises OSError."""
    device = os.open(DEVICE, os.O_RDWR)
    linux.mount("fuse", target, f"ro,fd={device},rootmode=40000,user_id=0,group_id=0,allow_other")
    return device


def attach(target: str, server: int, channel: socket.socket) -> None:
    """Mount a new directory, send the device to its server, and wait until that answers.

    Args:
        target: The mount point to create.
        server: The PID of a child of this process.
        channel: The server's standard input.

    Raises:
        ChildProcessError: The server has exited.
        OSError: The mount failed.
    """
    os.mkdir(target)
    device = mount(target)
    try:
        socket.send_fds(channel, [b"\0"], [device])
        client = _fork_client(device, lambda: os.stat(target))
        while (ended := os.wait()[0]) != client:
            if ended == server:
                raise ChildProcessError
        os.kill(server, signal.SIGSTOP)
        if not os.WIFSTOPPED(os.waitpid(server, os.WUNTRACED)[1]):
            raise ChildProcessError
        _disable_flush(device, target)
        os.kill(server, signal.SIGCONT)
    finally:
        os.close(device)


def _disable_flush(device: int, target: str) -> None:
    """Keep close(2) from waiting for the server, which must be stopped during this call.

    execve(2) closes files while it holds a lock that readers of /proc/PID/stat need. A bucket that
    stalls could thus block the supervisor. The kernel sends no further FLUSH once one has failed
    with ENOSYS. rclone has no option for that, so this serves one file in its place.
    """
    client = _fork_client(device, lambda: os.close(os.open(f"{target}/.intertie", os.O_RDONLY)))
    opcode = 0
    while opcode != _RELEASE:
        opcode, request_id = _REQUEST.unpack_from(os.read(device, _BUFFER_BYTES))
        body = _REPLIES.get(opcode, b"")
        status = 0 if opcode in _REPLIES else -errno.ENOSYS
        os.write(device, _REPLY.pack(_REPLY.size + len(body), status, request_id) + body)
    os.waitpid(client, 0)


def _fork_client(device: int, use: Callable[[], object]) -> int:
    """Call `use` in a child process that has closed the FUSE device, and return its PID."""
    # A process that waited for the mount while it had the device open could never be killed.
    if (pid := os.fork()) == 0:
        try:
            os.close(device)
            use()
        finally:
            os._exit(0)
    return pid
