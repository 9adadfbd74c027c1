"""Request IDs are kept for at least seven days, then purged in batches."""

import pytest

from serverlib.model.store import NameClaim, ShardCommit
from serverlib.store import request_ids
from serverlib.store.memory import MemoryStore
from serverlib.store.request_ids import Retention
from tests.support.clock import FakeClock

DAY_S = 24 * 3_600


async def _claim(store: MemoryStore, clock: FakeClock, *names: str, space: str = "request") -> None:
    head = await store.acquire(0)
    now_ms = clock.now().utc_ms
    claims = [NameClaim(space, name, "digest", "result", now_ms) for name in names]
    await store.commit([ShardCommit(0, head.epoch, 0, claims)])


async def _known(store: MemoryStore, *names: str, space: str = "request") -> set[str]:
    return {name for _, name in await store.claims([(space, name) for name in names])}


async def test_request_id_is_kept_for_a_week_and_then_purged() -> None:
    store, clock = MemoryStore(), FakeClock()
    sweeper = Retention(store, clock, "request")
    await _claim(store, clock, "old")
    await _claim(store, clock, "rid", space="rid")
    clock.advance(7 * DAY_S)
    await _claim(store, clock, "young")
    assert await sweeper.sweep() == 0
    assert await _known(store, "old") == {"old"}
    clock.advance(1 * DAY_S + 1)
    assert await sweeper.sweep() == 1
    assert await _known(store, "old", "young") == {"young"}
    assert await _known(store, "rid", space="rid") == {"rid"}, "record IDs are never purged"


async def test_purge_runs_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_ids, "BATCH_SIZE", 10)
    monkeypatch.setattr(request_ids, "PAUSE_S", 0.0)
    store, clock, limits = MemoryStore(), FakeClock(), []
    purge = store.purge_claims

    async def recording(space: str, before_utc_ms: int, *, limit: int) -> int:
        limits.append(limit)
        return await purge(space, before_utc_ms, limit=limit)

    monkeypatch.setattr(store, "purge_claims", recording)
    await _claim(store, clock, *(f"r{n}" for n in range(25)))
    clock.advance(9 * DAY_S)
    assert await Retention(store, clock, "request").sweep() == 25
    assert limits == [10, 10, 10]
