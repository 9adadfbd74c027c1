"""Purge expired request IDs, finished runs, archived records and unreferenced blobs."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container, Iterator

from intertie.base.codec import decoder
from intertie.base.interfaces import Clock, Store
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.inputs import digest_of, items_of, uploaded_digests
from intertie.model.names import order_at_ms
from regional.adapters.copies.rows import COPY, blobs_of_copy, decode_copy
from regional.adapters.payloads import PayloadStore
from regional.adapters.snapshots import KEPT, Snapshots, files_of
from regional.config import Config, RetentionSection
from regional.domain.events import PurgeRuns
from regional.domain.rows import DONE, LISTED, PREPARATION, PREPARED, REQUESTS, RUN, SHARD, UNFENCED
from regional.domain.runs.run import RegionRun
from regional.metering.publisher import Publisher
from regional.metering.store import LogStore
from serverlib.blobs.collector import BlobCollector
from serverlib.blobs.store import BlobStore
from serverlib.config import UPLOAD_TIMEOUT_MS
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.request_ids import Retention
from serverlib.store.sweeper import Sweeper

BATCH_SIZE = 500
"""Maximum rows per commit, so that purging delays other work by at most one batch."""
PAUSE_S = 0.05

NeededCheckpoints = Callable[[Collection[tuple[str, int]]], Awaitable[set[tuple[str, int]]]]
"""Returns the runs, by task name and number, whose checkpoint or outputs a live task needs."""

_log = logger(__name__)
_decode = decoder(RegionRun)


class RunRetention:
    """Purges runs that ended more than `retention_ms` ago, which releases their logs and outputs.

    Rows are scanned in order of task creation, up to the cutoff. Usage stays in the metering log.
    A run stays for as long as an unfinished task needs its checkpoint or reads its outputs.
    """

    def __init__(
        self, commit_loop: CommitLoop, clock: Clock, retention_ms: int, needed: NeededCheckpoints
    ) -> None:
        assert retention_ms > 0, "retention must be positive"
        self._commit_loop = commit_loop
        self._clock = clock
        self._retention_ms = retention_ms
        self._needed = needed

    async def sweep(self) -> int:
        """Purge all expired runs and return their number."""
        await self._sweep(PREPARED)
        return await self._sweep(DONE)

    async def _sweep(self, kind: str) -> int:
        before_ms = self._clock.now().utc_ms - self._retention_ms
        after, purged = "", 0
        while True:
            rows = await self._commit_loop.store.list_rows(
                kind, LISTED, after=after, before=order_at_ms(before_ms), limit=BATCH_SIZE
            )
            runs = [_decode(row.body) for row in rows]
            expired = await self._unneeded([r for r in runs if r.result.ended_ms < before_ms])
            if expired:
                await self._purge(expired)
                purged += len(expired)
            if len(rows) < BATCH_SIZE:
                return purged
            after = rows[-1].ord
            await asyncio.sleep(PAUSE_S)

    async def _unneeded(self, runs: list[RegionRun]) -> tuple[RegionRun, ...]:
        # Only some ranks of a gang may have the checkpoint in their rows, but all rows are read.
        kept = {
            (run.task, run.token.epoch.n)
            for run in runs
            if not (run.native or run.preparation)
            and (run.checkpoint or run.passed_over or run.result.outputs or run.resources.nodes > 1)
        }
        try:
            kept = await self._needed(kept) if kept else kept
        except IntertieError as exc:
            _log.warning("expired checkpoints are kept for now", error=exc.message)
        return tuple(run for run in runs if (run.task, run.token.epoch.n) not in kept)

    async def _purge(self, expired: tuple[RegionRun, ...]) -> None:
        await self._commit_loop.call(
            lambda correlation_id: PurgeRuns(correlation_id=correlation_id, runs=expired)
        )


async def prune_log(
    log: LogStore, publisher: Publisher, clock: Clock, retention: RetentionSection
) -> int:
    """Delete the old records that the federation has archived, and return their number."""
    now_ms, oldest_ms = clock.now().utc_ms, await log.oldest_ms()
    before_ms = now_ms - retention.records
    if oldest_ms is None or oldest_ms >= before_ms or not publisher.cosigned_size:
        return 0
    # A run's record IDs reject duplicates for as long as the region keeps the run.
    return await log.prune(
        await publisher.archived_size(),
        before_ms=before_ms,
        claims_before_ms=now_ms - retention.runs,
    )


class BlobReferences:
    """Decides which blobs can be deleted.

    A live run needs its files, data and checkpoint. A finished run needs its logs, its outputs and
    both checkpoint snapshots, from which a task may resume. A snapshot that a user has asked for is
    needed too. Reading a blob renews it, and a deleted input is fetched from the federation again.

    Runs are scanned once per sweep. A new cutoff time identifies a new sweep.
    """

    def __init__(self, store: Store, blobs: BlobStore) -> None:
        self._store = store
        self._blobs = blobs
        self._scanned_cutoff_ms = -1
        self._needed: frozenset[bytes] = frozenset()

    async def try_release(self, sha256: str, before_utc_ms: int) -> bool:
        """Return whether a blob is unneeded and unused since the cutoff. Hold the blob's lock."""
        if before_utc_ms != self._scanned_cutoff_ms:
            self._needed = await self._all_needed()
            self._scanned_cutoff_ms = before_utc_ms
        if bytes.fromhex(sha256) in self._needed:
            return False
        return await self._blobs.is_older_than(sha256, before_utc_ms)

    async def _all_needed(self) -> frozenset[bytes]:
        needed = await self.needed()
        # After the runs, so that a snapshot that is requested meanwhile is in one of the scans.
        async for row in self._store.scan(SHARD, KEPT):
            needed.update([row.key], await files_of(self._blobs, row.key))
        return frozenset(bytes.fromhex(sha256) for sha256 in needed)

    async def needed(self) -> set[str]:
        """Return the blobs that runs and copies need now."""
        needed = await self._references(self._runs(), with_inputs=False)
        return needed | await self._of_copies(lambda _: True)

    async def _of_copies(self, is_selected: Callable[[str], bool]) -> set[str]:
        digests: set[str] = set()
        async for row in self._store.scan(SHARD, COPY):
            if is_selected((copy := decode_copy(row.body)).task):
                digests.update(await blobs_of_copy(copy, self._blobs))
        return digests

    async def of_tasks(self, tasks: Container[str]) -> tuple[set[str], set[str]]:
        """Return the blobs and payloads of these tasks, and those of all other tasks."""
        own = (run async for run in self._runs(PREPARED) if run.task in tasks)
        others = (run async for run in self._runs(PREPARED) if run.task not in tasks)
        return (
            await self._references(own, with_inputs=True)
            | await self._of_copies(tasks.__contains__),
            await self._references(others, with_inputs=True)
            | await self._of_copies(lambda task: task not in tasks),
        )

    async def _runs(self, *more_kinds: str) -> AsyncIterator[RegionRun]:
        for kind in (RUN, DONE, UNFENCED, PREPARATION, *more_kinds):
            async for row in self._store.scan(SHARD, kind):
                yield _decode(row.body)

    async def _references(self, runs: AsyncIterator[RegionRun], *, with_inputs: bool) -> set[str]:
        needed: set[str] = set()
        manifests: set[str] = set()
        async for run in runs:
            needed.update(_direct_references(run))
            manifests.update(file.chunk_list for file in run.result.outputs if file.chunk_list)
            if with_inputs:
                needed.update(uploaded_digests(run.spec))
                # Nodes know an unpacked directory by this digest.
                needed.update(digest_of(item) for _, item in items_of(run.spec))
                needed.update([run.spec.payload.sha256] if run.spec.payload else ())
            for ref in filter(None, (run.checkpoint, run.passed_over)):
                manifests.update(*(s.manifests for s in ref.snapshots))
        for manifest in manifests:
            needed.update(await files_of(self._blobs, manifest))
        return (needed | manifests) - {""}


