"""Load stored grants for assignments that must be resent."""

import asyncio
from collections.abc import Callable

from federation.domain.core import GRANT
from federation.domain.events import GrantRead, ReadGrant
from intertie.ports import Store, StoreUnavailableError
from intertie.runtime.background import cancel_and_wait
from intertie.telemetry.logs import logger

_log = logger(__name__)


class GrantReads:
    """Reads grants one at a time in the background.

    A failed read is dropped, because the next run inventory requests it again.

    Args:
        store: Holds grants by digest.
        on_read: Receives each grant as an event for the core.
    """

    def __init__(self, store: Store, tell: Callable[[GrantRead], None]) -> None:
        self._store = store
        self._tell = tell
        self._asked: asyncio.Queue[ReadGrant] = asyncio.Queue()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background task."""
        assert self._task is None, "already started"
        self._task = asyncio.create_task(self._run(), name="grant reader")

    async def stop(self) -> None:
        """Stop the background task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    def ask(self, asked: ReadGrant) -> None:
        """Queue a read."""
        self._asked.put_nowait(asked)

    async def _run(self) -> None:
        while True:
            asked = await self._asked.get()
            try:
                grant = await self._store.get(asked.shard, GRANT, asked.sha256)
            except StoreUnavailableError as fault:
                _log.warning("could not read grant", task=asked.task, fault=str(fault))
                continue
            if grant is None:
                _log.error("grant is missing from the store", task=asked.task, sha256=asked.sha256)
                continue
            self._tell(GrantRead(task=asked.task, epoch=asked.epoch, grant=grant))
