"""Stop a server while a slow disk delays the erasure of its deleted rows."""

import threading
import time
from contextlib import closing
from pathlib import Path

import pytest

from serverlib.store.sql.sqlite import SqliteDatabase
from tests.support.waiting import eventually

DELAY_S = 1.0


class SlowErasure:
    """Makes each erasure keep the store open for `DELAY_S`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._is_running = threading.Event()

        def truncate_wal(database: SqliteDatabase, attempts: int = 1, wait_ms: int = 0) -> bool:
            with closing(database.connect_writer()) as connection:
                connection.execute("SELECT * FROM meta").fetchall()
                self._is_running.set()
                time.sleep(DELAY_S)
            return True

        monkeypatch.setattr(SqliteDatabase, "truncate_wal", truncate_wal)

    async def started(self) -> None:
        """Wait until an erasure has opened the store."""
        await eventually(self._is_running.is_set, what="an erasure")


def open_stores(state: Path) -> list[Path]:
    """Return the write-ahead logs in `state`. SQLite removes one with its last connection."""
    return list(state.glob("*-wal"))
