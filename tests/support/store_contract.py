"""The store backends that the contract tests run on."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from serverlib.model.store import Store
from serverlib.store.journal import JournalStore
from serverlib.store.memory import MemoryStore
from serverlib.store.open import open_store
from tests.support.faulty_store import FaultyStore
from tests.support.realtime_twin_store import RealTimeDatabase


class Backend(Protocol):
    """Opens a store. Every call sees the same data."""

    def open(self) -> Store: ...


class _Memory:
    def __init__(self, _: Path) -> None:
        self._first = MemoryStore()

    def open(self) -> Store:
        return self._first.reopened()


class _Sqlite:
    def __init__(self, directory: Path) -> None:
        self._url = f"sqlite:///{directory}/state/store.db"

    def open(self) -> Store:
        return open_store(self._url)


class PostgresBackend:
    """A database on the shared test server."""

    def __init__(self, url: str) -> None:
        self._url = url

    def open(self) -> Store:
        return open_store(self._url)


class _Journal:
    def __init__(self, directory: Path) -> None:
        self._directory = directory / "state"

    def open(self) -> Store:
        return JournalStore(self._directory)


class _Faulty(_Memory):
    """Without injected faults, `FaultyStore` must satisfy the contract too."""

    def open(self) -> Store:
        return FaultyStore(super().open())


class _Simulated:
    """The database that the simulator's replicas share."""

    def __init__(self, _: Path) -> None:
        self._database = RealTimeDatabase()

    def open(self) -> Store:
        return self._database.open()


BACKENDS: dict[str, Callable[[Path], Backend]] = {
    "faulty": _Faulty,
    "journal": _Journal,
    "memory": _Memory,
    "simulated": _Simulated,
    "sqlite": _Sqlite,
}
