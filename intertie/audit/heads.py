"""Cites where the logs of a service stand, and forgets what is older than it has to be kept.

Both go together: entries have no time that the store knows, but the audit log says how far each log
was at an instant. So what was cited before an instant is what is older than it. What is forgotten
is said first, with the last link, and the rest verifies from there on.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from intertie.audit.entry import AUDIT, AuditEntry, Head, Kind
from intertie.audit.log import AuditLog
from intertie.ports import Clock, Store

STEP = 1_000
"""Entries forgotten in one transaction: others wait no longer than for a commit."""
PAUSE_S = 0.05


async def head_at(store: Store, shard: int, seq: int) -> Head | None:
    """The entry with this number as others may cite it; None if there is none."""
    found = await store.events(shard, seq - 1, limit=1) if seq > 0 else ()
    return Head(shard, seq, found[0].link.hex()) if found and found[0].seq == seq else None


async def heads_of(store: Store, shards: Iterable[int]) -> list[Head]:
    """The last entry of each log; those without entries are left out."""
    found = [await head_at(store, shard, await store.last_seq(shard)) for shard in shards]
    return [head for head in found if head is not None]


class Citing:
    """Cites the logs that have grown since the last time.

    Args:
        log: where.
        clock: what time it is.
        shards: the logs of changes.
    """

    def __init__(self, log: AuditLog, clock: Clock, shards: Callable[[], Sequence[int]]) -> None:
        self._log = log
        self._clock = clock
        self._shards = shards
        self._cited: dict[int, int] = {}

    async def sweep(self) -> int:
        """Cite them now. Returns 0: nothing is given up."""
        heads = await heads_of(self._log.store, self._shards())
        grown = tuple(head for head in heads if head.seq > self._cited.get(head.shard, 0))
        if grown:
            now_ms = self._clock.now().utc_ms
            await self._log.append(AuditEntry(kind=Kind.HEADS, at_ms=now_ms, heads=grown))
            self._cited.update((head.shard, head.seq) for head in grown)
        return 0


class LogRetention:
    """Forgets entries of the logs of changes, and of the audit log itself.

    Args:
        log: the audit log.
        clock: what time it is.
        keep_ms: for how long changes are kept.
        keep_audit_ms: for how long the audit log is.
    """

    def __init__(self, log: AuditLog, clock: Clock, *, keep_ms: int, keep_audit_ms: int) -> None:
        assert 0 < keep_ms <= keep_audit_ms, "the audit log outlives what it cites"
        self._log = log
        self._clock = clock
        self._keep_ms = keep_ms
        self._keep_audit_ms = keep_audit_ms

    async def sweep(self) -> int:
        """Forget everything that is due; how many entries there were."""
        now_ms = self._clock.now().utc_ms
        said, due = await self._cuts(now_ms)
        wanted = {head.shard: head for head in [await self._allowed(head) for head in due] if head}
        new = {s: h for s, h in wanted.items() if s not in said or h.seq > said[s].seq}
        cuts = {**said, **new}
        if new:
            heads = tuple(cuts[shard] for shard in sorted(cuts))
            await self._log.append(AuditEntry(kind=Kind.FORGOTTEN, at_ms=now_ms, heads=heads))
        return sum([await self._forget(head) for head in cuts.values()])

    async def _cuts(self, now_ms: int) -> tuple[dict[int, Head], Iterable[Head]]:
        """What was said to be forgotten, and the last entry of each log that is old enough."""
        said: dict[int, Head] = {}
        due: dict[int, Head] = {}
        async for entry in self._log.read():
            if entry.at_ms < now_ms - self._keep_audit_ms:
                due[AUDIT] = Head(AUDIT, entry.seq)
            if entry.kind is Kind.FORGOTTEN:
                said.update((head.shard, head) for head in entry.heads)
            elif entry.kind is Kind.HEADS and entry.at_ms < now_ms - self._keep_ms:
                due.update((head.shard, head) for head in entry.heads)
        return said, due.values()

    async def _allowed(self, head: Head) -> Head | None:
        """The entry up to which a log can be forgotten: its last one stays."""
        last = await self._log.store.last_seq(head.shard)
        return await head_at(self._log.store, head.shard, min(head.seq, last - 1))

    async def _forget(self, head: Head) -> int:
        total = 0
        while gone := await self._log.store.forget_events(head.shard, head.seq, limit=STEP):
            total += gone
            await asyncio.sleep(PAUSE_S)
        return total
