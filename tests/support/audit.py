"""Build change logs and an audit log that span several days, and export them."""

from dataclasses import dataclass, replace

from intertie.base.interfaces import StoredEvent
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind, AuditHead
from intertie.rules.audit.verify import AuditReport, AuditVerifier
from serverlib.audit.heads import HeadRecorder, LogRetention, heads_of
from serverlib.model.store import Event, ShardCommit
from serverlib.rpc.log import AuditLog
from serverlib.store.chained import ChainedStore
from serverlib.store.memory import MemoryStore
from tests.support.clock import FakeClock

CHANGES = (0, 1)
DAY_MS = 86_400_000


@dataclass(frozen=True)
class Export:
    """The entries of all logs, with the audit log first, and the head of each log."""

    events: tuple[StoredEvent, ...]
    ends: tuple[AuditHead, ...]

    def verify(self, peer_heads: tuple[AuditHead, ...] = ()) -> AuditReport:
        verifier = AuditVerifier(self.ends, peer_heads)
        for event in self.events:
            verifier.add(event)
        return verifier.finish()

    def with_events(self, events: list[StoredEvent]) -> "Export":
        return replace(self, events=tuple(events))


class LogHistory:
    """A service's store and audit log, with a fake clock."""

    def __init__(self) -> None:
        self.clock = FakeClock(utc_ms=100 * DAY_MS)
        self.inner = MemoryStore()
        self.store = ChainedStore(self.inner)
        self.log = AuditLog(self.store)
        self.head_recorder = HeadRecorder(self.log, self.clock, lambda: CHANGES)

    async def simulate_day(self, changes: int = 3, *, store: ChainedStore | None = None) -> None:
        """Simulate a day: write changes, an action and its outcome, then record the heads."""
        for shard in CHANGES:
            head = await self.store.acquire(shard)
            events = [Event(f"t{n}", "p", f'{{"n":{n}}}'.encode()) for n in range(changes)]
            commit = ShardCommit(shard, head.epoch, head.last_seq + 1, (), events)
            await (store or self.store).commit([commit])
        now_ms = self.clock.now().utc_ms
        action = AuditEntry(
            kind=AuditEntryKind.ACTION,
            at_ms=now_ms,
            actor="ann",
            action="Cordon",
            subject="regions/eu",
        )
        number = await self.log.append(action)
        await self.log.append(
            AuditEntry(kind=AuditEntryKind.OUTCOME, at_ms=now_ms, of=number, outcome="OK")
        )
        await self.head_recorder.sweep()
        self.clock.advance(DAY_MS / 1000)

    async def purge(self, *, keep_days: int, keep_audit_days: int) -> int:
        return await LogRetention(
            self.log,
            self.clock,
            keep_ms=keep_days * DAY_MS,
            keep_audit_ms=keep_audit_days * DAY_MS,
        ).sweep()

    async def export(self) -> Export:
        shards = (AUDIT_SHARD, *CHANGES)
        ends = tuple(await heads_of(self.store, shards))
        events = [e for shard in shards for e in await self.store.events(shard, 0, limit=10_000)]
        return Export(tuple(events), ends)
