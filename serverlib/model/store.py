"""What a durable store offers to the servers, and the values of a commit."""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Protocol

from intertie.base.interfaces import StoredEvent
from intertie.base.values import Value


class Put(Value, frozen=True):
    """Insert or replace one row.

    Rows are listed by `scope` and sorted by `ord`, such as a project and a time-ordered ID. `ord`
    must be unique within a kind and scope, because pagination uses it. A row with an empty `ord` is
    not listed or indexed. `body` is opaque to the store.
    """

    kind: str
    key: str
    body: bytes
    scope: str = ""
    ord: str = ""


class Delete(Value, frozen=True):
    """Remove one row."""

    kind: str
    key: str


class Event(Value, frozen=True):
    """An entry for a shard's change log. The commit assigns its sequence number."""

    key: str
    scope: str
    body: bytes


class NameClaim(Value, frozen=True):
    """Reserve a unique name, such as a request_id, in the same transaction as its changes.

    `digest` is the hash of the request's payload. `result` is returned if the request is repeated.
    """

    space: str
    name: str
    digest: str
    result: str
    utc_ms: int


Change = Put | Delete | NameClaim


class ShardCommit(Value, frozen=True):
    """The changes to one shard in one transaction.

    `epoch` must equal the shard's current epoch, so the shard must have been acquired. If there are
    events, `first_seq` is the sequence number of the first and must follow the shard's last one.
    Otherwise the store raises `FencedError`.
    """

    shard: int
    epoch: int
    first_seq: int
    changes: Sequence[Change] = ()
    events: Sequence[Event] = ()


class Row(Value, frozen=True):
    """A stored row as read back."""

    shard: int
    kind: str
    key: str
    scope: str
    ord: str
    body: bytes


class ShardHead(Value, frozen=True):
    """A shard's current epoch and last sequence number."""

    shard: int
    epoch: int
    last_seq: int


class Store(Protocol):
    """Durable storage for rows, change logs and unique names, divided into shards.

    A commit is atomic across all its shards, and durable when it returns.
    """

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """Increment the shard's epoch, which fences the previous owner, and return the new head.

        Args:
            shard: The shard to acquire.
            expected_epoch: If not 0, raise FencedError unless the shard has this epoch. This keeps
                a former owner from taking the shard back from its successor.
        """
        ...

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """Apply all commits atomically. If a row changes several times, the last change wins.

        Raises:
            FencedError: An epoch or sequence number is stale. This is checked first.
            ConflictError: A claim exists or is repeated. The first conflict is reported.
            StoreUnavailableError: The outcome is unknown.
        """
        ...

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """Return the committed body of a row, or None."""
        ...

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """Return the committed bodies of those of up to 512 rows that exist, by key."""
        ...

    def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """Yield the rows of one kind in a shard in key order: all, or those beyond a key.

        This is not a snapshot: a row that changes during the scan may have either value.
        """
        ...

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """Return those of `kinds` that have a row in the shard, in the given order."""
        ...

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """Count the listed rows of two kinds in a scope, in one consistent read."""
        ...

    async def list_rows(
        self,
        kind: str,
        scope: str,
        *,
        after: str = "",
        before: str = "",
        limit: int,
        descending: bool = False,
    ) -> Sequence[Row]:
        """List a scope's rows across all shards, sorted by `ord`. Both bounds are exclusive."""
        ...

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """Return a shard's log entries after a sequence number, optionally for one key."""
        ...

    async def last_seq(self, shard: int) -> int:
        """Return the sequence number of a shard's last log entry, or 0 if it has none."""
        ...

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """Return the existing claims among these (space, name) pairs."""
        ...

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """Delete claims older than the given time, oldest first. Return their number."""
        ...

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """Delete log entries up to sequence number `through`, oldest first. Return their number.

        A shard's newest entry is always kept, because the next entry is chained to it.
        """
        ...

    async def close(self) -> None:
        """Release all resources. Idempotent."""
        ...


class ConflictError(Exception):
    """A unique name is already reserved. `claim` is the existing claim."""

    def __init__(self, claim: NameClaim) -> None:
        super().__init__(f"{claim.space}/{claim.name} is taken")
        self.claim = claim
