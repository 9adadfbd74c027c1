"""Append to and read the audit log. Concurrent appends share one commit.

Several replicas may write to the same log. A writer that is fenced acquires the shard again, which
is cheap because entries are rare. Per-task events belong in the change logs, not here.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence

from intertie.base.codec import decoder, encode
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.values import changed
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import AuditEntry
from serverlib.model.store import Event, ShardCommit, ShardHead, Store

MAX_ATTEMPTS = 10
"""Attempts to acquire the shard before an append fails."""
PAGE = 500

_read = decoder(AuditEntry)


class AuditLog:
    """The audit log of one service. `store` must be a `ChainedStore`."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._head: ShardHead | None = None
        self._writer: asyncio.Task[None] | None = None
        self._waiting: list[tuple[AuditEntry, asyncio.Future[int]]] = []

    async def append(self, entry: AuditEntry) -> int:
        """Durably append an entry and return its sequence number.

        Raises:
            StoreUnavailableError: The entry may or may not have been written.
        """
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiting.append((entry, written))
        if self._writer is None or self._writer.done():
            self._writer = asyncio.create_task(self._write_waiting(), name="audit log")
        return await written

    async def close(self) -> None:
        """Wait for pending appends. Idempotent."""
        if self._writer is not None:
            await asyncio.wait([self._writer])

    async def read(self, after: int = 0) -> AsyncIterator[AuditEntry]:
        """Yield the entries after a sequence number, in order."""
        while True:
            events = await self.store.events(AUDIT_SHARD, after, limit=PAGE)
            for event in events:
                yield changed(_read(event.body), seq=event.seq)
            if len(events) < PAGE:
                return
            after = events[-1].seq

    async def read_backwards(self, before: int) -> AsyncIterator[AuditEntry]:
        """Yield the entries before a sequence number, newest first."""
        before = min(before, await self.store.last_seq(AUDIT_SHARD) + 1)
        while before > 1:
            events = await self.store.events(AUDIT_SHARD, max(0, before - 1 - PAGE), limit=PAGE)
            if not events or events[0].seq >= before:
                return  # The rest was purged.
            for event in reversed(events):
                if event.seq < before:
                    yield changed(_read(event.body), seq=event.seq)
            before = events[0].seq

    async def _write_waiting(self) -> None:
        while self._waiting:
            waiting, self._waiting = self._waiting, []
            try:
                first = await self._write([entry for entry, _ in waiting])
            except Exception as exc:  # noqa: BLE001 - passed on to the waiting callers
                self._head = None
                for _, written in waiting:
                    if not written.done():
                        written.set_exception(exc)
            else:
                for number, (_, written) in enumerate(waiting, first):
                    if not written.done():
                        written.set_result(number)

    async def _write(self, entries: Sequence[AuditEntry]) -> int:
        events = [Event(_key(entry), entry.kind, encode(entry)) for entry in entries]
        for _ in range(MAX_ATTEMPTS):
            head = self._head or await self.store.acquire(AUDIT_SHARD)
            try:
                await self.store.commit(
                    [ShardCommit(AUDIT_SHARD, head.epoch, head.last_seq + 1, (), events)]
                )
            except FencedError:
                self._head = None
                continue
            self._head = ShardHead(AUDIT_SHARD, head.epoch, head.last_seq + len(events))
            return head.last_seq + 1
        raise StoreUnavailableError("too much contention on the audit log")


def _key(entry: AuditEntry) -> str:
    """Return the key under which the entry is indexed."""
    return entry.subject or entry.kind
