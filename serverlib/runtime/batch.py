"""Convert the durable effects of a batch into one commit per shard."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from intertie.base.values import Value
from serverlib.model.store import Change, Delete, Event, NameClaim, Put, ShardCommit, ShardHead
from serverlib.runtime.effects import Durable, Erase, Record, Reserve, Write


class LogEntry(Value, frozen=True):
    """A committed change log entry with its sequence number."""

    shard: int
    seq: int
    key: str
    scope: str
    value: object


@dataclass(slots=True)
class _Shard:
    """Pending changes of one shard. `head` is the state before the batch."""

    head: ShardHead
    rows: dict[tuple[str, str], Write | Erase]
    claims: list[Change]
    events: list[Record]


class Batch:
    """Collects durable effects. If a row changes several times, only the last change is kept.

    `heads` is the state of each shard after the previous batch.
    """

    def __init__(
        self, heads: Mapping[int, ShardHead], encode: Callable[[object], bytes], utc_ms: int
    ) -> None:
        self.logged: list[LogEntry] = []
        self.claimed: dict[tuple[str, str], NameClaim] = {}
        self._heads = heads
        self._encode = encode
        self._utc_ms = utc_ms
        self._shards: dict[int, _Shard] = {}
        self._rows: dict[tuple[str, str], Write | Erase] = {}

    @property
    def is_durable(self) -> bool:
        """Whether there is anything to commit. Most events change nothing."""
        return bool(self._shards)

    @property
    def rows(self) -> Iterable[Write | Erase]:
        """The last change of each row, over all shards."""
        return self._rows.values()

    def add(self, effect: Durable) -> None:
        """Add a durable effect."""
        shard = self._shards.get(effect.shard)
        if shard is None:
            assert effect.shard in self._heads, f"shard {effect.shard} is not owned"
            shard = self._shards[effect.shard] = _Shard(self._heads[effect.shard], {}, [], [])
        if type(effect) is Write or type(effect) is Erase:
            row = (effect.kind, effect.key)
            shard.rows[row] = self._rows[row] = effect
        elif type(effect) is Record:
            shard.events.append(effect)
            seq = shard.head.last_seq + len(shard.events)
            self.logged.append(LogEntry(effect.shard, seq, effect.key, effect.scope, effect.value))
        elif type(effect) is Reserve:
            shard.claims.append(self._claim(effect))

    def _claim(self, effect: Reserve) -> NameClaim:
        name = (effect.space, effect.name)
        assert name not in self.claimed, f"{effect.space}/{effect.name} is reserved twice"
        claim = NameClaim(effect.space, effect.name, effect.digest, effect.result, self._utc_ms)
        self.claimed[name] = claim
        return claim

    def commits(self) -> Sequence[ShardCommit]:
        """Return the commits, ordered by shard."""
        return [self._commit(shard) for _, shard in sorted(self._shards.items())]

    def _commit(self, shard: _Shard) -> ShardCommit:
        encode = self._encode
        changes: list[Change] = [
            Put(row.kind, row.key, encode(row.value), row.scope, row.ord)
            if type(row) is Write
            else Delete(row.kind, row.key)
            for row in shard.rows.values()
        ]
        changes += shard.claims
        events = [Event(event.key, event.scope, encode(event.value)) for event in shard.events]
        head = shard.head
        return ShardCommit(head.shard, head.epoch, head.last_seq + 1, changes, events)

    def heads_after(self) -> Iterable[ShardHead]:
        """Yield the head that each changed shard has after the commit."""
        for shard in self._shards.values():
            head = shard.head
            yield ShardHead(head.shard, head.epoch, head.last_seq + len(shard.events))
