"""Runs the example bank in a commit loop, on a faulty memory or SQLite store."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from serverlib.model.store import Store
from serverlib.store.memory import MemoryStore
from serverlib.store.open import open_store
from tests.support.commit_loop import RunningBank, StartBank
from tests.support.faulty_store import FaultyStore


@pytest.fixture(params=["memory", "sqlite"])
async def store(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[FaultyStore]:
    inner: Store = MemoryStore()
    if request.param == "sqlite":
        inner = await asyncio.to_thread(open_store, f"sqlite:///{tmp_path}/state/store.sqlite")
    yield FaultyStore(inner)
    await inner.close()


@pytest.fixture
async def start_bank(store: FaultyStore) -> AsyncIterator[StartBank]:
    running: list[RunningBank] = []

    async def start(
        clock: Clock | None = None, max_batch: int = 2_000, *, yields_to_leader: bool = False
    ) -> RunningBank:
        bank = RunningBank(store, clock or SystemClock(), max_batch, yields_to_leader)
        running.append(bank)
        await bank.loop.start()
        return bank

    yield start
    for bank in running:
        await bank.loop.stop()


@pytest.fixture
async def bank(start_bank: StartBank) -> RunningBank:
    return await start_bank()
