"""Stored grants are read in request order, and a failed read does not affect later ones."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from federation.adapters.grant_reader import GrantReader
from federation.domain.effects import ReadGrant
from federation.domain.events import GrantRead
from federation.domain.rows import GRANT
from intertie.model.token import Epoch
from serverlib.model.store import Put, ShardCommit
from serverlib.store.memory import MemoryStore
from tests.support.faulty_store import FaultyStore
from tests.support.waiting import eventually


@pytest.fixture
async def store() -> AsyncIterator[FaultyStore]:
    inner = MemoryStore()
    head = await inner.acquire(1)
    puts = [Put(GRANT, f"digest-{n}", b"grant %d" % n) for n in range(3)]
    await inner.commit([ShardCommit(1, head.epoch, 1, puts)])
    yield FaultyStore(inner)
    await inner.close()


@pytest.fixture
async def reported(store: FaultyStore) -> AsyncIterator[Any]:
    """A running reader and the list of its results."""
    results: list[GrantRead] = []
    reads = GrantReader(store, results.append)
    reads.start()
    yield reads, results
    await reads.stop()
    await reads.stop()


def requested(n: int) -> ReadGrant:
    return ReadGrant(task=f"task-{n}", epoch=Epoch(1, n), shard=1, sha256=f"digest-{n}")


async def test_grants_are_read_in_request_order(reported: Any) -> None:
    reads, results = reported
    for n in (2, 0, 1):
        reads.enqueue(requested(n))
    await eventually(lambda: len(results) == 3)
    assert [(h.task, h.epoch.n, h.grant) for h in results] == [
        (f"task-{n}", n, b"grant %d" % n) for n in (2, 0, 1)
    ]


async def test_failed_read_does_not_block_later_reads(store: FaultyStore, reported: Any) -> None:
    reads, results = reported
    store.unreachable = True
    reads.enqueue(requested(0))
    await eventually(lambda: reads._queue.empty())
    store.unreachable = False
    reads.enqueue(requested(7))  # Does not exist.
    reads.enqueue(requested(1))
    await eventually(lambda: results)
    assert [h.task for h in results] == ["task-1"]
