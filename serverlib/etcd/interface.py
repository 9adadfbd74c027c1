"""The interface to etcd, in plain values that need neither gRPC nor protobuf.

Keys are strings, values are bytes, and leases are etcd's lease IDs.

A transaction whose response was lost may have been applied. It raises `OutcomeUnknownError`, and is
retried only if the caller passes `repeatable=True`. `claims` has writes that are safe to retry.
"""

from collections.abc import AsyncGenerator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

NO_LEASE = 0
"""The lease ID of a key that never expires."""


@dataclass(frozen=True, slots=True)
class KeyEntry:
    """A key and its value at one revision."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    lease: int = NO_LEASE


@dataclass(frozen=True, slots=True)
class KeyListing:
    """All keys under a prefix at one revision, in key order."""

    revision: int
    entries: tuple[KeyEntry, ...]


@dataclass(frozen=True, slots=True)
class Absent:
    """Precondition: the key does not exist."""

    key: str


@dataclass(frozen=True, slots=True)
class Unchanged:
    """Precondition: the key exists and was last written at this revision."""

    key: str
    mod_revision: int


@dataclass(frozen=True, slots=True)
class UnderLease:
    """Precondition: the key exists and is attached to this lease."""

    key: str
    lease: int


Precondition = Absent | Unchanged | UnderLease


@dataclass(frozen=True, slots=True)
class WriteKey:
    """Write a key, optionally attached to a lease."""

    key: str
    value: bytes
    lease: int = NO_LEASE


@dataclass(frozen=True, slots=True)
class Remove:
    """Delete a key if it exists."""

    key: str


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The result of a transaction.

    `revision` is the revision after the transaction. If a precondition failed, `current` has the
    entries of all existing keys that the preconditions name, read atomically with the check.
    """

    succeeded: bool
    revision: int
    current: Mapping[str, KeyEntry] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class EtcdLease:
    """A granted lease. `ttl_s` may be longer than requested."""

    lease: int
    ttl_s: int


@dataclass(frozen=True, slots=True)
class Resync:
    """A full listing of the prefix, which replaces all earlier state.

    It is the first event of every watch, and is sent again if changes may have been missed.
    `is_older` means that the cluster was replaced or restored from an older backup.
    """

    revision: int
    entries: tuple[KeyEntry, ...]
    is_older: bool = False


@dataclass(frozen=True, slots=True)
class KeyWritten:
    """A key was written."""

    entry: KeyEntry


@dataclass(frozen=True, slots=True)
class KeyDeleted:
    """A key was deleted, or its lease expired."""

    key: str
    revision: int


WatchEvent = Resync | KeyWritten | KeyDeleted


def revision_of(change: KeyWritten | KeyDeleted) -> int:
    """Return the revision of a change."""
    return change.entry.mod_revision if isinstance(change, KeyWritten) else change.revision


class Membership(Protocol):
    """The etcd operations that Intertie uses.

    All of them raise `errors.EtcdUnavailableError` if no member responds in time.
    """

    async def get(self, key: str) -> KeyEntry | None:
        """Read a key, linearizable."""
        ...

    async def list(self, prefix: str) -> KeyListing:
        """Read all keys under a prefix at one revision, linearizable."""
        ...

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """Apply all operations at one revision if all preconditions are met.

        Args:
            preconditions: Conditions on keys. May be empty.
            operations: At most one per key.
            repeatable: Whether it is safe to apply the transaction twice.

        Raises:
            OutcomeUnknownError: The response was lost. The transaction may have been applied.
            LeaseGoneError: An operation refers to an expired lease.
        """
        ...

    async def grant(self, ttl_s: int) -> EtcdLease:
        """Create a lease. If the response is lost, the unused lease expires."""
        ...

    async def renew(self, lease: int, *, timeout_s: float) -> EtcdLease:
        """Renew a lease once. Raises LeaseGoneError if it has expired."""
        ...

    async def revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys. Idempotent."""
        ...

    def watch(self, prefix: str) -> AsyncGenerator[WatchEvent]:
        """Watch a prefix: yield a Resync, then each change exactly once, in order.

        The watch reconnects after any outage. Close the generator with `contextlib.aclosing`.
        """
        ...

    async def compact(self, revision: int) -> None:
        """Discard the history before a revision."""
        ...

    async def close(self) -> None:
        """Close all connections and end all watches. Idempotent."""
        ...
