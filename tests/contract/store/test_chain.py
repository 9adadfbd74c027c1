"""Change logs stay hash-chained on every store, across restarts and failures."""

from collections.abc import Awaitable, Callable, Sequence

import pytest

from intertie.base.interfaces import FencedError, StoredEvent, StoreUnavailableError
from intertie.rules.audit.chain import GENESIS, link
from serverlib.model.store import Event, ShardCommit, Store
from serverlib.store.chained import ChainedStore
from serverlib.store.memory import MemoryStore
from tests.support.faulty_store import Fault, FaultyStore

Reopen = Callable[[], Awaitable[Store]]


def _events(*names: str) -> list[Event]:
    return [Event(name, "p", f'{{"at":"{name}"}}'.encode()) for name in names]


def _assert_chained(found: Sequence[StoredEvent], before: bytes = GENESIS) -> None:
    assert found, "nothing was written"
    for event in found:
        before = link(before, event.shard, event.seq, event.key, event.scope, event.body)
        assert event.link == before, f"entry {event.seq} does not follow"


async def test_entries_are_read_back_unchanged_with_their_links(store: Store) -> None:
    chained = ChainedStore(store)
    head = await chained.acquire(3)
    await chained.commit([ShardCommit(3, head.epoch, 1, events=_events("a", "b"))])
    await chained.commit([ShardCommit(3, head.epoch, 3, events=_events("a"))])
    found = await chained.events(3, 0, limit=9)
    assert [(event.seq, event.key, event.body) for event in found] == [
        (1, "a", b'{"at":"a"}'),
        (2, "b", b'{"at":"b"}'),
        (3, "a", b'{"at":"a"}'),
    ]
    _assert_chained(found)


async def test_chain_continues_after_a_restart(store: Store, reopen: Reopen) -> None:
    head = await store.acquire(0)
    await ChainedStore(store).commit([ShardCommit(0, head.epoch, 1, events=_events("a", "b"))])
    again = ChainedStore(await reopen())
    head = await again.acquire(0)
    await again.commit([ShardCommit(0, head.epoch, 3, events=_events("c"))])
    _assert_chained(await again.events(0, 0, limit=9))
    await again.close()


@pytest.mark.parametrize("fault", [Fault.FAIL_BEFORE, Fault.FAIL_AFTER])
async def test_chain_continues_after_a_commit_with_unknown_outcome(fault: Fault) -> None:
    faulty = FaultyStore(MemoryStore())
    chained = ChainedStore(faulty)
    head = await chained.acquire(0)
    await chained.commit([ShardCommit(0, head.epoch, 1, events=_events("a"))])
    faulty.inject(fault)
    with pytest.raises(StoreUnavailableError):
        await chained.commit([ShardCommit(0, head.epoch, 2, events=_events("b"))])
    head = await chained.acquire(0)
    await chained.commit([ShardCommit(0, head.epoch, head.last_seq + 1, events=_events("c"))])
    _assert_chained(await chained.events(0, 0, limit=9))


async def test_alternating_owners_write_one_chain() -> None:
    inner = MemoryStore()
    first, second = ChainedStore(inner), ChainedStore(inner)
    for number, owner in enumerate([first, second, first, second], start=1):
        head = await owner.acquire(0)
        await owner.commit([ShardCommit(0, head.epoch, number, events=_events("a"))])
    with pytest.raises(FencedError):
        await first.commit([ShardCommit(0, 1, 5, events=_events("late"))])
    _assert_chained(await first.events(0, 0, limit=9))


async def test_unchained_entries_are_read_without_a_link() -> None:
    old = MemoryStore()
    head = await old.acquire(0)
    await old.commit([ShardCommit(0, head.epoch, 1, events=_events("a", "b"))])
    chained = ChainedStore(old)
    await chained.commit([ShardCommit(0, head.epoch, 3, events=_events("c", "d"))])
    found = await chained.events(0, 0, limit=9)
    assert [event.body for event in found[:2]] == [b'{"at":"a"}', b'{"at":"b"}']
    assert [event.link for event in found[:2]] == [b"", b""]
    _assert_chained(found[2:])
