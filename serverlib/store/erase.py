"""Erase deleted rows from the files of an SQLite store."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from intertie.base.logs import logger
from intertie.base.sqlite_errors import translate_errors
from serverlib.store.open import sqlite_path
from serverlib.store.sql.sqlite import SqliteDatabase

_log = logger(__name__)


class RowEraser:
    """Erases the deleted rows of the open store at `url`. It does nothing unless that is SQLite.

    A reader such as a backup can delay a pass for 10 s, and tenants decide how many deletions
    wait. So the passes have a thread of their own, and all waiting callers share the next one.
    """

    def __init__(self, url: str) -> None:
        self._path = sqlite_path(url)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="erase-rows")
        self._last_started_pass = 0
        self._last_finished_pass = 0

    async def erase(self) -> None:
        """Erase the rows that were deleted before this call, or log a warning if readers stay.

        Raises:
            StoreUnavailableError: The disk is unavailable.
        """
        if self._path is None:
            return
        # A pass that has already started may have missed the caller's deletion.
        needed_pass = self._last_started_pass + 1
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(self._thread, self._run_pass, self._path, needed_pass)

    def _run_pass(self, path: Path, needed_pass: int) -> None:
        if self._last_finished_pass >= needed_pass:
            return
        self._last_started_pass += 1
        with translate_errors(str(path)):
            is_erased = SqliteDatabase(path).truncate_wal()
        self._last_finished_pass = self._last_started_pass
        if not is_erased:
            _log.warning(
                "the store is busy, so deleted rows stay in its files until a later checkpoint",
                path=str(path),
            )
