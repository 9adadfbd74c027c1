"""The helper's main loop. `edge_agent.supervisor.container.sharing` describes its inputs."""

import json
import os
import resource
import signal
import socket
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from edge_agent.sharing.client import MountedDirectory
from edge_agent.sharing.server import DirectoryServer
from edge_agent.sharing.settings import (
    SETTINGS_VARIABLE,
    STATUS_BYTES,
    SharingSettings,
    SharingStatus,
)
from edge_agent.supervisor.container.sharing import (
    COMMAND_ENDED,
    COMMAND_SUCCEEDED,
    HEARTBEAT,
    STOPPING,
)
from edge_agent.supervisor.machine import linux

_SIGNALS = (COMMAND_ENDED, COMMAND_SUCCEEDED, STOPPING, HEARTBEAT)
_TICK_S = 0.1
_DRAIN_POLL_S = 0.005
_LOST_TICKS = 600
"""The region usually stops a rank that has lost rank 0, and then reports the real cause."""
_BLOCKED_TICKS = 40
_MAX_FDS = 64


class _Node:
    """What the supervisor has signalled, and the status file for the agent."""

    def __init__(self, status_fd: int) -> None:
        self.has_command_ended = False
        self.has_succeeded = False
        self.is_stopping = False
        self.ticks_since_heartbeat = 0
        self._has_supervisor = False
        """Its heartbeats begin when the launcher has ended."""
        self._status_fd = status_fd
        self._status = SharingStatus()

    def wait(self) -> None:
        received = signal.sigtimedwait(_SIGNALS, _TICK_S)
        if received is None:
            self.ticks_since_heartbeat += 1 if self._has_supervisor else 0
        else:
            self._has_supervisor = True
            self.ticks_since_heartbeat = 0
            self.has_command_ended |= received.si_signo in (COMMAND_ENDED, COMMAND_SUCCEEDED)
            self.has_succeeded |= received.si_signo == COMMAND_SUCCEEDED
            self.is_stopping |= received.si_signo == STOPPING

    def report(self, status: SharingStatus) -> None:
        if status != self._status:
            self._status = status
            with suppress(OSError):  # A full disk must not also end the mounts.
                os.pwrite(self._status_fd, json.dumps(status).encode().ljust(STATUS_BYTES), 0)


def main() -> int:
    """Run until the rank needs the helper no longer, and return 0. Return 1 if a mount is lost."""
    # Slurm sends SIGTERM to all processes of a job, and the ranks have yet to save then.
    signal.pthread_sigmask(signal.SIG_BLOCK, (*_SIGNALS, signal.SIGTERM))
    linux.set_not_dumpable()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))  # For all ranks together.
    settings = SharingSettings(*json.loads(os.environ.pop(SETTINGS_VARIABLE)))
    with socket.socket(fileno=os.dup(0)) as launcher:
        launcher.sendall(b"\0")
        message, (status_fd, *fds), _, _ = socket.recv_fds(launcher, 1024, _MAX_FDS)
    node = _Node(status_fd)
    if settings.rank == 0:
        listener_fd, gate_fd = fds
        _serve(node, DirectoryServer(settings, socket.socket(fileno=listener_fd), gate_fd))
        return 0
    host, port, *_ = json.loads(message)
    problem = _mount(node, settings, (host, port), fds)
    if problem:
        sys.stderr.write(f"intertie: lost the shared directory of rank 0: {problem}\n")
    return 1 if problem else 0


def _serve(node: _Node, server: DirectoryServer) -> None:
    is_done = False
    while not is_done:
        was_stopping = node.is_stopping
        node.wait()
        if node.is_stopping and not was_stopping:
            server.on_stop()
        is_done = node.has_command_ended and server.is_done(is_stopping=node.is_stopping)
        only_serves = node.has_command_ended and not node.is_stopping
        node.report(server.status()._replace(outlives_command=only_serves))


def _mount(
    node: _Node, settings: SharingSettings, address: tuple[str, int], fds: Sequence[int]
) -> str:
    """Return why a mount was lost, or "" after an orderly end."""
    count = len(settings.directories)
    mounts = [MountedDirectory(settings, index, fds[index]) for index in range(count)]
    *connections, agent = (socket.socket(fileno=fd) for fd in fds[count : 2 * count + 1])
    for mount, connection in zip(mounts, connections, strict=True):
        threading.Thread(target=mount.run, args=(connection, address, mounts)).start()
    threading.Thread(target=_confirm_drains, args=(agent, mounts)).start()
    if problem := _follow(node, mounts):
        return problem
    if node.has_succeeded:
        for mount in mounts:
            mount.report_success()
    # The sandbox's network ends with this process, so rank 0 must first confirm the end.
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_WR)
    while any(mount.is_connected and not mount.error for mount in mounts):
        time.sleep(_DRAIN_POLL_S)
    # If sshfs outlived this process, it would print "remote host has disconnected" to the log.
    for mount in mounts:
        mount.sshfs.kill()
    return ""


def _follow(node: _Node, mounts: Sequence[MountedDirectory]) -> str:
    lost_ticks = 0
    while True:
        node.wait()
        is_saving = any(mount.is_saving for mount in mounts)
        # Rank 0 may have ended first, which harms no rank that leaves the directories alone.
        lost = [m for m in mounts if m.error and not (m.is_connected and m.is_drained())]
        stalled = [mount for mount in mounts if mount.is_stalled()]
        is_waiting = not node.has_command_ended and any(not mount.error for mount in stalled)
        is_cut_off = is_waiting or bool(lost)
        node.report(SharingStatus(is_saving=is_saving, is_cut_off=is_cut_off))
        if any(mount.sshfs.poll() is not None for mount in mounts):
            return "sshfs has ended"
        # Closing a file waits for its writes, so an ended command has none in flight. Rank 0 waits
        # for every rank, so even one that never used a directory must connect.
        has_connected = all(mount.is_connected for mount in mounts)
        if node.has_command_ended and (has_connected or node.is_stopping):
            return ""
        if lost:
            lost_ticks += 1
            if lost_ticks > _LOST_TICKS or node.is_stopping:
                return lost[0].error
        # execve(2) closes files while it holds a lock that readers of /proc/PID/stat need. A
        # stalled mount can thus block the supervisor, and with it the deadlines of all runs.
        if stalled and node.ticks_since_heartbeat > _BLOCKED_TICKS:
            return "it does not answer, and that blocks this node"


def _confirm_drains(listener: socket.socket, mounts: Sequence[MountedDirectory]) -> None:
    """Answer each connection of the agent as soon as no write is in flight."""
    while True:
        with suppress(OSError), listener.accept()[0] as agent:
            while not all(mount.is_drained() for mount in mounts):
                time.sleep(_DRAIN_POLL_S)
            agent.sendall(b"\0")
