"""The store shard of runtime settings and rehearsals. No core owns it."""

import asyncio

from intertie.base.codec import decoder, encode
from intertie.base.values import Value
from intertie.model.changes import Rehearsal
from intertie.model.shards import GATE_SHARD
from serverlib.model.store import Change, Delete, NameClaim, Put, ShardCommit, Store
from serverlib.rpc.call import caller
from serverlib.runtime.runtime import request_id_reused

REHEARSAL, REPORT = "rehearsal", "rehearsal_report"
MAX_KEPT = 100


class RehearsalRecord(Value, frozen=True, kw_only=True):
    """A rehearsal, the digest of its request, and the revision of the setting that it assumed."""

    rehearsal: Rehearsal
    digest: str
    revision: str


_decode = decoder(RehearsalRecord)


class GateStore:
    """Reads the shard, and commits changes to it one at a time."""

    def __init__(self, store: Store) -> None:
        self.rows = store
        self._lock = asyncio.Lock()

    async def commit(self, *changes: Change) -> None:
        """Apply the changes atomically. Raises the errors of `Store.commit`."""
        async with self._lock:
            head = await self.rows.acquire(GATE_SHARD)
            await self.rows.commit([ShardCommit(GATE_SHARD, head.epoch, 0, changes)])

    async def is_claimed(self, claim: NameClaim) -> bool:
        """Return whether a request was applied before. Raises REQUEST_ID_REUSED."""
        earlier = (await self.rows.claims([(claim.space, claim.name)])).values()
        if any(each.digest != claim.digest for each in earlier):
            raise request_id_reused(claim.name)
        return bool(earlier)

    async def record(self, name: str) -> RehearsalRecord | None:
        """Return a rehearsal in the caller's scope, without its report, or None."""
        body = await self.rows.get(GATE_SHARD, REHEARSAL, caller_scope() + name)
        return None if body is None else _decode(body)

    async def report(self, name: str) -> bytes:
        """Return the JSON report of a rehearsal in the caller's scope. Empty if there is none."""
        return await self.rows.get(GATE_SHARD, REPORT, caller_scope() + name) or b""

    async def rehearsals(self) -> list[Rehearsal]:
        """Return the rehearsals in the caller's scope, newest first."""
        rows = await self.rows.list_rows(
            REHEARSAL, caller_scope(), limit=2 * MAX_KEPT, descending=True
        )
        return [_decode(row.body).rehearsal for row in rows]

    async def save(self, record: RehearsalRecord, report: bytes) -> None:
        """Store a rehearsal in the caller's scope, and delete those beyond `MAX_KEPT`."""
        scope, name = caller_scope(), record.rehearsal.name
        old = [each.name for each in await self.rehearsals() if each.name != name][MAX_KEPT - 1 :]
        deletes = (Delete(kind, scope + each) for each in old for kind in (REHEARSAL, REPORT))
        order = f"{record.rehearsal.created_ms:015d}{name}"
        row = Put(REHEARSAL, scope + name, encode(record), scope, order)
        await self.commit(row, Put(REPORT, scope + name, report), *deletes)


def caller_scope() -> str:
    """Return the prefix of the caller's rows. The administrators and each region have their own."""
    return f"{caller().region or '-'}/"
