"""Writes the audit log: entries that come at once are one commit.

Several processes may write to one log (the replicas of a federation): whoever writes takes the
shard, and whoever finds it taken takes it back, which is quick, for entries are rare. Must not be
used for what happens with every task: that is in the logs of changes.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence

from intertie.audit.entry import AUDIT, AuditEntry
from intertie.ports import Event, FencedError, ShardCommit, ShardHead, Store, StoreUnavailableError
from intertie.store.codec import decoder, encode
from intertie.values import changed

TRIES = 10
"""How often the shard is taken back before the log counts as unavailable."""
PAGE = 500

_read = decoder(AuditEntry)


class AuditLog:
    """See the module's text. `store` chains what is written to it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._head: ShardHead | None = None
        self._writer: asyncio.Task[None] | None = None
        self._waiting: list[tuple[AuditEntry, asyncio.Future[int]]] = []

    async def append(self, entry: AuditEntry) -> int:
        """Make an entry durable; its number.

        Raises StoreUnavailableError; the entry may be there all the same.
        """
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiting.append((entry, written))
        if self._writer is None or self._writer.done():
            self._writer = asyncio.create_task(self._write_waiting(), name="audit log")
        return await written

    async def close(self) -> None:
        """Return when nothing is being written; idempotent."""
        if self._writer is not None:
            await asyncio.wait([self._writer])

    async def read(self, after: int = 0) -> AsyncIterator[AuditEntry]:
        """Entries above a number, in order."""
        while True:
            found = await self.store.events(AUDIT, after, limit=PAGE)
            for event in found:
                yield changed(_read(event.body), seq=event.seq)
            if len(found) < PAGE:
                return
            after = found[-1].seq

    async def _write_waiting(self) -> None:
        while self._waiting:
            waiting, self._waiting = self._waiting, []
            try:
                first = await self._write([entry for entry, _ in waiting])
            except Exception as fault:  # noqa: BLE001 - whoever waits is told
                self._head = None
                for _, written in waiting:
                    if not written.done():
                        written.set_exception(fault)
            else:
                for number, (_, written) in enumerate(waiting, first):
                    if not written.done():
                        written.set_result(number)

    async def _write(self, entries: Sequence[AuditEntry]) -> int:
        events = [Event(_key(entry), entry.kind, encode(entry)) for entry in entries]
        for _ in range(TRIES):
            head = self._head or await self.store.acquire(AUDIT)
            try:
                await self.store.commit(
                    [ShardCommit(AUDIT, head.epoch, head.last_seq + 1, (), events)]
                )
            except FencedError:
                self._head = None
                continue
            self._head = ShardHead(AUDIT, head.epoch, head.last_seq + len(events))
            return head.last_seq + 1
        raise StoreUnavailableError("the audit log is being written by others without end")


def _key(entry: AuditEntry) -> str:
    """What entries are found by."""
    return entry.subject or entry.kind
