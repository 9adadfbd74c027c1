"""The faults that `MemoryEtcd` makes on demand do what real ones do."""

import pytest

from intertie.clock import SystemClock
from intertie.etcd.claims import claim, claim_session, session_value
from intertie.etcd.errors import EtcdUnavailableError, LeaseGoneError, OutcomeUnknownError
from intertie.etcd.model.memory import MemoryEtcd
from intertie.etcd.port import Absent, Delete, Write
from intertie.ports import Now
from tests.support.clock import FakeClock
from tests.support.etcd_watcher import EtcdWatcher


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def etcd(clock: FakeClock) -> MemoryEtcd:
    return MemoryEtcd(clock)


async def test_while_it_is_away_nothing_answers_and_nothing_is_lost(etcd: MemoryEtcd) -> None:
    await etcd.txn((), (Write("a", b"1"),))
    etcd.unavailable = True
    with pytest.raises(EtcdUnavailableError):
        await etcd.get("a")
    etcd.unavailable = False
    assert await etcd.get("a") is not None


async def test_a_lost_answer_leaves_a_write_applied_and_in_doubt(etcd: MemoryEtcd) -> None:
    etcd.lose_responses = 1
    with pytest.raises(OutcomeUnknownError):
        await etcd.txn((Absent("a"),), (Write("a", b"1"),))
    assert await etcd.get("a") is not None


async def test_claims_survive_a_lost_answer(etcd: MemoryEtcd) -> None:
    lease = (await etcd.grant(10)).lease
    etcd.lose_responses = 1
    assert await claim(etcd, "a", b"me", lease) is None
    old, new = session_value("one"), (await etcd.grant(10)).lease
    await etcd.txn((), (Write("s", old, lease),))
    etcd.lose_responses = 2
    assert await claim_session(etcd, "s", session_value("two"), new, {"one", "two"}) is None
    entry = await etcd.get("s")
    assert entry is not None
    assert (entry.value, entry.lease) == (b"two", new)


async def test_leases_end_by_the_given_clock(etcd: MemoryEtcd, clock: FakeClock) -> None:
    lease = (await etcd.grant(10)).lease
    async with EtcdWatcher(etcd, "a") as told:
        await etcd.txn((), (Write("a", b"1", lease),))
        clock.advance(9)
        await etcd.renew(lease, timeout_s=1)
        clock.advance(9)
        assert await etcd.get("a") is not None
        clock.advance(1)
        etcd.expire()
        await told.until(lambda told: told.rows == {})
    with pytest.raises(LeaseGoneError):
        await etcd.renew(lease, timeout_s=1)


async def test_lost_history_makes_a_watch_start_over(etcd: MemoryEtcd) -> None:
    await etcd.txn((), (Write("a", b"1"),))
    async with EtcdWatcher(etcd, "a") as told:
        etcd.lose_history()
        await told.until(lambda told: told.resyncs == 2)
    assert told.rows == {"a": b"1"}


async def test_a_lease_ends_by_itself_though_the_process_stalled_while_it_was_granted() -> None:
    class Stalling(SystemClock):
        def now(self) -> Now:
            until_ns = super().now().boot_ns + stall_ns
            while (now := super().now()).boot_ns < until_ns:
                pass
            return now

    etcd, stall_ns = MemoryEtcd(Stalling()), 20_000_000
    async with EtcdWatcher(etcd, "a") as told:
        lease = await etcd.grant(1)
        stall_ns = 0
        await etcd.txn((), (Write("a", b"1", lease.lease),))
        await told.until(lambda told: isinstance(told.events[-1], Delete))
