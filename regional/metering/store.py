"""Storage of the metering log in shard 1 of the region's store.

    kind      key           content
    leaves    <first seq>   an entry bundle of up to 256 leaves
    tile      <path>        hashes; a wider tile replaces a narrower one
    head      head          size and counters
    span      <run>/<rank>  first and last seq of the usage of a live run
    cosigned  cosigned      the latest cosigned checkpoint
    rejected  <rid>         usage that could not become a leaf, with the reason

Claims of kind `rid` keep records unique. Pending usage is in shard 0, which the core owns. This
module deletes only pending rows that it has read, in the transaction that appends them.

The log of a partner has the same rows and claims, with the partner's name after each kind, as in
`leaves.east`. Two federations can use equal origins and record IDs, so no two logs share a row.
"""

import json
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass

from intertie.base.interfaces import FencedError
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange, consistency_proof
from intertie.billing.metering.log.note import Note
from intertie.billing.metering.log.tiles import WIDTH, Tile, encode_bundle, parse_bundle
from intertie.model.partners import OWN_FEDERATION
from intertie.model.shards import METERING_LOG_SHARD
from regional.domain.rows import PENDING, SHARD, federation_of_pending, pending_key
from regional.metering.lent import lent_updates
from regional.metering.sequence import LogState, SequencedBatch
from serverlib.metering.record_ids import unique_key
from serverlib.metering.tiles import TileReader, load_edge, load_range, stored_nodes, with_tiles
from serverlib.model.store import Change, Delete, NameClaim, Put, ShardCommit, ShardHead, Store

LEAVES, TILE, HEAD, SPAN, COSIGNED, REJECTED = (
    "leaves",
    "tile",
    "head",
    "span",
    "cosigned",
    "rejected",
)
RID = "rid"


_ROWS = 32
"""Number of bundle rows per read."""
_PURGED = 1_000
"""Number of claims or rows that one transaction purges."""
_END_OF_TIME_MS = 1 << 62


@dataclass(frozen=True, slots=True)
class Pending:
    """A row of pending usage. Its key is the record ID (rid)."""

    key: str
    body: bytes


