"""The key-value interface for enrollment records, and an implementation on a `Store`.

The etcd client is already an `EnrollmentLedger`. Regions, and federations without etcd, use
`StoreLedger`.
"""

import asyncio
from typing import Protocol

from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.errors import Reason, error
from serverlib.etcd.interface import (
    Absent,
    KeyEntry,
    KeyListing,
    Precondition,
    Remove,
    TxnResult,
    Unchanged,
    WriteKey,
)
from serverlib.model.store import Delete as DeleteRow
from serverlib.model.store import Put as PutRow
from serverlib.model.store import ShardCommit, Store
from serverlib.store.ledger_rows import LEDGER_KIND


class EnrollmentLedger(Protocol):
    """Keys with conditional transactions: a subset of `serverlib.etcd.interface.Membership`."""

    async def get(self, key: str) -> KeyEntry | None:
        """Read a key."""
        ...

    async def list(self, prefix: str) -> KeyListing:
        """Read all keys under a prefix at one revision."""
        ...

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """Apply all operations if all preconditions are met."""
        ...


class StoreLedger:
    """A `EnrollmentLedger` that is cached in memory and persisted in one shard of a store.

    Only this process may use the store, and only this object may use the shard.
    """

    def __init__(self, store: Store, shard: int) -> None:
        self._store = store
        self._shard = shard
        self._lock = asyncio.Lock()
        self._entries: dict[str, KeyEntry] | None = None
        self._revision = 0
        self._epoch = 0

    async def get(self, key: str) -> KeyEntry | None:
        """Read a key."""
        async with self._lock:
            return (await self._load()).get(key)

    async def list(self, prefix: str) -> KeyListing:
        """Read all keys under a prefix."""
        async with self._lock:
            entries = await self._load()
            keys = sorted(key for key in entries if key.startswith(prefix))
            return KeyListing(self._revision, tuple(entries[key] for key in keys))

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """Apply all operations if all preconditions are met."""
        del repeatable  # this implementation never retries
        async with self._lock:
            entries = await self._load()
            if not all(_is_met(precondition, entries) for precondition in preconditions):
                current = {g.key: entries[g.key] for g in preconditions if g.key in entries}
                return TxnResult(False, self._revision, current)
            await self._commit(operations)
            self._revision += 1
            for operation in operations:
                self._apply(operation, entries)
            return TxnResult(True, self._revision)

    async def _load(self) -> dict[str, KeyEntry]:
        if self._entries is None:
            try:
                self._epoch = (await self._store.acquire(self._shard)).epoch
                rows = [row async for row in self._store.scan(self._shard, LEDGER_KIND)]
            except StoreUnavailableError as exc:
                raise _unavailable(exc) from exc
            self._revision += 1
            self._entries = {
                row.key: KeyEntry(row.key, row.body, self._revision, self._revision) for row in rows
            }
        return self._entries

    async def _commit(self, operations: tuple[WriteKey | Remove, ...]) -> None:
        changes = [
            PutRow(LEDGER_KIND, operation.key, operation.value)
            if isinstance(operation, WriteKey)
            else DeleteRow(LEDGER_KIND, operation.key)
            for operation in operations
        ]
        try:
            await self._store.commit([ShardCommit(self._shard, self._epoch, 0, changes)])
        except (FencedError, StoreUnavailableError) as exc:
            self._entries = None  # the commit may have been applied, so reload
            raise _unavailable(exc) from exc

    def _apply(self, operation: WriteKey | Remove, entries: dict[str, KeyEntry]) -> None:
        if isinstance(operation, Remove):
            entries.pop(operation.key, None)
            return
        before = entries.get(operation.key)
        created = before.create_revision if before is not None else self._revision
        entries[operation.key] = KeyEntry(operation.key, operation.value, created, self._revision)


def _is_met(precondition: Precondition, entries: dict[str, KeyEntry]) -> bool:
    current = entries.get(precondition.key)
    match precondition:
        case Absent():
            return current is None
        case Unchanged(mod_revision=revision):
            return current is not None and current.mod_revision == revision
        case _:
            raise AssertionError("a store has no leases")


def _unavailable(exc: Exception) -> Exception:
    return error(
        Reason.STORE_UNAVAILABLE,
        f"The store did not confirm the operation: {exc}.",
        remedy="Retry the request.",
    )
