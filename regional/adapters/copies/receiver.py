"""Carry out the federation's requests to fetch, confirm and release copies.

A copy is recorded only after all of its blobs were verified, so a failed transfer leaves the
previous copy as it was. The federation repeats a request after an outage, and it then resumes.
"""

import asyncio
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import msgspec

from intertie.base.background import cancel_and_wait
from intertie.base.codec import encode_body
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.gateway import Scope
from intertie.model.names import project_of
from intertie.model.outputs import stored_roots
from intertie.model.task import Snapshot
from intertie.transport.gateways import Target
from regional.adapters.copies.payloads import PayloadHandover
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.copies.rows import (
    StoredCopy,
    constraints_of_copy,
    copied_files,
    copy_name,
    copy_of,
)
from regional.adapters.egress import RegionEgress
from regional.domain.runs.restore_status import brings_data, paused_status
from regional.storage.older_snapshots import OlderSnapshots
from regional.storage.peers import PeersOf
from regional.storage.pull import Puller, PullSource, TransferProgress
from regional.storage.task_data import (
    LAST_DISK,
    TaskData,
    id_of,
    task_of,
)
from serverlib.blobs.references import Reference, StorageClass
from serverlib.blobs.space import FindOlderSnapshot
from serverlib.model.copies import (
    COPY_MISSING,
    CopyRequest,
    CopyStatus,
    ReleaseCopy,
)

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


