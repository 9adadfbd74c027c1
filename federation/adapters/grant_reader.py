"""Load stored grants for assignments that must be resent."""

import asyncio
from collections.abc import Callable

from federation.domain.effects import ReadGrant
from federation.domain.events import GrantRead
from federation.domain.rows import GRANT
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.logs import logger
from serverlib.model.store import Store

_log = logger(__name__)


class GrantReader:
    """Reads grants one at a time in the background.

    A failed read is dropped, because the next run inventory requests it again.

    Args:
        store: Holds grants by digest.
        on_read: Receives each grant as an event for the core.
    """

    def __init__(self, store: Store, on_read: Callable[[GrantRead], None]) -> None:
        self._store = store
        self._on_read = on_read
        self._queue: asyncio.Queue[ReadGrant] = asyncio.Queue()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background task."""
        assert self._task is None, "already started"
        self._task = asyncio.create_task(self._run(), name="grant reader")

    async def stop(self) -> None:
        """Stop the background task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    def enqueue(self, request: ReadGrant) -> None:
        """Queue a read."""
        self._queue.put_nowait(request)

    async def _run(self) -> None:
        while True:
            request = await self._queue.get()
            try:
                grant = await self._store.get(request.shard, GRANT, request.sha256)
            except StoreUnavailableError as exc:
                _log.warning("could not read grant", task=request.task, error=str(exc))
                continue
            if grant is None:
                _log.error(
                    "grant is missing from the store", task=request.task, sha256=request.sha256
                )
                continue
            self._on_read(GrantRead(task=request.task, epoch=request.epoch, grant=grant))