def _direct_references(run: RegionRun) -> Iterator[str]:
    """Yield the digests that a run references directly."""
    for file in (*run.result.logs, *run.result.outputs):
        yield file.sha256
    if run.is_live:
        yield from uploaded_digests(run.spec)


def make_sweepers(
    config: Config,
    commit_loop: CommitLoop,
    blobs: BlobStore,
    payloads: PayloadStore,
    snapshots: Snapshots,
    needed: NeededCheckpoints,
    clock: Clock,
) -> tuple[Sweeper, ...]:
    """Create the sweepers of a region, without starting them."""
    references = BlobReferences(commit_loop.store, blobs)

    async def release(sha256: str, before_utc_ms: int) -> bool:
        # An upload may reference the blob while the runs are scanned, so check payloads last.
        return await references.try_release(sha256, before_utc_ms) and not payloads.has_file(sha256)

    async def sweep_uploads() -> int:
        abandoned = await payloads.expire()
        before_ms = clock.now().utc_ms - UPLOAD_TIMEOUT_MS
        return sum([await collector.collect(sha256, before_ms) for sha256 in abandoned])

    async def sweep_blobs() -> int:
        # In sequence, because `references` scans all runs whenever the cutoff changes.
        return await snapshots.sweep(collector.collect) + await collector.sweep()

    collector = BlobCollector(
        blobs,
        clock,
        upload_ms=UPLOAD_TIMEOUT_MS,
        keep_ms=config.blob.retention,
        release_blob=release,
    )
    return (
        Sweeper("request ids", Retention(commit_loop.store, clock, REQUESTS).sweep),
        Sweeper(
            "ended runs", RunRetention(commit_loop, clock, config.retention.runs, needed).sweep
        ),
        Sweeper("unclaimed uploads", sweep_uploads, config.blob.gc_interval / 1000),
        Sweeper("blobs", sweep_blobs, config.blob.gc_interval / 1000),
    )
