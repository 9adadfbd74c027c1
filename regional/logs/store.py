"""Store the log of each rank while it runs.

A small block becomes a row of the database, because a row costs far less than a blob. When a
rank's rows exceed a mebibyte, and when it ends, they become a segment in the blob store. The
blobs have a reference below `TASK/results/N/`, so they are counted, copied and deleted as results.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from weakref import WeakValueDictionary

from intertie.base.codec import decoder, encode_body
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.task import StoredFile
from intertie.model.task_logs import (
    MAX_STORED_BYTES,
    STREAMS,
    LogBlock,
    LogPosition,
    join_blocks,
    single_span,
)
from intertie.model.token import Token
from regional.domain.rows import DONE, RUN, SHARD
from regional.domain.runs.run import RegionRank
from regional.logs.segments import (
    MAX_SEGMENTS,
    LogSegment,
    excess_segments,
    index_path,
    with_ordered_times,
)
from regional.storage.task_data import LOG, RESULTS, id_of, task_of
from serverlib.blobs.references import Reference, StorageClass
from serverlib.blobs.space import SMALL_BYTES, StoreSpace
from serverlib.blobs.store import uninterrupted
from serverlib.model.store import Change, Delete, Put, Row

HEAD, BLOCK, SEGMENT = "log_head", "log_block", "log_segment"
"""Row kinds. The scope of blocks and segments is the key of their rank."""
_OPEN = "open"
"""The scope of the heads that are not sealed."""
_ROW_BYTES = 256
"""What a row counts in addition to its block. This bounds the number of rows."""
_STORE_SHARE = 20
"""A flood of output must not fill a small store, so one log gets at most this fraction."""
_MIN_LIMIT_BYTES = 32 << 20
_PAGE = 2_048


class RankLogHead(Value, frozen=True, kw_only=True):
    """The state of one rank's log.

    Attributes:
        placement: The token of the placement that wrote last, on `node`.
        received: How much of that placement's output the log has.
        is_complete: Whether that placement has sent its last block.
        is_sealed: Whether the rank has ended, and all of its log is in segments.
        is_within_line: Whether the last line of stderr has no end.
        segments_end: Where the segments end, and the blocks in rows begin.
    """

    placement: Token | None = None
    node: str = ""
    received: LogPosition = LogPosition()
    is_complete: bool = False
    is_sealed: bool = False
    is_within_line: bool = False
    end: LogPosition = LogPosition()
    last_ms: int = 0
    row_bytes: int = 0
    segments_end: LogPosition = LogPosition()
    segment_bytes: int = 0
    segment_count: int = 0

    def received_from(self, rank: RegionRank) -> LogPosition:
        """Return how much the log has of a rank's current placement."""
        return self.received if self.placement == rank.token else LogPosition()

    def accepts(self, sender: RegionRank, current: RegionRank) -> bool:
        """Return whether a placement may write. A replaced one may until the next has written."""
        if self.placement == sender.token:
            return self.node == sender.node
        is_newer = self.placement is None or self.placement < sender.token
        return is_newer and sender.node == current.node and sender.token <= current.token


_decode_head = decoder(RankLogHead)
_decode_block = decoder(LogBlock)
_decode_segment = decoder(LogSegment)
_decode_rank = decoder(RegionRank)


