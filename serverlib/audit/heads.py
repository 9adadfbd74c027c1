"""Record the heads of the change logs in the audit log, and purge expired log entries.

The store has no timestamps for entries, so retention uses the recorded heads: every entry up to a
head is older than that head's record. Before purging, the audit log records the last purged link,
so that the remaining entries can still be verified.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from intertie.base.interfaces import Clock
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind, AuditHead
from serverlib.model.store import Store
from serverlib.rpc.log import AuditLog

BATCH_SIZE = 1_000
"""Entries purged per transaction. This takes about as long as a normal commit."""
PAUSE_S = 0.05


async def head_at(store: Store, shard: int, seq: int) -> AuditHead | None:
    """Return the `AuditHead` for an entry, or None if the entry does not exist."""
    found = await store.events(shard, seq - 1, limit=1) if seq > 0 else ()
    return AuditHead(shard, seq, found[0].link.hex()) if found and found[0].seq == seq else None


async def heads_of(store: Store, shards: Iterable[int]) -> list[AuditHead]:
    """Return the head of each non-empty log."""
    found = [await head_at(store, shard, await store.last_seq(shard)) for shard in shards]
    return [head for head in found if head is not None]


class HeadRecorder:
    """Records the heads of the change logs in `shards` that grew since the last sweep."""

    def __init__(self, log: AuditLog, clock: Clock, shards: Callable[[], Sequence[int]]) -> None:
        self._log = log
        self._clock = clock
        self._shards = shards
        self._recorded: dict[int, int] = {}

    async def sweep(self) -> int:
        """Record the heads. Returns 0, because this sweep deletes nothing."""
        heads = await heads_of(self._log.store, self._shards())
        grown = tuple(head for head in heads if head.seq > self._recorded.get(head.shard, 0))
        if grown:
            now_ms = self._clock.now().utc_ms
            await self._log.append(AuditEntry(kind=AuditEntryKind.HEADS, at_ms=now_ms, heads=grown))
            self._recorded.update((head.shard, head.seq) for head in grown)
        return 0


class LogRetention:
    """Purges expired entries from the change logs and the audit log.

    Args:
        log: The audit log.
        clock: The time source.
        keep_ms: Retention period of the change logs.
        keep_audit_ms: Retention period of the audit log.
    """

    def __init__(self, log: AuditLog, clock: Clock, *, keep_ms: int, keep_audit_ms: int) -> None:
        assert 0 < keep_ms <= keep_audit_ms, (
            "the audit log must be kept at least as long as the change logs"
        )
        self._log = log
        self._clock = clock
        self._keep_ms = keep_ms
        self._keep_audit_ms = keep_audit_ms

    async def sweep(self) -> int:
        """Purge all expired entries and return their number."""
        now_ms = self._clock.now().utc_ms
        recorded, due = await self._find_purge_points(now_ms)
        targets = {
            head.shard: head for head in [await self._keep_newest(head) for head in due] if head
        }
        new = {s: h for s, h in targets.items() if s not in recorded or h.seq > recorded[s].seq}
        purge_points = {**recorded, **new}
        if new:
            heads = tuple(purge_points[shard] for shard in sorted(purge_points))
            await self._log.append(
                AuditEntry(kind=AuditEntryKind.PURGED, at_ms=now_ms, heads=heads)
            )
        return sum([await self._purge(head) for head in purge_points.values()])

    async def _find_purge_points(
        self, now_ms: int
    ) -> tuple[dict[int, AuditHead], Iterable[AuditHead]]:
        """Return the purge points already recorded, and the last expired entry of each log."""
        recorded: dict[int, AuditHead] = {}
        due: dict[int, AuditHead] = {}
        async for entry in self._log.read():
            if entry.at_ms < now_ms - self._keep_audit_ms:
                due[AUDIT_SHARD] = AuditHead(AUDIT_SHARD, entry.seq)
            if entry.kind is AuditEntryKind.PURGED:
                recorded.update((head.shard, head) for head in entry.heads)
            elif entry.kind is AuditEntryKind.HEADS and entry.at_ms < now_ms - self._keep_ms:
                due.update((head.shard, head) for head in entry.heads)
        return recorded, due.values()

    async def _keep_newest(self, head: AuditHead) -> AuditHead | None:
        """Limit a purge point so that the log's newest entry is kept."""
        last = await self._log.store.last_seq(head.shard)
        return await head_at(self._log.store, head.shard, min(head.seq, last - 1))

    async def _purge(self, head: AuditHead) -> int:
        total = 0
        while purged := await self._log.store.purge_events(head.shard, head.seq, limit=BATCH_SIZE):
            total += purged
            await asyncio.sleep(PAUSE_S)
        return total
