"""Durable contents of a simulated store: rows, shard heads and claims on unique names.

Implements the commit rules of `serverlib.model.store.Store` synchronously on dictionaries: check
fences, check claims, then apply all changes atomically. Latency and failures are simulated by
`tests.simulator.engine.storage` and `tests.simulator.replicas.database`.
"""

from collections.abc import Callable, Mapping, Sequence

from intertie.base.codec import encode
from intertie.base.interfaces import FencedError
from serverlib.model.store import ConflictError, Delete, NameClaim, Put, Row, ShardCommit, ShardHead
from serverlib.runtime.runtime import LoadedRow

Rows = Sequence[tuple[str, str, object]]


class Body(bytes):
    """Replaces an encoded value with a reference to the value, which avoids serialization."""

    value: object


def wrap_body(value: object) -> bytes:
    """Wrap a value in a `Body`. Replaces the production codec."""
    body = Body()
    body.value = value
    return body


class Disk:
    """In-memory store contents. `on_commit` receives the rows and events of each commit."""

    def __init__(self, on_commit: Callable[[Rows, Sequence[object]], None]) -> None:
        self.rows: dict[str, dict[str, object]] = {}
        self.claimed: dict[tuple[str, str], NameClaim] = {}
        self.listing: dict[tuple[str, str], tuple[str, str]] = {}
        """The scope and the sort key of each listed row, by its kind and key."""
        self.heads: dict[int, ShardHead] = {}
        self._on_commit = on_commit

    def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """Increment the shard's epoch, which fences its previous owner.

        Raises:
            FencedError: `expected_epoch` is not 0 and differs from the shard's epoch.
        """
        self.check_epoch(shard, expected_epoch)
        before = self.heads.get(shard, ShardHead(shard, 0, 0))
        head = self.heads[shard] = ShardHead(shard, before.epoch + 1, before.last_seq)
        return head

    def check_epoch(self, shard: int, expected_epoch: int) -> None:
        """Raise `FencedError` unless the shard is at the expected epoch. 0 accepts any epoch."""
        epoch = self.heads[shard].epoch if shard in self.heads else 0
        if expected_epoch not in (0, epoch):
            raise FencedError(f"shard {shard} is at epoch {epoch}, not {expected_epoch}")

    def copy(self) -> "Disk":
        """Return a backup."""
        copy = Disk(self._on_commit)
        copy.restore(self)
        return copy

    def restore(self, backup: "Disk") -> Rows:
        """Restore a backup. Return the rows that changed, with the value None for deleted rows."""
        rows = [
            (kind, key, backup.get(kind, key))
            for kind in {**self.rows, **backup.rows}
            for key in {**self.rows.get(kind, {}), **backup.rows.get(kind, {})}
            if self.get(kind, key) is not backup.get(kind, key)
        ]
        self.rows = {kind: dict(values) for kind, values in backup.rows.items()}
        self.listing = dict(backup.listing)
        self.claimed, self.heads = dict(backup.claimed), dict(backup.heads)
        return rows

    def load(self, kinds: Sequence[str]) -> list[LoadedRow]:
        """Return all rows of these kinds, sorted by key within each kind."""
        return [
            LoadedRow(kind, key, value)
            for kind in kinds
            for key, value in sorted(self.rows.get(kind, {}).items())
        ]

    def get(self, kind: str, key: str) -> object | None:
        """Return a committed value, or None."""
        return self.rows.get(kind, {}).get(key)

    def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """Return the existing claims for these (space, name) pairs."""
        return {name: self.claimed[name] for name in names if name in self.claimed}

    def commit(self, commits: Sequence[ShardCommit]) -> None:
        """Apply the commits atomically.

        Raises:
            FencedError: Another process owns one of the shards.
            ConflictError: A name is already claimed.
        """
        self.check(commits)
        self.apply(commits)

    def check(self, commits: Sequence[ShardCommit]) -> None:
        """Validate the commits without applying them. Raises the same errors as `commit`."""
        last_seqs: dict[int, int] = {}
        for commit in commits:
            self._check_fence(commit, last_seqs)
        new_claims: dict[tuple[str, str], NameClaim] = {}
        for commit in commits:
            self._check_claims(commit, new_claims)

    def apply(self, commits: Sequence[ShardCommit]) -> None:
        """Apply validated commits. The caller must prevent other writes since `check`."""
        rows: list[tuple[str, str, object]] = []
        events: list[object] = []
        for commit in commits:
            self._apply_commit(commit, rows, events)
        self._on_commit(rows, events)

    def _check_fence(self, commit: ShardCommit, last_seqs: dict[int, int]) -> None:
        """`last_seqs` has the sequence numbers after the earlier commits of the same batch."""
        head = self.heads.get(commit.shard)
        if head is None or head.epoch != commit.epoch:
            epoch = head.epoch if head is not None else 0
            raise FencedError(f"shard {commit.shard} is at epoch {epoch}, not {commit.epoch}")
        if commit.events:
            seq = last_seqs.get(commit.shard, head.last_seq)
            if commit.first_seq != seq + 1:
                raise FencedError(f"shard {commit.shard} is at {seq}, not {commit.first_seq - 1}")
            last_seqs[commit.shard] = seq + len(commit.events)

    def _check_claims(
        self, commit: ShardCommit, new_claims: dict[tuple[str, str], NameClaim]
    ) -> None:
        """Check that the claimed names are free. `new_claims` has earlier claims of this batch."""
        for change in commit.changes:
            if type(change) is NameClaim:
                name = (change.space, change.name)
                existing = self.claimed.get(name) or new_claims.get(name)
                if existing is not None:
                    raise ConflictError(existing)
                new_claims[name] = change

    def _apply_commit(
        self, commit: ShardCommit, rows: list[tuple[str, str, object]], events: list[object]
    ) -> None:
        for change in commit.changes:
            if isinstance(change, Put):
                assert isinstance(change.body, Body), "bodies must be created by wrap_body"
                value = change.body.value
                self.rows.setdefault(change.kind, {})[change.key] = value
                if change.ord:
                    self.listing[change.kind, change.key] = change.scope, change.ord
                rows.append((change.kind, change.key, value))
            elif isinstance(change, Delete):
                self.rows.get(change.kind, {}).pop(change.key, None)
                self.listing.pop((change.kind, change.key), None)
                rows.append((change.kind, change.key, None))
            else:
                self.claimed[change.space, change.name] = change
        for event in commit.events:
            assert isinstance(event.body, Body), "bodies must be created by wrap_body"
            events.append(event.body.value)
        head = self.heads[commit.shard]
        last_seq = head.last_seq + len(commit.events)
        self.heads[commit.shard] = ShardHead(head.shard, head.epoch, last_seq)


class DiskReader:
    """The reads of `Store` that production adapters need, on a `Disk`. They never wait."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def get(self, _shard: int, kind: str, key: str) -> bytes | None:
        """Return an encoded row, or None."""
        value = self._disk.get(kind, key)
        return None if value is None else encode(value)

    async def list_rows(self, kind: str, scope: str, *, after: str, limit: int) -> list[Row]:
        """Return the rows of a scope, sorted by their sort keys."""
        listed = sorted(
            (ord_, key)
            for (its_kind, key), (its_scope, ord_) in self._disk.listing.items()
            if (its_kind, its_scope) == (kind, scope) and ord_ > after
        )
        return [
            Row(0, kind, key, scope, ord_, encode(self._disk.get(kind, key)))
            for ord_, key in listed[:limit]
        ]
