"""Erase deleted rows from the files of an SQLite store."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from intertie.base.logs import logger
from intertie.base.sqlite_errors import translate_errors
from serverlib.store.open import sqlite_path
from serverlib.store.sql.sqlite import SqliteDatabase

FINISH_INTERVAL_S = 1.0
"""How often a server calls `RowEraser.finish`."""

_log = logger(__name__)


class RowEraser:
    """Erases the deleted rows of the open store at `url`. It does nothing unless that is SQLite.

    A reader such as a backup can delay a pass for 10 s, and tenants decide how many deletions
    wait. So the passes have a thread of their own, and all waiting callers share the next one.
    `finish` erases what a longer reader or a crash has left.
    """

    def __init__(self, url: str) -> None:
        self._path = sqlite_path(url)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="erase-rows")
        self._last_started_pass = 0
        self._last_finished_pass = 0
        self._has_leftovers = True  # The last process may have ended before its pass.

    async def erase(self) -> None:
        """Erase the rows that were deleted before this call, or leave them to `finish`.

        Raises:
            StoreUnavailableError: The disk is unavailable.
        """
        if self._path is None:
            return
        # A pass that has already started may have missed the caller's deletion.
        needed_pass = self._last_started_pass + 1
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(self._thread, self._run_pass, self._path, needed_pass)

    async def finish(self) -> int:
        """Erase leftovers, unless a reader still has them. It neither waits nor delays commits."""
        if self._path is not None and self._has_leftovers:
            loop = asyncio.get_running_loop()
            await loop.run_in_executor(self._thread, self._erase_leftovers, self._path)
        return 0  # SQLite does not count them.

    async def wait_until_idle(self) -> None:
        """Wait for the thread. A pass keeps the store open even if its caller is canceled."""
        await asyncio.get_running_loop().run_in_executor(self._thread, lambda: None)

    def _erase_leftovers(self, path: Path) -> None:
        with translate_errors(str(path)):
            self._has_leftovers = not SqliteDatabase(path).truncate_wal(attempts=1, wait_ms=0)

    def _run_pass(self, path: Path, needed_pass: int) -> None:
        if self._last_finished_pass >= needed_pass:
            return
        self._last_started_pass += 1
        self._has_leftovers = True
        with translate_errors(str(path)):
            self._has_leftovers = not SqliteDatabase(path).truncate_wal()
        self._last_finished_pass = self._last_started_pass
        if self._has_leftovers:
            _log.info(
                "deleted rows will be erased when the store's reader has left", path=str(path)
            )
