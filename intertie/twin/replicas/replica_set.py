"""Wires the replicas of a federation to their shared database and etcd cluster."""

import random
from collections.abc import Callable, Sequence

from federation.domain.regions.fleet import Timing
from intertie.twin.engine.clock import HostClock
from intertie.twin.engine.disk import Disk
from intertie.twin.engine.history import Owned
from intertie.twin.engine.host import Answered, Host, Make, Named
from intertie.twin.engine.loop import Loop
from intertie.twin.engine.network import Network
from intertie.twin.engine.recorder import Recorder
from intertie.twin.replicas.database import Database
from intertie.twin.replicas.etcd import ETCD, Etcd
from intertie.twin.replicas.replica import ReplicaPart


class Shared:
    """The replicas of one federation, with their database and etcd cluster."""

    def __init__(
        self, loop: Loop, network: Network, disk: Disk, rng: random.Random, recorder: Recorder
    ) -> None:
        def owned(what: str, shard: int, epoch: int, process: str) -> None:
            recorder.add(Owned(loop.now_ms, what, shard, epoch, process))

        self.database = Database(loop, network, disk, rng, owned)
        clock = HostClock(loop, ETCD, ppm=rng.randint(-1_000, 1_000))
        self.etcd = Etcd(loop, network, clock, rng)
        self.parts: dict[str, ReplicaPart] = {}
        self._network = network
        self._recorder = recorder

    def replicas(self, hosts: Sequence[Host], timing: Timing) -> Sequence[ReplicaPart]:
        """Run a replica on each host."""
        for host in hosts:
            host.part = self.parts[host.name] = ReplicaPart(
                host, timing, self._recorder, self._network, self.etcd, self.database, self.parts
            )
        return tuple(self.parts.values())

    def cut(self, replica: str, other: str) -> Callable[[], None]:
        """Partition a replica from another host. Return a function that heals the partition."""
        network = self._network
        network.cut(replica, other)
        network.cut(other, replica)

        def mend() -> None:
            network.mend(replica, other)
            network.mend(other, replica)

        return mend

    def ask(self, number: int, make: Make, answered: Answered, named: Named) -> bool:
        """Send a request to a replica, round-robin by `attempt`. Return whether it is running."""
        part = tuple(self.parts.values())[number % len(self.parts)]
        if not part.host.is_up or part.host.is_frozen:
            return False
        part.call(make, answered, named)
        return True
