"""Mirror the regions' metering logs and cosign their checkpoints (docs/billing/metering.md).

- Every change is committed before the call returns. Each log has its own lock.
- Readers see only a cosigned checkpoint whose entries are all present.
- Entries beyond the last cosigned checkpoint are unverified, and the region may replace them.
- The store is not trusted either. Entries for rating and receipts are hashed again and compared
  with the root that the region signed.
- Entries of closed periods move to the archive, and stay readable (docs/billing/retention.md).

The mirror treats entries as opaque bytes.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace

from federation.adapters.mirror.export import export_log
from federation.adapters.mirror.reader import MirrorReader
from federation.adapters.mirror.rows import (
    HEAD,
    TILE,
    LogHead,
    delete_entry,
    put_entry,
    put_tile,
    tile_key,
)
from intertie.base.codec import encode
from intertie.base.interfaces import Clock, FencedError
from intertie.base.logs import logger
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.merkle import CompactRange, leaf_hash, verify_consistency
from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.log.receipt import Receipt, check_receipt
from intertie.billing.metering.log.tiles import WIDTH, Tile
from intertie.billing.metering.log.trust import Trust, open_checkpoint
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.shards import MIRROR_SHARD
from serverlib.blobs.archive import Archive
from serverlib.metering.tiles import TreeEdge, tiles_after_append
from serverlib.metering.witness import (
    WitnessDecision,
    WitnessKeys,
    decide,
    request_origin,
)
from serverlib.model.store import Change, Delete, Put, ShardCommit, Store

PAGE = 500
MAX_UNCOSIGNED = 100_000
"""Limit on entries beyond the last cosigned checkpoint. It must allow for a full push."""
RETRY_MS = 1_000
BAD_PROOF = 422

_log = logger(__name__)


@dataclass(slots=True)
class _Log:
    """Cached state of one log. `head` is None when it must be reloaded from the store."""

    origin: str
    lock: asyncio.Condition = field(default_factory=asyncio.Condition)
    head: LogHead | None = None
    edge: TreeEdge = field(default_factory=TreeEdge)
    fork: str = ""


class Mirror:
    """The mirror and witness of all metering logs.

    Args:
        store: Holds entries, tiles and heads.
        clock: Timestamps cosignatures.
        witness: The cosigning keys.
        log_keys: Returns the trusted keys of a log by origin, or nothing for an unknown log.
        on_fork: Called when a region presents two conflicting histories.
        on_corruption: Called when the stored copy does not match the cosigned checkpoint.
        max_uncosigned: Maximum number of entries beyond the last cosigned checkpoint.
        archive: Holds the pruned entries.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        witness: WitnessKeys,
        log_keys: Callable[[str], Sequence[NoteKey]],
        *,
        on_fork: Callable[[], None],
        on_corruption: Callable[[], None],
        max_uncosigned: int = MAX_UNCOSIGNED,
        archive: Archive | None = None,
    ) -> None:
        assert max_uncosigned > 0, "the limit must be positive"
        self._store = store
        self._reader = MirrorReader(store, archive)
        self._archive = archive
        self._max_uncosigned = max_uncosigned
        self._clock = clock
        self._witness = witness
        self._log_keys = log_keys
        self._on_fork = on_fork
        self._on_corruption = on_corruption
        self._logs: dict[str, _Log] = {}
        self._epoch = 0

    async def start(self) -> None:
        """Acquire the mirror's shard."""
        self._epoch = (await self._store.acquire(MIRROR_SHARD)).epoch

    async def head(self, origin: str) -> LogHead:
        """Return the current state of a log."""
        log = self._log(origin)
        async with log.lock:
            return self._for_readers(await self._load(log))

    async def wait_for_size(self, origin: str, size: int) -> LogHead:
        """Return the state of a log once it has published at least `size` entries."""
        log = self._log(origin)
        async with log.lock:
            while (head := await self._load(log)).published_size < size:
                await log.lock.wait()
            return self._for_readers(head)

    async def locate(self, origin: str, cursor: bytes) -> int:
        """Return the size of a reader's checkpoint. A restored mirror waits until it has caught up.

        Raises:
            IntertieError: INVALID_FIELD if it belongs to another log; LOG_FORK if it belongs to
                another history of this log.
        """
        try:
            seen = open_checkpoint(cursor, self._trust(origin)).checkpoint
        except MeteringError as exc:
            problem = f"is not a checkpoint of {origin} ({exc.code.value})"
            raise invalid("cursor", problem, remedy="Keep one cursor for each log.") from None
        await self.wait_for_size(origin, seen.size)
        with self._reporting_corruption(origin):
            root = await self._reader.root_at(origin, seen.size)
        if root != seen.root:
            message = f"cursor: the first {seen.size} entries of {origin} have another root."
            raise error(Reason.LOG_FORK, message, remedy="Keep the cursor as evidence of a fork.")
        return seen.size

    async def push(self, origin: str, start: int, entries: Sequence[bytes]) -> int:
        """Store entries from index `start` and return the size of the mirror. Idempotent.

        Raises:
            IntertieError: OFFSET_MISMATCH (with `expected_offset`) if `start` leaves a gap;
                LOG_FORK if the entries differ from cosigned ones; RATE_LIMITED if too many entries
                are not yet cosigned.
        """
        async with self._writing(origin) as log:
            head = await self._load(log)
            if start > head.mirrored or start < 0:
                raise error(
                    Reason.OFFSET_MISMATCH,
                    f"start: {start} is beyond the {head.mirrored} mirrored entries.",
                    remedy=f"Push from index {head.mirrored}.",
                    metadata={"expected_offset": str(head.mirrored)},
                )
            base = await self._first_new(log, head, start, entries)
            new_entries = entries[base - start :]
            if new_entries:
                self._check_uncosigned(origin, base + len(new_entries) - head.witnessed_size)
                await self._append(log, head, base, new_entries)
            return (await self._load(log)).mirrored

    async def add_checkpoint(self, body: bytes) -> WitnessDecision:
        """Handle an add-checkpoint request (C2SP tlog-witness)."""
        origin = request_origin(body)
        if not origin:
            return self._decide("", LogHead(), body)
        async with self._writing(origin) as log:
            head = await self._load(log)
            decision = self._decide(origin, head, body)
            if decision.state != head.witness:
                await self._store_checkpoint(log, head, decision)
            return decision

    async def entries(
        self, origin: str, start: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[bytes]]]:
        """Yield the published entries [start, end) in pages, each with its first index."""
        with self._reporting_corruption(origin):
            while start < end:
                page = await self._reader.entries(origin, start, min(end, start + PAGE))
                yield start, page
                start += len(page)

    async def verified_entries(
        self, origin: str, tree: CompactRange
    ) -> AsyncIterator[Sequence[bytes]]:
        """Yield the published entries that follow `tree`, in pages.

        Raises:
            IntertieError: LOG_CHANGED if the next page is not part of the cosigned tree.
        """
        head = await self.head(origin)
        if head.published_size <= tree.size:
            return
        with self._reporting_corruption(origin):
            signed = open_checkpoint(head.published, self._trust(origin)).checkpoint
            async for _, leaves in self.entries(origin, tree.size, signed.size):
                tree = tree.absorb(leaves)
                proof = await self._reader.consistency(origin, tree.size, signed.size)
                verify_consistency(tree.size, tree.root(), signed.size, signed.root, proof)
                yield leaves

    async def receipt(self, origin: str, seq: int) -> Receipt:
        """Return the inclusion proof of a published entry. Raises NOT_COSIGNED or LOG_CHANGED."""
        head = await self.head(origin)
        if not 0 <= seq < head.published_size:
            raise error(
                Reason.NOT_COSIGNED,
                f"{origin}: record {seq} is not covered by a cosigned log checkpoint yet.",
                remedy="Try again in a few seconds.",
                metadata={"published_size": str(head.published_size)},
            )
        with self._reporting_corruption(origin):
            proof = await self._reader.proof(origin, seq, head.published_size)
            (record,) = await self._reader.entries(origin, seq, seq + 1)
            receipt = Receipt(seq, tuple(proof), head.published, record)
            check_receipt(receipt.encode(), self._trust(origin))
            return receipt

    async def export(self, origin: str) -> None:
        """Copy the published entries to the archive. Calls must not overlap.

        Raises:
            IntertieError: LOG_CHANGED, CONFIG_INVALID or STORE_UNAVAILABLE.
        """
        assert self._archive is not None, "there is no archive"
        log = self._log(origin)
        head = await self.head(origin)
        trust = self._trust(origin)
        with self._reporting_corruption(origin):
            opened = open_checkpoint(head.published, trust)
            await export_log(self._reader, self._archive, trust, head.archived, opened)
        async with log.lock:
            after = replace(await self._load(log), archived=opened.checkpoint.size)
            await self._commit(log, after, log.edge, ())

    async def prune(self, origin: str, end: int) -> int:
        """Delete the archived entries before index `end` from the store. Return their number.

        Their full level 0 tiles are deleted too. Higher levels take 32 bytes per 256 entries.
        """
        log, count = self._log(origin), 0
        while True:
            async with log.lock:
                head = await self._load(log)
                seqs = range(head.pruned, min(end, head.archived, head.pruned + PAGE))
                if not seqs:
                    return count
                changes = [delete_entry(origin, seq) for seq in seqs]
                full = range(seqs.start // WIDTH, seqs.stop // WIDTH)
                changes += [Delete(TILE, tile_key(origin, Tile(0, index))) for index in full]
                await self._commit(log, replace(head, pruned=seqs.stop), log.edge, changes)
            count += len(seqs)

    def _for_readers(self, head: LogHead) -> LogHead:
        """Add a valid cosignature where the stored one is by a revoked key."""
        renewed = self._witness.renewed
        return replace(head, witnessed=renewed(head.witnessed), published=renewed(head.published))

    def _trust(self, origin: str) -> Trust:
        """Trust the log's keys only: they sign the root, and the witness key may have rotated."""
        return Trust(logs=tuple(self._log_keys(origin)))

    @contextmanager
    def _reporting_corruption(self, origin: str) -> Iterator[None]:
        """Report a verification failure as corruption of the mirror, not as a caller error."""
        try:
            yield
        except MeteringError as exc:
            _log.error("ALARM: a mirrored log was changed", origin=origin, error=exc.message)
            self._on_corruption()
            raise error(
                Reason.LOG_CHANGED,
                (
                    f"{origin}: the federation's copy does not match the cosigned checkpoint: "
                    f"{exc.message}."
                ),
                remedy=(
                    "Ask the federation's operator to follow 'A mirrored log was changed' in "
                    "docs/operate/runbooks.md."
                ),
                metadata={"origin": origin, "fault": exc.code.value},
            ) from exc

    def _check_uncosigned(self, origin: str, uncosigned: int) -> None:
        if uncosigned > self._max_uncosigned:
            raise error(
                Reason.RATE_LIMITED,
                f"entries: {origin} would have {uncosigned} entries that no log checkpoint "
                "covers; the "
                f"limit is {self._max_uncosigned}.",
                remedy="Get a log checkpoint cosigned, then push the remaining entries.",
                metadata={"limit": str(self._max_uncosigned)},
                retry_after_ms=RETRY_MS,
            )

    # --- writes ----------------------------------------------------------------------------------

    @asynccontextmanager
    async def _writing(self, origin: str) -> AsyncIterator[_Log]:
        """Lock a log. Store a fork that the caller finds, so that `bill reconcile` reports it."""
        log = self._log(origin)
        async with log.lock:
            try:
                yield log
            finally:
                fork, log.fork = log.fork, ""
                if fork:
                    head = replace(
                        await self._load(log), fork=fork, fork_ms=self._clock.now().utc_ms
                    )
                    await self._commit(log, head, log.edge, [])

    async def _first_new(
        self, log: _Log, head: LogHead, start: int, entries: Sequence[bytes]
    ) -> int:
        """Return the index of the first entry that is not already mirrored."""
        end = min(head.mirrored, start + len(entries))
        at = start
        while at < end:
            stored = await self._reader.entries(log.origin, at, min(end, at + PAGE))
            for leaf in stored:
                if leaf != entries[at - start]:
                    if at < head.witnessed_size:
                        raise self._fork_error(
                            log.origin, f"entry {at} differs from the cosigned entry"
                        )
                    return at
                at += 1
        return end

    async def _append(
        self, log: _Log, head: LogHead, base: int, new_entries: Sequence[bytes]
    ) -> None:
        edge = log.edge
        if base != head.mirrored:
            edge = await self._reader.edge_at(log.origin, base)
        hashes = [leaf_hash(leaf) for leaf in new_entries]
        after = base + len(new_entries)
        new_head = replace(head, mirrored=after)
        if base < head.witnessed_size <= after:
            reached = edge.range.extend(hashes[: head.witnessed_size - base])
            if reached.root() != head.witnessed_root:
                raise self._fork_error(
                    log.origin, f"entries up to {after} do not hash to the cosigned root"
                )
            new_head = _publish(new_head)
        edge, tiles = tiles_after_append(edge, hashes)
        changes: list[Change] = [
            put_entry(log.origin, seq, leaf) for seq, leaf in enumerate(new_entries, base)
        ]
        changes += [delete_entry(log.origin, seq) for seq in range(after, head.mirrored)]
        changes += [put_tile(log.origin, write) for write in tiles]
        await self._commit(log, new_head, edge, changes)

    def _decide(self, origin: str, head: LogHead, body: bytes) -> WitnessDecision:
        try:
            decision = decide(
                {origin: head.witness},
                # Only the newest key may sign. An older one may have been stolen.
                {origin: self._log_keys(origin)[-1:]} if origin else {},
                body,
                witness=self._witness.signer,
                other_keys=self._witness.trusted,
                time_s=self._clock.now().utc_ms // 1000,
            )
        except IntertieError as fork:
            self._alarm(origin, str(fork))
            raise
        # Validly signed, but inconsistent with the cosigned checkpoint.
        if decision.status == BAD_PROOF:
            self._alarm(origin, "the new checkpoint does not extend the cosigned one")
        return decision

    def _fork_error(self, origin: str, what: str) -> IntertieError:
        self._alarm(origin, what)
        return error(
            Reason.LOG_FORK,
            f"{origin}: {what}.",
            remedy="Stop the region's sequencer, and compare its log with the mirror.",
            metadata={"origin": origin},
        )

    def _alarm(self, origin: str, what: str) -> None:
        _log.error("ALARM: metering log fork", origin=origin, error=what)
        self._log(origin).fork = what
        self._on_fork()

    async def _store_checkpoint(self, log: _Log, head: LogHead, decision: WitnessDecision) -> None:
        state, edge = decision.state, log.edge
        after = replace(
            head,
            witnessed_size=state.size,
            witnessed_root=state.root,
            witnessed=state.signed,
        )
        changes: list[Change] = []
        if head.mirrored >= state.size:
            if await self._root_at(log, state.size) == state.root:
                after = _publish(after)
            # The entries pushed earlier do not match. Drop them, and the region pushes again.
            else:
                base = min(head.mirrored, head.witnessed_size)
                changes = [delete_entry(log.origin, seq) for seq in range(base, head.mirrored)]
                edge = await self._reader.edge_at(log.origin, base)
                after = replace(after, mirrored=base)
        await self._commit(log, after, edge, changes)

    async def _commit(
        self, log: _Log, head: LogHead, edge: TreeEdge, changes: Sequence[Change]
    ) -> None:
        log.head = None  # Invalidate the cache until the commit is confirmed.
        log.lock.notify_all()
        put = Put(HEAD, log.origin, encode(head))
        try:
            await self._store.commit([ShardCommit(MIRROR_SHARD, self._epoch, 0, [*changes, put])])
        except FencedError:
            await self.start()  # Reacquire the shard. The next call reloads the log.
            raise
        log.head, log.edge = head, edge

    # --- reads -----------------------------------------------------------------------------------

    def _log(self, origin: str) -> _Log:
        return self._logs.setdefault(origin, _Log(origin))

    async def _root_at(self, log: _Log, size: int) -> bytes:
        if size == log.edge.size:  # A region usually signs exactly what it has just pushed.
            return log.edge.range.root()
        return await self._reader.root_at(log.origin, size)

    async def _load(self, log: _Log) -> LogHead:
        if log.head is None:
            head = await self._reader.head(log.origin)
            log.edge = await self._reader.edge_at(log.origin, head.mirrored)
            log.head = head
        return log.head


def _publish(head: LogHead) -> LogHead:
    assert head.mirrored >= head.witnessed_size, "entries are missing"
    return replace(head, published=head.witnessed, published_size=head.witnessed_size)
