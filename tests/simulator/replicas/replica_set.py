"""Wires the replicas of a federation to their shared database and etcd cluster."""

import random
from collections.abc import Callable, Sequence

from federation.domain.timing import Timing
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.disk import Disk
from tests.simulator.engine.history import ShardAccessed
from tests.simulator.engine.host import EventFactory, Host, IdempotencyKey, OnResponse
from tests.simulator.engine.loop import Loop
from tests.simulator.engine.network import Network
from tests.simulator.engine.recorder import Recorder
from tests.simulator.replicas.database import Database
from tests.simulator.replicas.etcd import ETCD, Etcd
from tests.simulator.replicas.replica import ReplicaService


class ReplicaSet:
    """The replicas of one federation, with their database and etcd cluster."""

    def __init__(
        self, loop: Loop, network: Network, disk: Disk, rng: random.Random, recorder: Recorder
    ) -> None:
        def record_access(kind: str, shard: int, epoch: int, process: str) -> None:
            recorder.add(ShardAccessed(loop.now_ms, kind, shard, epoch, process))

        self.database = Database(loop, network, disk, rng, record_access)
        clock = HostClock(loop, ETCD, ppm=rng.randint(-1_000, 1_000))
        self.etcd = Etcd(loop, network, clock, rng)
        self.replicas: dict[str, ReplicaService] = {}
        self._network = network
        self._recorder = recorder

    def add_replicas(self, hosts: Sequence[Host], timing: Timing) -> Sequence[ReplicaService]:
        """Run a replica on each host."""
        for host in hosts:
            host.service = self.replicas[host.name] = ReplicaService(
                host, timing, self._recorder, self._network, self.etcd, self.database, self.replicas
            )
        return tuple(self.replicas.values())

    def partition(self, replica: str, other: str) -> Callable[[], None]:
        """Partition a replica from another host. Return a function that heals the partition."""
        network = self._network
        network.partition(replica, other)
        network.partition(other, replica)

        def heal() -> None:
            network.heal(replica, other)
            network.heal(other, replica)

        return heal

    def request(
        self,
        attempt: int,
        make_event: EventFactory,
        on_response: OnResponse,
        idempotency_key: IdempotencyKey,
    ) -> bool:
        """Send a request to a replica, round-robin by `attempt`. Return whether it is running."""
        replica = tuple(self.replicas.values())[attempt % len(self.replicas)]
        if not replica.host.is_up or replica.host.is_frozen:
            return False
        replica.handle_request(make_event, on_response, idempotency_key)
        return True