class LogStore:
    """Reads and writes the metering log.

    Args:
        store: The region's store.
        heads: Returns the current shard heads, which change when the core is reloaded.
        origin: Name of the log.
        region: ID of this region in the log's federation.
        federation: The partner whose log it is, or `OWN_FEDERATION`.
    """

    def __init__(
        self,
        store: Store,
        heads: Callable[[], Mapping[int, ShardHead]],
        origin: str,
        region: str,
        federation: str = OWN_FEDERATION,
    ) -> None:
        self._store = store
        self._heads = heads
        self.origin = origin
        self.region = region
        self.federation = federation

    def _kind(self, kind: str) -> str:
        return f"{kind}.{self.federation}" if self.federation else kind

    # --- reading ---------------------------------------------------------------------------------

    async def has_head(self) -> bool:
        """Return whether the log exists."""
        return await self._store.get(METERING_LOG_SHARD, self._kind(HEAD), HEAD) is not None

    async def load(self) -> LogState:
        """Return the committed state of the log."""
        head = await self._head()
        size = head["size"]
        edge = await self._with_tiles(lambda tiles: load_edge(tiles, size))
        return LogState(
            origin=self.origin,
            region=self.region,
            edge=edge,
            heartbeats=head.get("heartbeats", 0),
            key_rotations=head.get("key_rotations", 0),
        )

    async def _head(self) -> Mapping[str, int]:
        body = await self._store.get(METERING_LOG_SHARD, self._kind(HEAD), HEAD)
        return dict(json.loads(body)) if body is not None else {"size": 0}

    async def proof(self, old: int, new: int) -> list[bytes]:
        """Return the consistency proof between two sizes of the log."""
        return await self._with_tiles(
            lambda tiles: consistency_proof(stored_nodes(tiles, new), old, new)
        )

    async def range_at(self, size: int) -> CompactRange:
        """Return the compact range of the first `size` leaves."""
        hashes = await self._with_tiles(lambda tiles: load_range(tiles, size))
        return CompactRange(size, hashes)

    async def _with_tiles[T](self, compute: Callable[[TileReader], T]) -> T:
        return await with_tiles(
            compute, lambda tile: self._store.get(METERING_LOG_SHARD, self._kind(TILE), _row(tile))
        )

    async def leaves(self, start: int, end: int) -> AsyncIterator[list[bytes]]:
        """Yield leaves [start, end) in order, in pages of at most 256.

        Stops silently at the first missing leaf. Callers that need all leaves must count or hash
        them.
        """
        at, previous = start, -1
        while previous < at < end:
            previous = at
            first = await self._store.list_rows(
                self._kind(LEAVES), "", before=_order(at + 1), limit=1, descending=True
            )
            rest = await self._store.list_rows(
                self._kind(LEAVES), "", after=_order(at), limit=_ROWS
            )
            for row in (*first, *rest):
                row_start, leaves = int(row.key), parse_bundle(row.body)
                if at >= end or row_start > at:
                    break
                page = leaves[at - row_start : end - row_start]
                at += len(page)
                if page:
                    yield page

    async def leaf(self, seq: int) -> bytes | None:
        """Return one leaf, or None if it is pruned or beyond the end of the log."""
        async for page in self.leaves(seq, seq + 1):
            return page[0]
        return None

    async def is_taken(self, rid: str) -> bool:
        """Return whether a record with this ID is in the log or pending."""
        is_pending = (
            await self._store.get(SHARD, PENDING, pending_key(rid, self.federation)) is not None
        )
        return is_pending or bool(await self.logged_digests([rid]))

    async def cosigned(self) -> bytes:
        """Return the latest cosigned checkpoint, or empty bytes if there is none."""
        return await self._store.get(METERING_LOG_SHARD, self._kind(COSIGNED), COSIGNED) or b""

    async def pending(self, limit: int) -> list[Pending]:
        """Return up to `limit` rows of pending usage, sorted by rid."""
        rows: list[Pending] = []
        prefix = pending_key("", self.federation)
        async for row in self._store.scan(SHARD, PENDING, after=prefix):
            if federation_of_pending(row.key) != self.federation:
                break
            rows.append(Pending(row.key.removeprefix(prefix), row.body))
            if len(rows) == limit:
                break
        return rows

    async def count_unwitnessed(self) -> int:
        """Count the pending and the logged records that are not cosigned, except heartbeats."""
        count = len(await self.pending(sys.maxsize))  # A record that moves now is counted twice.
        note = await self.cosigned()
        cosigned = LogCheckpoint.parse(Note.parse(note).text).size if note else 0
        async for page in self.leaves(cosigned, (await self._head())["size"]):
            count += sum(json.loads(leaf)["kind"] != "heartbeat" for leaf in page)
        return count

    async def logged_digests(self, rids: Sequence[str]) -> dict[str, str]:
        """Return the digests of those records that are already in the log, by uniqueness key."""
        claims = await self._store.claims([(self._kind(RID), unique_key(rid)) for rid in rids])
        return {name: claim.digest for (_, name), claim in claims.items()}

    async def spans(self) -> dict[str, tuple[int, int]]:
        """Return the first and last seq of each run that has usage but no run_end in the log."""
        spans: dict[str, tuple[int, int]] = {}
        async for row in self._store.scan(METERING_LOG_SHARD, self._kind(SPAN)):
            first, last = json.loads(row.body)
            spans[row.key] = (first, last)
        return spans

    # --- writing ---------------------------------------------------------------------------------

    async def append(
        self,
        batch: SequencedBatch,
        taken: Sequence[Pending],
        *,
        spans: Mapping[str, tuple[int, int] | None],
        utc_ms: int,
    ) -> None:
        """Commit a batch and delete its pending rows, in one transaction.

        Args:
            batch: The result of sequencing.
            taken: The pending rows, indexed by the positions in the batch.
            spans: The span rows to write. None deletes a row.
            utc_ms: Timestamp of the claims.

        Raises:
            FencedError: Another process owns the shard, or has appended since the state was read.
        """
        changes: list[Change] = []
        for start in range(0, len(batch.leaves), WIDTH):
            page = batch.leaves[start : start + WIDTH]
            key = _order(page[0].seq)
            changes.append(
                Put(self._kind(LEAVES), key, encode_bundle(leaf.data for leaf in page), "", key)
            )
        changes += [
            NameClaim(self._kind(RID), unique_key(leaf.rid), leaf.digest, str(leaf.seq), utc_ms)
            for leaf in batch.leaves
        ]
        changes += [Put(self._kind(TILE), _row(write.tile), write.data) for write in batch.tiles]
        changes += [
            Delete(self._kind(SPAN), run)
            if span is None
            else Put(self._kind(SPAN), run, json.dumps(span).encode())
            for run, span in spans.items()
        ]
        changes += [
            Put(
                self._kind(REJECTED),
                taken[refusal.position].key,
                _rejected_row(taken[refusal.position], refusal.message),
            )
            for refusal in (*batch.conflicts, *batch.poison)
            if refusal.position < len(taken)
        ]
        changes.append(Put(self._kind(HEAD), HEAD, _head(batch.state)))
        if self.federation:
            appended = (leaf.data for leaf in batch.leaves)
            changes += await lent_updates(self._store, self.federation, appended)
        commits = [self._commit(METERING_LOG_SHARD, changes)]
        if taken:
            commits.insert(0, self._delete_pending(taken))
        # Check after the commits have captured the epochs: any later writer fences them.
        if (await self._head())["size"] != batch.state.size - len(batch.leaves):
            raise FencedError("another process has appended to the log")
        await self._store.commit(commits)

    async def save_cosigned(self, note: bytes) -> None:
        """Store the latest cosigned checkpoint."""
        await self._store.commit(
            [self._commit(METERING_LOG_SHARD, [Put(self._kind(COSIGNED), COSIGNED, note)])]
        )

    async def oldest_ms(self) -> int | None:
        """Return the UTC time at which the oldest stored bundle was recorded, if there is one."""
        rows = await self._store.list_rows(self._kind(LEAVES), "", limit=1)
        return _recorded_ms(parse_bundle(rows[0].body)) if rows else None

    async def prune(self, end: int, *, before_ms: int, claims_before_ms: int) -> int:
        """Delete old bundles and their level 0 tiles, and return the number of deleted leaves.

        Args:
            end: Only leaves before this index are deleted.
            before_ms: Only leaves that were recorded before this UTC time are deleted.
            claims_before_ms: The IDs of deleted records stay reserved if they are newer than this.
        """
        count = last_ms = 0
        while True:
            changes: list[Change] = []
            for row in await self._store.list_rows(self._kind(LEAVES), "", limit=_ROWS):
                first, leaves = int(row.key), parse_bundle(row.body)
                if first + len(leaves) > end or _recorded_ms(leaves) >= before_ms:
                    break
                tiles = range(first // WIDTH, (first + len(leaves)) // WIDTH)
                changes += [
                    Delete(self._kind(LEAVES), row.key),
                    *(Delete(self._kind(TILE), _row(Tile(0, n))) for n in tiles),
                ]
                count, last_ms = count + len(leaves), _recorded_ms(leaves)
            if not changes:
                break
            await self._store.commit([self._commit(METERING_LOG_SHARD, changes)])
        while await self._store.purge_claims(
            self._kind(RID), min(last_ms, claims_before_ms), limit=_PURGED
        ):
            pass
        return count

    async def erase(self) -> None:
        """Delete a partner's log and its pending usage. Nothing may write them. Idempotent."""
        assert self.federation, "the own federation's log is never erased"
        while taken := await self.pending(_PURGED):
            # The devices were lent, although this usage never reaches the partner. After a restore,
            # a pending record can also be in the log, and then it has been counted.
            logged = await self.logged_digests([row.key for row in taken])
            unlogged = (row.body for row in taken if unique_key(row.key) not in logged)
            lent = await lent_updates(self._store, self.federation, unlogged)
            await self._store.commit(
                [self._delete_pending(taken), self._commit(METERING_LOG_SHARD, lent)]
            )
        for kind in map(self._kind, (HEAD, COSIGNED, LEAVES, TILE, SPAN, REJECTED)):
            keys = [row.key async for row in self._store.scan(METERING_LOG_SHARD, kind)]
            for start in range(0, len(keys), _PURGED):
                deletions = [Delete(kind, key) for key in keys[start : start + _PURGED]]
                await self._store.commit([self._commit(METERING_LOG_SHARD, deletions)])
        while await self._store.purge_claims(self._kind(RID), _END_OF_TIME_MS, limit=_PURGED):
            pass

    def _delete_pending(self, rows: Sequence[Pending]) -> ShardCommit:
        keys = (pending_key(row.key, self.federation) for row in rows)
        return self._commit(SHARD, [Delete(PENDING, key) for key in keys])

    def _commit(self, shard: int, changes: Sequence[Change]) -> ShardCommit:
        head = self._heads()[shard]
        return ShardCommit(shard=shard, epoch=head.epoch, first_seq=0, changes=changes)


def _recorded_ms(bundle: Sequence[bytes]) -> int:
    return int(json.loads(bundle[-1])["recorded_ms"])


def _order(seq: int) -> str:
    return f"{seq:016d}"


def _row(tile: Tile) -> str:
    """Return a tile's row key. It omits the width, so a wider tile replaces a narrower one."""
    return Tile(tile.level, tile.index).path()


def _head(state: LogState) -> bytes:
    head = {
        "size": state.size,
        "heartbeats": state.heartbeats,
        "key_rotations": state.key_rotations,
    }
    return json.dumps(head).encode()


def _rejected_row(row: Pending, reason: str) -> bytes:
    return json.dumps({"reason": reason, "body": row.body.decode(errors="replace")}).encode()
