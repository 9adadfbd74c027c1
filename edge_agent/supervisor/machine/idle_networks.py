"""Keep the unused network of a member of an array for the next member, for a few seconds.

Creating and destroying a network is a large part of the cost of a short run. Only one run has a
network at a time, and its slirp4netns is then in that run's cgroup. In between, it is in a cgroup
of this module. It exits when its lifeline closes, so it cannot outlive the supervisor.

To release the host's nftables table of a network with veth blocks for milliseconds. So only `close`
destroys more than one network, and the supervisor checks its deadlines between the other calls.
"""

import contextlib
import os
import signal
import socket
from collections.abc import Hashable
from typing import Final

from edge_agent.supervisor.container import array_network, veth
from edge_agent.supervisor.container.array_network import NetworkHandles
from edge_agent.supervisor.machine.cgroup import Backend, CgroupFs, RunCgroup
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.spec import Limits, StartSpec

MAX_IDLE: Final = 128
IDLE_NS: Final = 5_000_000_000
_CGROUP: Final = "idle-networks"
_RETRY_NS: Final = 100_000_000


class MemberNetwork:
    """What the supervisor holds of one network. Only runs with an equal `key` may use it."""

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self._lifeline, self._launcher_end = socket.socketpair()
        self.namespace: int | None = None
        self.helper: int | None = None
        """The PID of its slirp4netns, once that has started."""
        self.expires_at = 0
        self.is_free = False
        """Whether all processes of its last run are dead."""

    @property
    def handles(self) -> NetworkHandles:
        """What the launcher of its next run needs."""
        lifeline = self._launcher_end.fileno() if self.namespace is None else None
        return NetworkHandles(lifeline, self.namespace)

    def on_forked(self) -> None:
        """Close what only the launcher needs."""
        self._launcher_end.close()

    def close(self) -> None:
        """Make its slirp4netns exit, and release the namespace."""
        self._launcher_end.close()
        self._lifeline.close()
        if self.namespace is not None:
            os.close(self.namespace)
            self.namespace = None


class IdleNetworks:
    """The networks that are between two runs. Without cgroups or root, there are none."""

    def __init__(self, backend: Backend | None) -> None:
        self._backend = backend if array_network.is_supported() else None
        self._idle: list[MemberNetwork] = []
        """The oldest comes first."""
        self._group: RunCgroup | None = None
        self._due_at: int | None = None

    @property
    def identity(self) -> RunIdentity:
        """Identifies their processes, which no run must take for its orphans."""
        helpers = tuple(each.helper for each in self._idle if each.helper is not None)
        return RunIdentity(_CGROUP, pid=None, session=-1, ticks=0, helpers=helpers)

    def take(self, spec: StartSpec) -> MemberNetwork | None:
        """Return a used or a new network for a member, and None for any other run."""
        key = _key_of(spec) if self._backend is not None else None
        if key is None:
            return None
        network = next((each for each in self._idle if each.is_free and each.key == key), None)
        if network is not None:
            if network.namespace is not None and array_network.is_unused(network.namespace):
                self._idle.remove(network)
                return network
            self._destroy(network)
        return MemberNetwork(key)

    def keep(self, network: MemberNetwork, init: int, now: int) -> bool:
        """Move a network out of a run that is about to be killed. Return False if it stays there.

        `init` is the PID of the run's init process. Set `is_free` when the run is dead.
        """
        if self._backend is None or len(self._idle) >= MAX_IDLE:
            return False
        self._due_at = self._due_at or now + IDLE_NS
        try:
            if network.namespace is None:
                network.namespace = os.open(f"/proc/{init}/ns/net", os.O_RDONLY)
            self._group = self._group or self._backend.create(_CGROUP, Limits())
            for path in self._group.join_paths():
                CgroupFs().write(path, str(network.helper))
        except OSError:
            return False
        network.is_free = False
        network.expires_at = now + IDLE_NS
        self._idle.append(network)
        return True

    def on_exit(self, pid: int) -> None:
        """Close the network whose slirp4netns was reaped, if there is one."""
        for network in [each for each in self._idle if each.helper == pid]:
            self._idle.remove(network)
            network.close()

    def next_due(self) -> int | None:
        """Return when to call `expire`."""
        return self._due_at

    def expire(self, now: int) -> None:
        """Destroy a network that has waited too long, and after the last one, their cgroup."""
        if self._due_at is None or now < self._due_at:
            return
        if self._idle and self._idle[0].expires_at <= now:
            self.drop_oldest()
        if self._idle:
            self._due_at = self._idle[0].expires_at
        else:
            self._due_at = None if self._release_group() else now + _RETRY_NS

    def drop_oldest(self) -> int:
        """Destroy one network, if there is any. Return how many are left."""
        if self._idle:
            self._destroy(self._idle[0])
        return len(self._idle)

    def close(self) -> None:
        """Destroy all networks and their cgroup. Blocks until their processes have exited."""
        while self._idle:
            self.drop_oldest()
        for pid in self._group.kill() if self._group else ():
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, 0)
        self._release_group()

    def _destroy(self, network: MemberNetwork) -> None:
        self._idle.remove(network)
        if network.helper is not None:
            os.kill(network.helper, signal.SIGKILL)
        network.close()

    def _release_group(self) -> bool:
        if self._backend and self._group and self._backend.release(self._group):
            self._group = None
        return self._group is None


def _key_of(spec: StartSpec) -> Hashable | None:
    """Return the array of a run with everything that shapes its network, or None to share none."""
    container = spec.container
    if container is None or spec.uid is None or spec.sharing is not None:
        return None
    annotations = container.config.get("annotations", {})
    array = annotations.get(array_network.ANNOTATION)
    if not array or not container.network or not container.confines_processes:
        return None
    return (
        array,
        tuple(container.network),
        tuple(container.firewall),
        tuple(container.config["linux"]["sysctl"].items()),
        annotations.get(veth.ANNOTATION),
        spec.cpus,  # slirp4netns has the affinity of its first run.
    )
