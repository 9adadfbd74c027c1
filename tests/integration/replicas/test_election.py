"""Leader election, with an in-memory etcd and a fake clock."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from federation.adapters.election import LeaderElector
from federation.domain import election as module
from federation.domain.election import KEY, Campaign, Event, ReadKey, Ready
from tests.support.clock import FakeClock
from tests.support.memory_etcd import MemoryEtcd
from tests.support.waiting import WAIT_TIMEOUT_S, consistently, eventually

TTL_S = 5


async def has_won(candidate: LeaderElector) -> None:
    """Run the election until the candidate wins."""
    event: Event = Ready()
    while isinstance(step := candidate.election.handle(event), ReadKey | Campaign):
        event = await candidate.execute(step)


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def etcd(clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> MemoryEtcd:
    monkeypatch.setattr(module, "POLL_INTERVAL_MS", 10)
    return MemoryEtcd(clock)


@pytest.fixture
async def made(etcd: MemoryEtcd, clock: FakeClock) -> AsyncIterator[dict[str, LeaderElector]]:
    candidates = {
        name: LeaderElector(etcd, clock, f"{name}:7443", f"life-of-{name}", earlier=(), ttl_s=TTL_S)
        for name in ("r1", "r2", "r3")
    }
    yield candidates
    for candidate in candidates.values():
        await candidate.release()


async def test_one_candidate_wins_and_the_others_learn_its_address(
    made: dict[str, LeaderElector],
) -> None:
    wins = {name: asyncio.ensure_future(has_won(made[name])) for name in made}
    await asyncio.wait(wins.values(), return_when=asyncio.FIRST_COMPLETED, timeout=5)
    (winner,) = [name for name, win in wins.items() if win.done()]
    others = [name for name in made if name != winner]
    await eventually(lambda: {made[name].election.leader for name in others} == {f"{winner}:7443"})
    assert made[winner].election.leader == "", "an owner passes nothing on to itself"
    await consistently(lambda: sum(win.done() for win in wins.values()) == 1, 0.1)
    for win in wins.values():
        win.cancel()


async def test_released_key_is_acquired_immediately(made: dict[str, LeaderElector]) -> None:
    await has_won(made["r1"])
    second = asyncio.ensure_future(has_won(made["r2"]))
    await eventually(lambda: made["r2"].election.leader == "r1:7443")
    await made["r1"].release()
    await asyncio.wait_for(second, WAIT_TIMEOUT_S)
    await eventually(lambda: made["r2"].election.leader == "")


async def test_leader_notices_when_another_replica_acquires_its_expired_key(
    made: dict[str, LeaderElector], etcd: MemoryEtcd, clock: FakeClock
) -> None:
    await has_won(made["r1"])
    lost = asyncio.ensure_future(made["r1"].wait_lost())
    etcd.unavailable = True
    clock.advance(seconds=TTL_S + 1)
    etcd.expire()
    await consistently(lambda: not lost.done(), 0.05, what="silence of etcd is no rival")
    second = asyncio.ensure_future(has_won(made["r2"]))
    etcd.unavailable = False
    await asyncio.wait_for(
        asyncio.wait([second, lost], return_when=asyncio.FIRST_COMPLETED), WAIT_TIMEOUT_S
    )
    holder = await etcd.get(KEY)
    assert holder is not None
    if second.done():
        await asyncio.wait_for(lost, WAIT_TIMEOUT_S)
    second.cancel()
    lost.cancel()


async def test_last_known_leader_is_kept_during_an_etcd_outage(
    made: dict[str, LeaderElector], etcd: MemoryEtcd
) -> None:
    await has_won(made["r1"])
    second = asyncio.ensure_future(has_won(made["r2"]))
    await eventually(lambda: made["r2"].election.leader == "r1:7443")
    etcd.unavailable = True
    await consistently(lambda: made["r2"].election.leader == "r1:7443", 0.1)
    second.cancel()
