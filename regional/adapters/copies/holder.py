"""Carry out the federation's requests to fetch, confirm and release copies.

A copy is recorded only after all of its blobs were verified, so a failed transfer leaves the
previous copy as it was. The federation repeats a request after an outage, and it then resumes.
"""

import asyncio
from collections.abc import Callable, Container, Mapping
from functools import partial
from hashlib import sha256
from typing import Any

import msgspec

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.copies import (
    CHECKPOINT_COPY,
    COPY_MISSING,
    RESULTS_COPY,
    CopyRequest,
    CopyStatus,
    ReleaseCopy,
)
from intertie.model.gateway import Scope
from intertie.model.names import project_of
from intertie.model.task import Snapshot, StoredFile
from intertie.transport.gateways import Gateways, Read, Target
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.copies.rows import (
    StoredCopy,
    blobs_of_copy,
    constraints_of_copy,
    copy_key,
    sizes_of,
)
from regional.adapters.copies.space import CopySpace
from regional.adapters.egress import RegionEgress
from regional.adapters.fetcher import fetch_blob, peer_blob
from regional.adapters.snapshot_transfer import CopyBlob, SnapshotTransfer, TransferProgress
from serverlib.blobs.store import BlobStore

REPORT_S = 2.0
_STAT_BATCH = 200

# Users and the federation see these texts. An error's own message may name a file.
_DAMAGED = "{source} sent damaged data"
_PROBLEMS: Mapping[Reason, str] = {
    Reason.NOT_FOUND: "{source} no longer has all of the data",
    Reason.DIGEST_MISMATCH: _DAMAGED,
    Reason.OFFSET_MISMATCH: _DAMAGED,
    Reason.INVALID_FIELD: _DAMAGED,
    Reason.TOO_LARGE: "{source} sent more data than it announced or than fits",
    Reason.RESIDENCY_VIOLATION: "the task's residency allows no route from {source}",
}

_log = logger(__name__)


