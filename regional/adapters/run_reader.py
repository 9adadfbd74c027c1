"""Read logs, outputs and checkpoints, for the gateway and for the federation's relay.

Log offsets are absolute, and a negative offset counts from the end. A size-limited log drops old
bytes, so a response may start after the requested offset.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Sequence,
)
from functools import partial

import msgspec

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.gateway import MAX_REPORT_BYTES, REPORT
from intertie.model.member_outputs import MEMBERS_STREAM
from intertie.model.names import project_of
from intertie.model.partners import federation_of, unqualified_task
from intertie.model.pool_overview import (
    DEVICE_USE_STREAM,
    OVERVIEW_STREAM,
)
from intertie.model.run_update import RunUpdate
from intertie.model.storage import STORAGE_STREAM
from intertie.model.task import StoredFile
from intertie.model.task_logs import COMBINED, STREAMS
from intertie.wire.reports import decode_report
from intertie.wire.status import STORAGE
from regional.adapters.copies.rows import StoredCopy, constraints_of_copy, copy_name, copy_of
from regional.adapters.egress import RegionEgress
from regional.adapters.member_reader import MemberReader
from regional.domain.runs.gangs import build_update
from regional.domain.runs.record import record_of
from regional.domain.runs.redaction import proof_salt
from regional.domain.runs.run import RegionRank
from regional.logs.reader import ReadFromNode, RunLogReader
from regional.logs.store import RunLogs
from regional.storage.task_data import (
    IMPORT,
    PINNED,
    READER,
    RESULTS,
    TaskData,
    id_of,
    stored_ranks,
)
from serverlib.blobs.references import Reference, StorageClass
from serverlib.blobs.root import blob_not_found
from serverlib.blobs.store import BlobStore
from serverlib.blobs.usage import storage_report
from serverlib.model.federation_session import ByteChunk, ReadBytes
from serverlib.model.store import Store
from serverlib.runtime.fair_limit import FairLimit

MAX_CHUNK = 512 << 10
MAX_WAIT_MS = 30_000
MAX_READS = 1_024
"""Maximum number of concurrent reads. One project can have half of them."""
READ_LEASE_MS = 600_000
"""How long a snapshot stays for a reader after its last request."""
PAUSE_S = 0.1
"""Delay after an empty chunk. A node answers at once when the process has exited."""

_log = logger(__name__)


class RunReader:
    """Serves ReadBytes requests. The federation has already authorized the reader.

    Args:
        store: Holds the runs.
        data: The references of tasks. A blob is sent only if one of the task's has it.
        logs: The logs of the region's own runs.
        read_from_node: Asks a node for the newest output of a run.
        egress: Checks residency.
        describe_pool: Answers the requests for the overview and for the use of devices.
    """

    def __init__(
        self,
        store: Store,
        data: TaskData,
        logs: RunLogs,
        read_from_node: ReadFromNode,
        egress: RegionEgress,
        describe_pool: Callable[[ReadBytes], Awaitable[bytes]],
    ) -> None:
        self._describe_pool = describe_pool
        self._store = store
        self._data = data
        self._references = data.references
        self._logs = logs
        self._log_reader = RunLogReader(logs, read_from_node, self._reference_with)
        self._egress = egress
        self._members = MemberReader(data.references, egress)
        self._limit = FairLimit(MAX_READS, "reads in progress in this region")

    async def read(self, request: ReadBytes) -> ByteChunk:
        """Return the requested chunk. Errors are returned in the message, not raised."""
        try:
            with self._limit.slot(project_of(request.task)):
                if request.stream == STORAGE_STREAM:
                    return _chunk(request, await self._storage(request.task), 0, final=True)
                if request.stream in (OVERVIEW_STREAM, DEVICE_USE_STREAM):
                    return _chunk(request, await self._describe_pool(request), 0, final=True)
                return await self._read(request)
        except IntertieError as exc:
            return error_chunk(request, exc.reason, exc.message)
        except StoreUnavailableError:
            return error_chunk(
                request, Reason.STORE_UNAVAILABLE, "The region's store is unavailable."
            )
        except Exception:  # noqa: BLE001 - it would end the session that all tasks share
            _log.exception("could not read a run's data", task=request.task)
            return error_chunk(request, Reason.INTERNAL, "The region had an internal error.")

    async def _storage(self, name: str) -> bytes:
        """Only the own federation can ask without a project. It does not learn of partners."""
        report = await storage_report(self._references, name, lambda each: not federation_of(each))
        return STORAGE.to_pb(report).SerializeToString()

    async def stream(self, request: ReadBytes) -> AsyncGenerator[ByteChunk]:
        """Yield chunks up to the end. With `wait_ms`, follow a log until its run ends."""
        if request.checkpoint_blob or request.result_blob:
            blob, check_egress = await self._find_blob(request)
            offset = request.offset
            async for data in self._blobs(request).read(blob.sha256, offset):
                check_egress()
                yield _chunk(request, data, offset, final=False)
                offset += len(data)
            return
        while True:
            chunk = await self._read(request)
            if chunk.data:
                yield chunk
            if chunk.final or not (chunk.data or request.wait_ms):
                return
            request = changed(request, offset=chunk.next_offset)
            if not chunk.data:
                await asyncio.sleep(PAUSE_S)

    async def report(self, task: str, n: int) -> RunUpdate:
        """Return the report of a run as a copy of its results has it. Raises NOT_FOUND."""
        request = _local_request(task, n)
        if (copy := await self._results_copy(request)) is not None:
            data = await self._blobs(request).get(copy.report, MAX_REPORT_BYTES)
            return decode_report(data)
        return await self._report_for_copy(await self._ranks(request))

    async def _report_for_copy(self, ranks: Sequence[RegionRank]) -> RunUpdate:
        logs = [file for rank in ranks for file in await self._logs.files(rank)]
        return changed(_report(ranks), logs=tuple(logs), proof_salt=proof_salt(ranks[0]))

    async def result(self, task: str, n: int, sha256: str, offset: int) -> AsyncGenerator[bytes]:
        """Stream a blob of a run's results for use within this region. Raises NOT_FOUND."""
        request = _local_request(task, n)
        await self._reference_with(request, sha256)
        async for data in self._blobs(request).read(sha256, offset):
            yield data

    async def _read(self, request: ReadBytes) -> ByteChunk:
        if request.checkpoint_blob and request.limit < 1:
            await self._keep_snapshot(
                request, await self._reference_with(request, request.checkpoint_blob)
            )
            return _chunk(request, b"", 0, final=True)
        if request.limit < 1:
            raise invalid("limit", "must be at least 1")
        request = changed(
            request, limit=min(request.limit, MAX_CHUNK), wait_ms=min(request.wait_ms, MAX_WAIT_MS)
        )
        if request.checkpoint_blob or request.result_blob:
            blob, _ = await self._find_blob(request)
            return await self._read_blob(blob, request)
        if request.stream == MEMBERS_STREAM:
            return _chunk(request, await self._members.read(request), 0, final=True)
        if request.stream not in (*STREAMS, COMBINED, REPORT):
            raise invalid("stream", f"{request.stream[:40]!r} is not stdout, stderr or combined")
        if (copy := await self._results_copy(request)) is not None:
            return await self._read_copied(copy, request)
        return await self._read_own(request)

    async def _read_copied(self, copy: StoredCopy, request: ReadBytes) -> ByteChunk:
        self._egress.check_copy(request.task, constraints_of_copy(copy), request)
        if request.stream == REPORT:
            return await self._read(changed(request, result_blob=copy.report))

        async def files() -> list[StoredFile]:
            report = await self.report(request.task, request.run)
            return [file for file in report.logs if file.rank == request.rank]

        return await self._log_reader.read_files((copy.report, request.rank), files, request)

    async def _read_own(self, request: ReadBytes) -> ByteChunk:
        run = await self._find_run(request)
        self._egress.check(run, request)
        if request.stream == REPORT:
            ranks = await self._ranks(request)
            update = await self._report_for_copy(ranks) if request.for_copy else _report(ranks)
            report = msgspec.json.encode(update)
            start = request.offset if request.offset >= 0 else max(0, len(report) + request.offset)
            data = report[start : start + request.limit]
            return _chunk_of_file(request, data, start, len(report))
        chunk = await self._log_reader.read(run, request)
        if run.is_live and self._logs.live_rank(run.key) is None:  # It has ended meanwhile.
            return await self._log_reader.read(await self._find_run(request), request)
        return chunk

    async def _find_run(self, request: ReadBytes) -> RegionRank:
        """Return the committed state of the requested run and rank, live or finished."""
        return next(rank for rank in await self._ranks(request) if rank.rank == request.rank)

    async def _ranks(self, request: ReadBytes) -> list[RegionRank]:
        ranks = await stored_ranks(self._store, request.task, request.run or -1)
        ranks = [rank for rank in ranks if rank.token.epoch == ranks[-1].token.epoch]
        if any(rank.rank == request.rank for rank in ranks):
            return ranks
        rank = f"rank {request.rank} of " if request.rank else ""
        raise error(
            Reason.NOT_FOUND,
            f"This region has no {rank}run {request.run} of {request.task}.",
            remedy="List the runs of the task.",
        )

    def _blobs(self, request: ReadBytes) -> BlobStore:
        return self._references.blobs.of(project_of(request.task))

    async def _results_copy(self, request: ReadBytes) -> StoredCopy | None:
        path = f"{id_of(request.task)}/{copy_name(request.run)}"
        reference = await self._references.get(project_of(request.task), path)
        return copy_of(reference) if reference and request.run else None

    async def _reference_with(
        self, request: ReadBytes, sha256: str, *, may_sync: bool = True
    ) -> Reference:
        """Return a reference of the requested data that has a blob. Raises NOT_FOUND."""
        for is_synced in (False, True) if may_sync else (True,):
            if request.checkpoint_blob:
                references = await self._data.snapshots(request.task)
            else:
                references = await self._data.owned(request.task, f"{RESULTS}{request.run}/")
            # The region knows the residency only of its own runs and of copies.
            references.sort(key=lambda each: (each.name.startswith(IMPORT), not each.detail))
            for reference in references:
                if await self._references.referenced_by([reference], [sha256]):
                    return reference
            if not is_synced and request.run > 0:
                await self._data.sync(request.task, request.run)
        what = "the checkpoint" if request.checkpoint_blob else f"the results of run {request.run}"
        raise error(Reason.NOT_FOUND, f"The region no longer has all of {what} of {request.task}.")

    async def _keep_snapshot(self, request: ReadBytes, reference: Reference) -> None:
        """Give the reader of a manifest a lease, so that newer snapshots do not end its download.

        A request for no bytes is for a task that will resume from the snapshot.
        """
        references, manifest = self._references, request.checkpoint_blob
        now_ms = references.clock.now().utc_ms
        group = next((each for each in reference.trees if manifest in each), None)
        if group is None:
            for lease in await self._data.owned(request.task, READER):
                is_aging = lease.expires_ms < now_ms + READ_LEASE_MS * 9 // 10
                if is_aging and await references.referenced_by([lease], [manifest]):
                    await references.update(lease, expires_ms=now_ms + READ_LEASE_MS)
            return
        # A region reads one snapshot after another, so each replaces its last one.
        purpose = "copy" if request.for_copy else "run"
        name = f"region/{request.reader_region}/{purpose}" if request.reader_region else group[0]
        lease = references.new(
            reference.project, id_of(request.task), READER + name, keep_ms=READ_LEASE_MS
        )
        if request.limit < 1:
            keep_ms = self._data.retention_ms
            lease = references.new(
                reference.project, lease.owner, PINNED + group[0], StorageClass.SNAPSHOT, keep_ms
            )
            lease = changed(lease, review_ms=now_ms + READ_LEASE_MS)
        times = {"expires_ms": lease.expires_ms, "review_ms": lease.review_ms}
        if await references.update(
            lease, (), lambda old: old.trees == (group,), storage_class=lease.storage_class, **times
        ):
            return
        sizes: dict[str, int] = {}
        async with self._data.lock(
            request.task
        ):  # The next snapshot must not replace it meanwhile.
            for tree in group:
                sizes |= await self._blobs(request).tree(tree)
            if not sizes or len(await references.referenced_by([reference], sizes)) < len(sizes):
                raise error(
                    Reason.NOT_FOUND, f"The region no longer has that snapshot of {request.task}."
                )
            await references.put(
                changed(lease, run=request.run, trees=(group,), detail=reference.detail), sizes
            )

    async def _find_blob(self, request: ReadBytes) -> tuple[StoredFile, Callable[[], None]]:
        """Return the requested blob if it may be sent, and a way to check again."""
        digest = request.checkpoint_blob or request.result_blob
        _, check = await self._check_blob(request, digest)
        (stat,) = await self._blobs(request).stat([digest])
        if not stat.exists:
            raise blob_not_found(digest)
        if request.verify and not request.offset:
            await self._blobs(request).check_for_reader(stat)
        return StoredFile(path="", sha256=digest, size=stat.size), check

    async def find_batch(self, request: ReadBytes, batch: Sequence[str]) -> dict[str, int]:
        """Return the sizes of the requested blob, and of those of `batch` in the same reference."""
        digest = request.checkpoint_blob or request.result_blob
        reference, _ = await self._check_blob(request, digest)
        others = await self._references.referenced_by([reference], batch)
        stats = await self._blobs(request).stat([digest, *others])
        if not stats[0].exists:
            raise blob_not_found(digest)
        return {stat.sha256: stat.size for stat in stats if stat.exists}

    async def _check_blob(
        self, request: ReadBytes, digest: str
    ) -> tuple[Reference, Callable[[], None]]:
        """Raise an error unless the task has a blob and it may be sent.

        Returns:
            The reference whose blobs may be sent, and a way to check that again.
        """
        is_for_move = request.checkpoint_blob and request.reader_region and not request.for_copy
        try:
            reference = await self._reference_with(request, digest, may_sync=not is_for_move)
        except IntertieError:
            if not is_for_move:
                raise
            if writer := await self._data.wait_for_upload(request.task, digest):
                self._egress.check(writer, request)
                return self._data.lease(writer), partial(self._egress.check, writer, request)
            reference = await self._reference_with(request, digest)
        if copy := copy_of(reference):
            check = partial(
                self._egress.check_copy, request.task, constraints_of_copy(copy), request
            )
        else:
            check = partial(self._egress.check, await self._find_run(request), request)
        check()
        if request.checkpoint_blob and not request.offset:
            await self._keep_snapshot(request, reference)
        return reference, check

    async def _read_blob(self, blob: StoredFile, request: ReadBytes) -> ByteChunk:
        start = request.offset if request.offset >= 0 else max(0, blob.size + request.offset)
        if start >= blob.size:
            return _chunk(request, b"", blob.size, final=True)
        parts = self._blobs(request).read(blob.sha256, start, request.limit)
        return _chunk_of_file(request, b"".join([part async for part in parts]), start, blob.size)


def _report(ranks: Sequence[RegionRank]) -> RunUpdate:
    """A report is copied and read as a file, so it has the names of the task's federation."""
    update = build_update(ranks)
    return changed(update, task=unqualified_task(update.task), record=record_of(ranks))


def _local_request(task: str, n: int) -> ReadBytes:
    return ReadBytes(id=0, task=task, run=n, rank=0, stream=REPORT, offset=0, limit=0, wait_ms=0)


def _chunk(request: ReadBytes, data: bytes, offset: int, *, final: bool) -> ByteChunk:
    return ByteChunk(
        id=request.id, data=data, offset=offset, next_offset=offset + len(data), final=final
    )


def _chunk_of_file(request: ReadBytes, data: bytes, offset: int, size: int) -> ByteChunk:
    chunk = _chunk(request, data, offset, final=offset + len(data) >= size)
    return changed(chunk, end_offset=size)


def error_chunk(request: ReadBytes, reason: Reason, message: str) -> ByteChunk:
    """Return the answer to a read that has failed."""
    return ByteChunk(
        id=request.id,
        data=b"",
        offset=request.offset,
        next_offset=request.offset,
        final=False,
        error=reason.value,
        error_message=message,
    )
