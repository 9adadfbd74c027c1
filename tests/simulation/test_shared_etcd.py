"""Many etcd clients under leader changes, process pauses and lost history."""

import pytest

from serverlib.etcd.interface import Resync, WatchEvent, WriteKey
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS
from tests.simulator.replicas.etcd import ETCD, Etcd, EtcdClient
from tests.simulator.replicas.future import run_coroutine
from tests.simulator.replicas.keyspace import Keyspace
from tests.simulator.replicas.registration import Registration
from tests.support.realtime_twin import RealTimeSimulation

TTL_S = 5
REGIONS = 50


class Sessions:
    """Simulated regions that each hold the key `regions/NAME/session`."""

    def __init__(self) -> None:
        self.world = world = RealTimeSimulation()
        self.etcd = Etcd(world.loop, world.network, HostClock(world.loop, ETCD), world.rng)
        self.hosts = [world.process(f"region{n}") for n in range(REGIONS)]
        self.changes = 0
        self.held = [self._hold(host) for host in self.hosts]
        self.run(1)
        self.changes = 0

    def _hold(self, host: Host) -> Registration:
        registration = Registration(
            host,
            EtcdClient(self.etcd, host),
            f"regions/{host.name}/session",
            incarnation=host.name,
            supersedes=(),
            ttl_s=TTL_S,
            on_change=self._changed,
        )
        registration.start()
        return registration

    def _changed(self) -> None:
        self.changes += 1

    def run(self, seconds: float) -> None:
        loop = self.world.loop
        loop.run_until(loop.now_ns + int(seconds * 1_000 * MS))

    @property
    def keys(self) -> int:
        return len(self.etcd.keys.listing("regions/").entries)


@pytest.fixture
def sessions() -> Sessions:
    created = Sessions()
    assert all(registration.is_held for registration in created.held)
    return created


def test_etcd_leader_change_expires_no_session(sessions: Sessions) -> None:
    for _ in range(5):
        sessions.etcd.lose_quorum()
        sessions.run(2.5)
        sessions.etcd.elect()
        sessions.run(4)
    assert sessions.keys == REGIONS
    assert sessions.changes == 0, "no registration changed its state"


def test_frozen_process_loses_its_key_and_detects_it_locally(
    sessions: Sessions,
) -> None:
    frozen, registration = sessions.hosts[7], sessions.held[7]
    frozen.freeze()
    sessions.run(2 * TTL_S)
    assert sessions.keys == REGIONS - 1, "only its key has expired"
    assert not registration.is_held, "its own clock shows the expiry"
    frozen.is_frozen = False
    assert not registration.is_held


def test_sessions_are_reacquired_after_a_snapshot_restore(
    sessions: Sessions,
) -> None:
    sessions.etcd.restore(Keyspace())
    assert sessions.keys == 0
    sessions.run(2 * TTL_S)
    assert sessions.keys == REGIONS
    assert all(registration.is_held for registration in sessions.held)


def test_watch_converges_despite_lost_responses_and_compaction() -> None:
    world = RealTimeSimulation()
    etcd = Etcd(world.loop, world.network, HostClock(world.loop, ETCD), world.rng)
    output: list[WatchEvent] = []
    observe = output.append

    async def follow() -> None:
        async for event in EtcdClient(etcd, world.host).watch("bans/"):
            observe(event)

    run_coroutine(follow(), lambda _: None)
    etcd.response_loss_rate = 0.5
    for n in range(200):
        etcd.keys.apply((), (WriteKey(f"bans/{n % 9}", str(n).encode()),))
        if n % 40 == 39:
            etcd.keys.compact(etcd.keys.revision)
        world.loop.run_until(world.loop.now_ns + 100 * MS)
    etcd.response_loss_rate = 0.0
    world.loop.run_until(world.loop.now_ns + 10_000 * MS)
    rows: dict[str, bytes] = {}
    for event in output:
        if isinstance(event, Resync):
            rows = {entry.key: entry.value for entry in event.entries}
        else:
            assert not hasattr(event, "key"), "nothing was deleted"
            rows[event.entry.key] = event.entry.value
    assert rows == {entry.key: entry.value for entry in etcd.keys.listing("bans/").entries}
    assert sum(isinstance(event, Resync) for event in output) > 1, "compaction forced a resync"
