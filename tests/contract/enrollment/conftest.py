"""Runs the registry tests on each ledger: in-memory etcd, the memory store and SQLite."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from serverlib.enrollment.ledger import EnrollmentLedger, StoreLedger
from serverlib.enrollment.registry import Registry
from serverlib.model.store import Store
from serverlib.store.memory import MemoryStore
from serverlib.store.open import open_store
from tests.support.clock import FakeClock
from tests.support.memory_etcd import MemoryEtcd


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture(params=["etcd", "memory", "sqlite"])
async def ledger(
    request: pytest.FixtureRequest, clock: FakeClock, tmp_path: Path
) -> AsyncIterator[EnrollmentLedger]:
    if request.param == "etcd":
        yield MemoryEtcd(clock)
        return
    store: Store = MemoryStore()
    if request.param == "sqlite":
        store = open_store(f"sqlite:///{tmp_path / 'state' / 'store.sqlite'}")
    yield StoreLedger(store, 8)
    await store.close()


@pytest.fixture
def registry(ledger: EnrollmentLedger, clock: FakeClock) -> Registry:
    return Registry(ledger, clock)