class CopyReceiver:
    """Serves CopyRequest and ReleaseCopy.

    Args:
        data: The references of tasks.
        puller: Fetches the blobs that the task does not have here.
        peers: Reads from other regions.
        egress: Checks residency.
        proofs: Computes the proofs of handovers.
        payloads: Hands over payloads and secrets.
        older: Finds the snapshot of a copy that can make space for the next.
        is_paused: Returns whether a restore awaits its confirmation.
    """

    def __init__(
        self,
        data: TaskData,
        puller: Puller,
        peers: PeersOf,
        egress: RegionEgress,
        proofs: CopyProofs,
        payloads: PayloadHandover,
        older: OlderSnapshots,
        is_paused: Callable[[], bool],
    ) -> None:
        self._is_paused = is_paused
        self._data = data
        self._references = data.references
        self._puller = puller
        self._peers = peers
        self._egress = egress
        self._proofs = proofs
        self._payloads = payloads
        self._older = older
        self._running: dict[str, asyncio.Task[CopyStatus]] = {}

    async def load(self) -> None:
        """Find the copies that have the snapshot of another task."""
        for storage_class in (StorageClass.COPY, StorageClass.SPARE):
            async for page in self._references.of_class(storage_class):
                for reference in page:
                    self._index(reference, copy_of(reference))
        self._references.on_dropped.append(partial(self._index, copy=None))

    async def serve(
        self, request: CopyRequest | ReleaseCopy, send: Callable[[CopyStatus], None]
    ) -> None:
        """Send the progress and the result of a request. It replaces one for the same copy."""
        if self._is_paused() and brings_data(request):
            send(paused_status(request))
            return
        key = f"{request.task}/{_name_of(request).replace('/', ' ')}"
        progress = self._puller.progress(self._reference(request))
        if isinstance(request, CopyRequest) and request.proof_only:
            key += f" for {request.proof_for}"  # Several receivers may wait for their proofs.
            progress = TransferProgress()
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
            if _payload_or_secret(request):
                if not request.proof_only:
                    constraints = constraints_of_copy(request)
                    self._egress.check_arrival(
                        request.task, constraints, request.source_jurisdiction
                    )
                return changed(done, proof=await self._payloads.prove(request, progress))
            if request.proof_only and request.is_last_disk:
                await self._check_not_expired(request)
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
            with suppress(StoreUnavailableError, FencedError):  # The lease also expires.
                await self._references.drop(self._references.pull_lease(self._reference(request)))
        return changed(done, error=code.value, message=text)

    async def _check_not_expired(self, request: CopyRequest) -> None:
        """Raise NOT_FOUND for a snapshot without a reference. A proof would report damage."""
        await self._data.sync(request.task, request.source.run)
        stored = await self._data.snapshots(request.task)
        if not await self._references.referenced_by(stored, request.snapshots[0].manifests):
            raise error(Reason.NOT_FOUND, "The snapshot has expired.")

    def _reference(self, request: CopyRequest | ReleaseCopy) -> Reference:
        task, name = request.task, _name_of(request)
        return self._references.new(project_of(task), id_of(task), name, StorageClass.COPY)

    def _index(self, reference: Reference, copy: StoredCopy | None) -> None:
        if reference.name == copy_name(0):
            self._data.inherited.pop(task_of(reference), None)
            if copy is not None and copy.source_task != task_of(reference):
                self._data.inherited[task_of(reference)] = copy.source_task

    async def _release(self, request: ReleaseCopy) -> None:
        reference = self._reference(request)
        await self._references.drop(self._references.pull_lease(reference))
        if request.when_full:
            await self._references.update(reference, storage_class=StorageClass.SPARE)
        else:
            await self._references.drop(reference)

    async def _copy(
        self, request: CopyRequest, progress: TransferProgress, done: CopyStatus
    ) -> CopyStatus:
        source, keep = request.source, request.keep
        expires_ms = request.since_ms + self._data.retention_ms
        if request.is_last_disk and not request.is_checkpoint:
            # The source may have kept it for longer than this region would.
            expires_ms = self._references.clock.now().utc_ms + self._data.last_disk_ms
        run = source.run if source.task == request.task else 0
        reference = changed(self._reference(request), expires_ms=expires_ms, run=run)
        old = await self._references.get(reference.project, reference.path)
        if request.check_only or keep is not None:
            if old is None or not await self._is_complete(old, keep, progress):
                return changed(done, error=COPY_MISSING)
            if request.check_only or not request.snapshots:
                is_kept = await self._references.update(
                    old, storage_class=StorageClass.COPY, expires_ms=expires_ms
                )
                return done if is_kept else changed(done, error=COPY_MISSING)
        copy = StoredCopy(
            source_task=source.task,
            source_run=source.run,
            residency=request.residency,
            data_classes=request.data_classes,
        )
        self._egress.check_arrival(
            request.task, constraints_of_copy(copy), request.source_jurisdiction
        )
        if request.run:
            await self._copy_results(request, reference, copy)
            return done
        count = await self._copy_snapshots(request, changed(reference, detail=encode_body(copy)))
        self._index(reference, copy)
        self._data.changed_tasks.add(request.task)
        return changed(done, lacks_previous=count < len(request.snapshots))

    async def _is_complete(
        self, copy: Reference, snapshot: Snapshot | None, progress: TransferProgress
    ) -> bool:
        """Return whether the files of a copy exist, or those of one of its snapshots."""
        blobs = self._references.blobs.of(copy.project)
        if not copy.detail or (snapshot is not None and snapshot.manifests not in copy.trees):
            return False
        digests = list(snapshot.manifests) if snapshot else await self._references.blobs_of(copy)
        for manifest in snapshot.manifests if snapshot else ():
            digests += await blobs.tree(manifest)
        for start in range(0, len(digests), _STAT_BATCH):
            stats = await blobs.stat(digests[start : start + _STAT_BATCH])
            if not all(stat.exists for stat in stats):
                return False
            progress.done_bytes += sum(stat.size for stat in stats)
        return True

    async def _copy_snapshots(self, request: CopyRequest, reference: Reference) -> int:
        """Pull the newest snapshot, and the one before it if intact. Return their number."""
        kept = (request.keep.manifests,) if request.keep else ()

        async def pull(snapshots: Sequence[Snapshot], older: FindOlderSnapshot | None) -> int:
            trees = tuple(dict.fromkeys((*(each.manifests for each in snapshots), *kept)))
            await self._puller.pull(changed(reference, trees=trees), self._source(request), older)
            return len(snapshots)

        if len(request.snapshots) > 1:
            try:
                return await pull(request.snapshots, None)
            except IntertieError as exc:
                is_full = exc.reason is Reason.QUOTA_EXCEEDED
                if not (is_full and kept) and exc.reason not in _PROBLEMS:
                    raise
        older = partial(self._older.of_copy, reference, kept[0]) if kept else None
        return await pull(request.snapshots[:1], older)

    async def _copy_results(
        self, request: CopyRequest, reference: Reference, copy: StoredCopy
    ) -> None:
        target = Target(request.source.region, Scope.TASK, request.source.task, request.consumer)
        report = await self._peers(reference.project).gateways.report(target, request.run)
        trees, sizes = stored_roots(copied_files(report, request))
        data, lease = msgspec.json.encode(report), self._references.pull_lease(reference)
        digest = await self._references.blobs.of(reference.project).put(
            data, lease.key, lambda sha256, size: self._references.add(lease, {sha256: size})
        )
        detail = encode_body(changed(copy, report=digest))
        reference = changed(reference, trees=tuple((tree,) for tree in trees), detail=detail)
        await self._puller.pull(
            reference, replace(self._source(request), blobs=sizes | {digest: len(data)})
        )

    def _source(self, request: CopyRequest) -> PullSource:
        writer = request.source.task
        heirs = [id_of(heir) for heir, source in self._data.inherited.items() if source == writer]
        source = self._peers(project_of(request.task)).source(
            request.source,
            request.consumer,
            constraints_of_copy(request),
            results=bool(request.run),
        )
        return replace(source, tasks=(id_of(writer), id_of(request.task), *heirs[:1]))


def _name_of(request: CopyRequest | ReleaseCopy) -> str:
    """Return the name of the reference that a request is about."""
    if isinstance(request, CopyRequest) and request.is_last_disk:
        return f"{LAST_DISK}{request.source.run}/{request.snapshots[0].manifests[0][:16]}/copy"
    return _payload_or_secret(request) or copy_name(request.run)


def _payload_or_secret(request: CopyRequest | ReleaseCopy) -> str:
    """Return the digest of a request's payload or the version of its secret, if it has one."""
    return (request.payload or request.secret) if isinstance(request, CopyRequest) else ""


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
