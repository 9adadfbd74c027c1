"""Keep the network of an ended run for the next run of its project (ADR 35).

A network is a namespace with its firewall, slirp4netns and possibly a veth pair. Nothing in it is
cleaned. It is reused only if it has never carried a packet and has no socket.
"""

import contextlib
import json
import os
import signal
import socket
from typing import Final

from edge_agent.supervisor.container import reusable_network, rootfs, veth
from edge_agent.supervisor.container.reusable_network import (
    ExistingNetwork,
    NetworkSource,
    NewNetwork,
)
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.cgroup import RunCgroup, read_mounts
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.spec import StartSpec

MAX_IDLE: Final = 128
MAX_IDLE_VETH: Final = 16
"""Removing a table from the host blocks for milliseconds, and all may be removed at once."""
IDLE_TTL_NS: Final = 10_000_000_000
MAX_AGE_NS: Final = 300_000_000_000
"""A network has the MTU and the uplinks that the host had when it was created."""
_MAX_COUNTER_BYTES: Final = 1 << 16


def reuse_key(spec: StartSpec) -> str | None:
    """Return what must be equal for two runs to use the same network, or None for no reuse."""
    container = spec.container
    if container is None or spec.uid is None or not container.network:
        return None
    annotations = container.config.get("annotations", {})
    project = annotations.get(reusable_network.ANNOTATION)
    if not project or not container.confines_processes:
        return None
    sysctl = container.config["linux"].get("sysctl")
    setup = (container.network, container.firewall, annotations.get(veth.ANNOTATION), sysctl)
    inherited_by_slirp = (spec.cpus, spec.groups, spec.limits.nofile)
    return json.dumps((project, setup, inherited_by_slirp))


class PooledNetwork:
    """The supervisor's handles of one network. Closing them destroys it."""

    def __init__(self, key: str, now: int) -> None:
        self.key = key
        self.created_at = now
        self.slirp = 0
        self._lifeline, self._launcher_end = socket.socketpair()
        self._counters = b""
        self._fds: list[int] = []

    @property
    def source(self) -> NetworkSource:
        """How a launcher gets this network."""
        if self.slirp:
            return ExistingNetwork(self._fds[0], self.slirp)
        return NewNetwork(self._launcher_end.fileno())

    @property
    def has_veth(self) -> bool:
        """Whether it has an interface and a table on the host."""
        return len(self._fds) > 1

    def set_started(self, slirp: int) -> None:
        """Record that a launcher has succeeded."""
        self.slirp = slirp
        self._launcher_end.close()

    def has_carried_packets(self) -> bool:
        """Return whether it was ever used. Call it only between runs. Raises OSError."""
        if not self._fds:
            self._lifeline.setblocking(False)
            self._counters, self._fds, _, _ = socket.recv_fds(self._lifeline, _MAX_COUNTER_BYTES, 2)
            for fd in self._fds:
                os.set_inheritable(fd, False)
        return not self._fds or reusable_network.read_counters(self._fds[0]) != self._counters

    def is_clean(self) -> bool:
        """Return whether an idle network is certainly as it was created."""
        try:
            # In this order, because a socket could send a packet and then close.
            return not (reusable_network.has_sockets(self._fds[0]) or self.has_carried_packets())
        except OSError:
            return False

    def close(self) -> None:
        """Close all handles, which also makes slirp4netns exit."""
        self._lifeline.close()
        self._launcher_end.close()
        while self._fds:
            os.close(self._fds.pop())


class NetworkPool:
    """The idle networks of one supervisor. Times are nanoseconds of the boot clock."""

    def __init__(self) -> None:
        self._is_open = True
        self._idle: dict[PooledNetwork, int] = {}
        """The expiry time of each network, earliest first."""
        self._children: dict[int, PooledNetwork] = {}
        """The slirp4netns processes that belong to no run and have not been reaped."""
        self._own_cgroups: list[str] = []

    @property
    def identity(self) -> RunIdentity:
        """Keeps the pool's processes from being taken for orphans of a run."""
        return RunIdentity("idle networks", None, -1, 0, tuple(self._children))

    def take(self, key: str, now: int) -> PooledNetwork:
        """Return a clean idle network, or else one for the launcher to create. Raises OSError."""
        self.expire(now)
        for network in [each for each in self._idle if each.key == key]:
            if network.is_clean():
                del self._idle[network]
                del self._children[network.slirp]
                return network
            self._destroy(network)
        return PooledNetwork(key, now)

    def offer(self, network: PooledNetwork, group: RunCgroup, now: int) -> bool:
        """Take over the network of a run whose container is gone. Return False if it is unfit."""
        if not self._is_open or now - network.created_at > MAX_AGE_NS:
            return False
        try:
            if network.has_carried_packets() or group.usage().oom_kills:
                return False
            self._move_out(network.slirp, group)
        except OSError:
            return False
        self._idle[network] = now + IDLE_TTL_NS
        self._children[network.slirp] = network
        if len(self._idle) > (MAX_IDLE_VETH if network.has_veth else MAX_IDLE):
            self._destroy(next(iter(self._idle)))
        return True

    def _move_out(self, pid: int, group: RunCgroup) -> None:
        """Move a process from the cgroups of a run to those of the supervisor."""
        if not self._own_cgroups:
            with open("/proc/self/mountinfo", "rb") as file:
                mounts = read_mounts(os.fsdecode(file.read()), procfs.cgroups_of(os.getpid()))
            self._own_cgroups = [
                mount.own_directory
                for mount in mounts
                if any(path.startswith(f"{mount.path}/") for path in group.join_paths())
            ]
        for directory in self._own_cgroups:
            rootfs.write_file(f"{directory}/cgroup.procs", str(pid))

    def on_reaped(self, pid: int) -> None:
        """Drop the network of a child that has exited, if it is one of the pool."""
        if network := self._children.pop(pid, None):
            self._idle.pop(network, None)
            network.close()

    def next_due(self) -> int | None:
        """Return when the next network expires."""
        return next(iter(self._idle.values()), None)

    def expire(self, now: int) -> None:
        """Destroy the networks that have been idle for too long."""
        while (due := self.next_due()) is not None and due <= now:
            self._destroy(next(iter(self._idle)))

    def open(self) -> None:
        """Accept networks again."""
        self._is_open = True

    def close(self) -> None:
        """Destroy all idle networks, and accept none until `open`."""
        self._is_open = False
        self._own_cgroups = []  # The next agent may move the supervisor.
        for network in list(self._idle):
            self._destroy(network)

    def _destroy(self, network: PooledNetwork) -> None:
        del self._idle[network]
        with contextlib.suppress(ProcessLookupError):
            os.kill(network.slirp, signal.SIGKILL)
        network.close()