class CopyHolder:
    """Serves CopyRequest and ReleaseCopy.

    Args:
        space: Stores the copies.
        blobs: The region's blob store.
        transfer: Fetches the blobs that the project does not have here.
        gateways: Reads from other regions.
        egress: Checks residency.
        proofs: Computes the proofs of handovers.
    """

    def __init__(
        self,
        space: CopySpace,
        blobs: BlobStore,
        transfer: SnapshotTransfer,
        gateways: Gateways,
        egress: RegionEgress,
        proofs: CopyProofs,
    ) -> None:
        self.space = space
        self._blobs = blobs
        self._transfer = transfer
        self._gateways = gateways
        self._egress = egress
        self._proofs = proofs
        self._running: dict[str, asyncio.Task[CopyStatus]] = {}

    async def serve(
        self, request: CopyRequest | ReleaseCopy, send: Callable[[CopyStatus], None]
    ) -> None:
        """Send the progress and the result of a request. It replaces one for the same copy."""
        key, progress = copy_key(request.task, request.run), TransferProgress()
        if isinstance(request, CopyRequest) and request.proof_only:
            key += f" for {request.proof_for}"  # Several holders may wait for their proofs.
        work = asyncio.create_task(self._work(request, progress, self._running.get(key)))
        self._running[key] = work
        try:
            while not (await asyncio.wait([work], timeout=REPORT_S))[0]:
                send(CopyStatus(id=request.id, copied_bytes=progress.done_bytes))
            if not work.cancelled():
                send(changed(work.result(), copied_bytes=progress.done_bytes))
        finally:
            await cancel_and_wait(work)
            if self._running.get(key) is work:
                del self._running[key]
                self.space.interrupt(key)

    async def stop_transfers(self, tasks: Container[str]) -> None:
        """Cancel the transfers of tasks that are being deleted."""
        running = self._running.items()
        await cancel_and_wait(*(work for key, work in running if key.rpartition("/")[0] in tasks))

    async def _work(
        self,
        request: CopyRequest | ReleaseCopy,
        progress: TransferProgress,
        replaced: asyncio.Task[CopyStatus] | None,
    ) -> CopyStatus:
        await cancel_and_wait(replaced)
        done = CopyStatus(id=request.id, done=True)
        try:
            if isinstance(request, ReleaseCopy):
                await self._release(request)
                return done
            status = done if request.proof_only else await self._copy(request, progress, done)
            if request.proof_for and not status.error:
                return changed(status, proof=await self._proofs.compute(request, progress))
            return status
        except IntertieError as exc:
            code, text = _explain(exc, request)
            cause = exc.message
        except (StoreUnavailableError, FencedError) as exc:
            code, text = Reason.STORE_UNAVAILABLE, "it cannot store data; its disk may be full"
            cause = str(exc)
        except Exception:  # noqa: BLE001 - it would end the session that all tasks share
            _log.exception("copy failed", task=request.task)
            code, text = Reason.INTERNAL, "it had an internal error"
            cause = text
        _log.warning("copy failed", task=request.task, error=cause)
        if code is not Reason.REGION_UNREACHABLE:
            await self.space.abandon(copy_key(request.task, request.run))
        return changed(done, error=code.value, message=text)

    async def _release(self, request: ReleaseCopy) -> None:
        key = copy_key(request.task, request.run)
        if request.when_full and (copy := await self.space.get(key)) is not None:
            await self.space.put(changed(copy, is_spare=True))
        else:
            await self.space.release(key)

    async def _copy(
        self, request: CopyRequest, progress: TransferProgress, done: CopyStatus
    ) -> CopyStatus:
        copy = StoredCopy(
            task=request.task,
            run=request.run,
            source_task=request.source.task,
            source_run=request.source.run,
            residency=request.residency,
            data_classes=request.data_classes,
            since_ms=request.since_ms,
        )
        old, keep = await self.space.get(copy.key), request.keep
        if keep is not None and (old is None or keep not in old.snapshots):
            return changed(done, error=COPY_MISSING)
        if request.check_only or (keep is not None and not request.snapshots):
            needed = () if keep is None else (keep,)
            if old is None or not await self._is_complete(changed(old, snapshots=needed), progress):
                return changed(done, error=COPY_MISSING)
            await self.space.put(changed(old, since_ms=request.since_ms, is_spare=False))
            return done
        self._egress.check_arrival(constraints_of_copy(copy), request.source_jurisdiction)
        if request.run:
            await self.space.put(changed(copy, report=await self._fetch_results(request, progress)))
            return done
        fetched = await self._fetch_snapshots(request, progress)
        kept = () if keep is None or keep in fetched else (keep,)
        await self.space.put(changed(copy, snapshots=(*fetched, *kept)))
        return changed(done, lacks_previous=len(fetched) < len(request.snapshots))

    async def _is_complete(self, copy: StoredCopy, progress: TransferProgress) -> bool:
        digests = list(await blobs_of_copy(copy, self._blobs))
        for start in range(0, len(digests), _STAT_BATCH):
            stats = await self._blobs.stat(digests[start : start + _STAT_BATCH])
            if not all(stat.exists for stat in stats):
                return False
            progress.done_bytes += sum(stat.size for stat in stats)
        return True

    async def _fetch_snapshots(
        self, request: CopyRequest, progress: TransferProgress
    ) -> tuple[Snapshot, ...]:
        """Fetch the newest snapshot, and the one before it unless that is missing or damaged."""
        try:
            await self._fetch_all(request, request.snapshots, progress)
        except IntertieError as exc:
            # A full holder can still prove the copy that it already has.
            is_held = exc.reason is Reason.QUOTA_EXCEEDED and request.keep == request.snapshots[0]
            if len(request.snapshots) == 1 or not (is_held or exc.reason in _PROBLEMS):
                raise
            await self._fetch_all(request, request.snapshots[:1], progress)
            return request.snapshots[:1]
        return request.snapshots

    async def _fetch_all(
        self, request: CopyRequest, snapshots: tuple[Snapshot, ...], progress: TransferProgress
    ) -> None:
        project, fetch = project_of(request.task), partial(self._fetch_blob, request, {})
        manifests = [manifest for snapshot in snapshots for manifest in snapshot.manifests]
        sizes = await self._transfer.list_blobs(project, manifests, fetch, max_bytes=1 << 60)
        lists = {stat.sha256: stat.size for stat in await self._blobs.stat(manifests)}
        await self.space.reserve(copy_key(request.task, 0), sizes | lists, request.keep, snapshots)
        await self._transfer.fetch_blobs(project, sizes | lists, fetch, progress=progress)

    async def _fetch_results(self, request: CopyRequest, progress: TransferProgress) -> str:
        """Fetch the logs and outputs of a run, and return the digest of its report."""
        report = await self._gateways.report(_target(request), request.run)
        # Each output becomes one blob, because only the digest of its content can be verified.
        outputs = tuple(changed(file, chunk_list="") for file in report.outputs)
        report = changed(report, outputs=outputs)
        files = {file.sha256: (file, True) for file in report.logs}
        files |= {file.sha256: (file, False) for file in report.outputs}
        data, sizes = msgspec.json.encode(report), sizes_of((*report.logs, *report.outputs))
        if min(sizes.values(), default=0) < 0:
            raise error(Reason.INVALID_FIELD, "The report has a negative size.")
        own = {sha256(data).hexdigest(): len(data)}
        await self.space.reserve(copy_key(request.task, request.run), sizes | own, None)
        fetch: CopyBlob = partial(self._fetch_blob, request, files)
        await self._transfer.fetch_blobs(project_of(request.task), sizes, fetch, progress=progress)
        return await self._blobs.put(data)

    async def _fetch_blob(
        self,
        request: CopyRequest,
        files: Mapping[str, tuple[StoredFile, bool]],
        digest: str,
        size: int | None,
        on_offset: Callable[[int], None],
    ) -> None:
        """Fetch a blob of a checkpoint, or one of `files`, which also says whether it is a log."""
        target, source = _target(request), request.source
        common: dict[str, Any] = {
            "name": source.task,
            "run": source.run,
            "consumer": target.consumer,
        }
        start = None
        read: Read = pb.ReadTaskCheckpointRequest(sha256=digest, **common)
        if request.run:
            file, is_log = files[digest]
            if is_log:
                start = file.start
                read = pb.ReadTaskLogsRequest(stream=file.path, rank=file.rank, **common)
            else:
                read = pb.ReadTaskOutputRequest(path=file.path, rank=file.rank, **common)
        is_restricted = constraints_of_copy(request).is_restricted
        project = project_of(request.task)
        remote = peer_blob(
            self._gateways, target, read, project, is_confidential=is_restricted, start=start
        )
        await fetch_blob(self._blobs, remote, digest, size, on_offset)


def _target(request: CopyRequest) -> Target:
    consumer = RESULTS_COPY if request.run else CHECKPOINT_COPY
    return Target(request.source.region, Scope.TASK, request.source.task, consumer)


def _explain(exc: IntertieError, request: CopyRequest | ReleaseCopy) -> tuple[Reason, str]:
    source = request.source.region if isinstance(request, CopyRequest) else "its store"
    if exc.reason is Reason.QUOTA_EXCEEDED:
        return exc.reason, exc.message
    is_source = isinstance(request, CopyRequest) and request.proof_only
    if is_source and exc.reason is Reason.DIGEST_MISMATCH:
        return exc.reason, f"a part of it is missing or damaged in {source}"
    if exc.reason in _PROBLEMS:
        return exc.reason, _PROBLEMS[exc.reason].format(source=source)
    if exc.entry.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED"):
        return Reason.REGION_UNREACHABLE, f"{source} is unreachable"
    if exc.reason is Reason.STREAM_EXPIRED:
        return Reason.REGION_UNREACHABLE, f"the stream from {source} expired"
    return exc.reason, f"{source} refused with {exc.reason.name}"