class RunLogs:
    """The logs of the region's own runs. Call `load` first. Methods raise StoreUnavailableError.

    Args:
        space: The blob store, with its references and its database.
        committed: Returns the committed row of an open rank, given its key.
        retention_ms: How long a log stays after its run has ended.
    """

    def __init__(
        self, space: StoreSpace, committed: Callable[[str], object], retention_ms: int
    ) -> None:
        self._space = space
        self.references = space.references
        self._store = space.references.store
        self._committed = committed
        self._retention_ms = retention_ms
        self._open: dict[str, None] = {}
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def load(self) -> None:
        """Find the logs that were not sealed before a restart."""
        self._open = dict.fromkeys(row.key for row in await self._rows(HEAD, _OPEN))

    def lock(self, key: str) -> asyncio.Lock:
        """Return the lock to hold while several rows of a rank's log are read or changed."""
        return self._locks.setdefault(key, asyncio.Lock())

    def live_rank(self, key: str) -> RegionRank | None:
        """Return a rank unless it has ended."""
        rank = self._committed(key)
        return rank if isinstance(rank, RegionRank) and rank.is_live else None

    async def head(self, key: str) -> RankLogHead:
        """Return the state of a rank's log. It has no `placement` if nothing was received."""
        body = await self._store.get(SHARD, HEAD, key)
        return RankLogHead() if body is None else _decode_head(body)

    async def segments(self, key: str) -> list[LogSegment]:
        """Return the segments of a rank in order."""
        return [_decode_segment(row.body) for row in await self._rows(SEGMENT, key)]

    async def last_blocks(self, key: str, count: int) -> list[LogBlock]:
        """Return the newest of the blocks that are not in a segment yet, in order."""
        rows = await self._store.list_rows(BLOCK, key, limit=count, descending=True)
        return [_decode_block(row.body) for row in reversed(rows)]

    async def append(
        self,
        rank: RegionRank,
        received: LogPosition,
        block: LogBlock,
        *,
        skew_ms: int = 0,
        is_last: bool = False,
    ) -> RankLogHead:
        """Store the next block of a rank's placement, and return the new state.

        Args:
            rank: Has the token and the node of the sender.
            received: What the sender assumes that the log has. If it is wrong, nothing is stored.
            block: Its offsets count from the start of the placement.
            skew_ms: How far the sender's clock is ahead.
            is_last: Whether the placement has no more output.

        Raises:
            IntertieError: QUOTA_EXCEEDED if the store is full; INVALID_FIELD for a bad index;
                NOT_FOUND if the rank has ended, or a later placement has written.
        """

        async def store(block: LogBlock) -> RankLogHead:
            head = await self.head(rank.key)
            current = self.live_rank(rank.key)
            if current is None or not head.accepts(rank, current):
                raise error(Reason.NOT_FOUND, f"The region has no such run on {rank.node}.")
            if received != head.received_from(rank):
                return head
            self._open[rank.key] = None
            reference = self._reference(rank)
            size = head.row_bytes + block.size + _ROW_BYTES
            if is_last or size > SMALL_BYTES or block.start != received:
                try:
                    await self._space.admit(reference, size)
                except IntertieError:
                    # `seal` marks a missing end only if the head says that more was to come.
                    if head.placement != rank.token and (head.is_complete or not head.placement):
                        await self._append(rank, head, LogBlock(start=received))
                    raise
                self._space.release(reference)
            block = with_ordered_times(block, skew_ms, max(1, head.last_ms), self._now_ms())
            return await self._append(rank, head, block, is_last=is_last)

        return await self._locked(rank.key, partial(store, block))

    async def _locked(self, key: str, change: Callable[[], Awaitable[RankLogHead]]) -> RankLogHead:
        """A commit can outlive a cancelled caller, so the lock must too."""

        async def run() -> RankLogHead:
            async with self.lock(key):
                return await change()

        return await uninterrupted(run())

    async def _append(
        self, rank: RegionRank, head: RankLogHead, block: LogBlock, *, is_last: bool = False
    ) -> RankLogHead:
        if head.placement != rank.token:
            head = await self._begin_placement(rank, head, block)
        start = head.end + block.start - head.received
        if start != head.end:  # A segment has no gap.
            head = await self._write_segment(rank, head)
        head = changed(head, received=block.end, is_complete=is_last, is_sealed=False)
        return await self._write(rank, head, changed(block, start=start))

    async def _begin_placement(
        self, rank: RegionRank, old: RankLogHead, first: LogBlock
    ) -> RankLogHead:
        head = changed(
            old, placement=rank.token, node=rank.node, received=LogPosition(), is_complete=False
        )
        has_run = rank.billing.earlier_run_ms > rank.billing.earlier_overhead_ms
        if not (old.placement or has_run):
            return head
        text = f"run {rank.token.epoch.n} was restarted in its region, on {rank.node}"
        if not old.is_complete:
            text += "; the last output before that may be missing"
        return await self._write_marker(rank, head, text, first.first_ms)

    async def _write_marker(
        self, rank: RegionRank, head: RankLogHead, text: str, time_ms: int
    ) -> RankLogHead:
        line = f"[intertie: {text}]\n".encode()
        if head.is_within_line:
            line = b"\n" + line
        block = single_span(head.end, "stderr", line, max(head.last_ms, time_ms or self._now_ms()))
        return await self._write(rank, head, block)

    async def _write(self, rank: RegionRank, head: RankLogHead, block: LogBlock) -> RankLogHead:
        """Commit a block together with the head."""
        changes = []
        if block.stderr:
            head = changed(head, is_within_line=not block.stderr.endswith(b"\n"))
        if block.size:
            row_bytes = head.row_bytes + block.size + _ROW_BYTES
            head = changed(head, end=block.end, last_ms=block.last_ms, row_bytes=row_bytes)
            if row_bytes > SMALL_BYTES:
                return await self._write_segment(rank, head, block)
            changes.append(_put_part(BLOCK, rank.key, block))
        await self.references.commit([*changes, _put_head(rank.key, head)])
        return head

    async def _write_segment(
        self, rank: RegionRank, head: RankLogHead, *new: LogBlock
    ) -> RankLogHead:
        """Replace the blocks in rows, and any new one, by a segment. Commit it with the head."""
        rows = await self._rows(BLOCK, rank.key)
        changes: list[Change] = [Delete(BLOCK, row.key) for row in rows]
        if blocks := [*(_decode_block(row.body) for row in rows), *new]:
            segment = await self._put_blobs(rank, join_blocks(blocks))
            changes.append(_put_part(SEGMENT, rank.key, segment))
            head = changed(
                head,
                row_bytes=0,
                segments_end=segment.end,
                segment_bytes=head.segment_bytes + segment.size,
                segment_count=head.segment_count + 1,
            )
        await self.references.commit([*changes, _put_head(rank.key, head)])
        return await self._trim(rank, head)

    async def _put_blobs(self, rank: RegionRank, block: LogBlock) -> LogSegment:
        reference = self._reference(rank)
        blobs = self.references.blobs.of(rank.project)

        async def record(sha256: str, size: int) -> None:
            await self.references.add(reference, {sha256: size})

        files = []
        contents = {"stdout": block.stdout, "stderr": block.stderr, index_path(block): block.index}
        for path, data in contents.items():
            if data:
                sha256 = await blobs.put(data, reference.key, record)
                start = block.start.offset(path) if path in STREAMS else 0
                files.append(StoredFile(path=path, sha256=sha256, size=len(data), start=start))
        return LogSegment(
            start=block.start, end=block.end, last_ms=block.last_ms, files=tuple(files)
        )

    async def _trim(self, rank: RegionRank, head: RankLogHead) -> RankLogHead:
        """Drop the middle of a log that exceeds its limits. Readers see the gap in the offsets."""
        capacity, _ = await self._space.measure()
        max_bytes = min(MAX_STORED_BYTES, max(_MIN_LIMIT_BYTES, capacity // _STORE_SHARE))
        max_count = MAX_SEGMENTS // (rank.resources.nodes - 1 if rank.rank else 1)
        if head.segment_bytes <= max_bytes and head.segment_count <= max_count:
            return head
        segments = await self.segments(rank.key)
        dropped = set(excess_segments(segments, max_bytes, max_count))
        kept = [each for each in segments if each not in dropped]
        head = changed(head, segment_bytes=sum(each.size for each in kept), segment_count=len(kept))
        deletes = [Delete(SEGMENT, f"{rank.key}/{_order(each)}") for each in dropped]
        await self.references.commit([*deletes, _put_head(rank.key, head)])
        await self.references.update(self._reference(rank), _digests(dropped) - _digests(kept))
        return head

    async def seal(self, rank: RegionRank) -> RankLogHead:
        """Move the rest of an ended rank's log to the blob store, and mark a missing end.

        That rest was acknowledged and is small, so it does not wait for space.
        """

        async def store() -> RankLogHead:
            head = await self.head(rank.key)
            if head.is_sealed or not head.placement:
                return head
            if not head.is_complete:
                text = f"the last output of run {rank.token.epoch.n} may be missing: "
                text += "its node was lost, or the region was full"
                if rank.variant_spec.run.build is not None and not rank.placement.started_ms:
                    text += ", or the run was stopped during its build"
                head = changed(head, is_complete=True)
                head = await self._write_marker(rank, head, text, rank.result.ended_ms)
            reference = self._reference(rank)
            await self.references.update(reference, expires_ms=reference.expires_ms)
            return await self._write_segment(rank, changed(head, is_sealed=True))

        return await self._locked(rank.key, store)

    async def seal_ended(self) -> int:
        """Seal the logs of the ranks that have ended. Return 0, because nothing is deleted."""
        for key in [key for key in self._open if self.live_rank(key) is None]:
            if not self.references.may_collect(project_of(key)):
                continue
            # If this log fails, the next call begins with the logs after it.
            self._open[key] = self._open.pop(key)
            body = await self._store.get(SHARD, RUN, key) or await self._store.get(SHARD, DONE, key)
            if body is None:
                await self.delete(key)
            elif (rank := _decode_rank(body)).is_live:
                continue
            else:
                await self.seal(rank)
            del self._open[key]
        return 0

    async def files(self, rank: RegionRank) -> list[StoredFile]:
        """Return the blobs of a rank's log for a copy. A live rank has none."""
        files: Iterable[StoredFile] = rank.result.logs
        if not rank.is_live and (await self.seal(rank)).placement:
            files = [file for each in await self.segments(rank.key) for file in each.files]
        return [changed(file, rank=rank.rank) for file in files]

    async def renew(self, due: Sequence[Reference]) -> None:
        """Keep the log of a live rank from expiring, however long it prints nothing."""
        tasks = {task_of(each) for each in due if LOG in each.name}
        for key in list(self._open) if tasks else ():
            if (rank := self.live_rank(key)) and rank.task in tasks:
                reference = self._reference(rank)
                await self.references.update(reference, expires_ms=reference.expires_ms)

    async def delete(self, key: str) -> None:
        """Delete the rows of a rank's log. Its blobs go with their reference."""
        async with self.lock(key):
            if (await self.head(key)).placement:
                rows = [*await self._rows(BLOCK, key), *await self._rows(SEGMENT, key)]
                deletes = [Delete(row.kind, row.key) for row in rows]
                await self.references.commit([*deletes, Delete(HEAD, key)])

    def _reference(self, rank: RegionRank) -> Reference:
        n = rank.token.epoch.n
        name = f"{RESULTS}{n}{LOG}{rank.token.epoch.generation}/{rank.rank}"
        reference = self.references.new(
            rank.project, id_of(rank.task), name, StorageClass.RESULT, self._retention_ms
        )
        return changed(reference, run=n)

    def _now_ms(self) -> int:
        return self.references.clock.now().utc_ms

    async def _rows(self, kind: str, scope: str) -> list[Row]:
        rows: list[Row] = []
        while True:
            after = rows[-1].ord if rows else ""
            page = await self._store.list_rows(kind, scope, after=after, limit=_PAGE)
            rows += page
            if len(page) < _PAGE:
                return rows


def _order(part: LogBlock | LogSegment) -> str:
    return f"{part.start.offset():020d}"


def _put_part(kind: str, key: str, part: LogBlock | LogSegment) -> Put:
    return Put(kind, f"{key}/{_order(part)}", encode_body(part), key, _order(part))


def _put_head(key: str, head: RankLogHead) -> Put:
    return Put(HEAD, key, encode_body(head), _OPEN, "" if head.is_sealed else key)


def _digests(segments: Iterable[LogSegment]) -> set[str]:
    return {file.sha256 for segment in segments for file in segment.files}
