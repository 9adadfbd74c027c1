"""Copy the checkpoint of a queued run from the region that has it.

Outages are retried without limit, and each blob resumes at the byte where it stopped. The core
decides when to give up (`regional.domain.runs.imports`). A node gets only the manifests of the
snapshot that was copied, because the other region has proven that it knows their content.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Container, Mapping
from dataclasses import dataclass, field
from functools import partial

from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock, FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.manifest import MAX_BYTES
from intertie.model.names import TaskName, order_of_id
from intertie.model.states import RunState
from intertie.model.task import Snapshot
from regional.adapters.peers import Peers
from regional.adapters.snapshot_transfer import SnapshotTransfer, TransferProgress
from regional.adapters.snapshots import files_of
from regional.domain.events import ImportEnded, ImportProgressed
from regional.domain.rows import DONE, LISTED, PREPARATION, RUN
from regional.domain.runs.checkpoints import is_local_checkpoint
from regional.domain.runs.run import RegionRun
from regional.domain.runs.store import staged_ranks
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop

MAX_BACKOFF_S = 2.0
"""Short, so that a link which is up for a few seconds at a time still carries data."""
FIRST_REPORT_S, REPORT_S = 0.5, 3.0
_RATE_REPORTS = 10
"""The rate is the average over this many reports."""
_MAX_EARLIER_RANKS = 100

# Users and the federation see these texts. An error's own message may contain a file's digest.
_DAMAGED = "a part of it is damaged"
_PERMANENT: Mapping[Reason, str] = {
    Reason.NOT_FOUND: "that region no longer has all of it",
    Reason.DIGEST_MISMATCH: _DAMAGED,
    Reason.OFFSET_MISMATCH: _DAMAGED,
    Reason.INVALID_FIELD: _DAMAGED,
    Reason.TOO_LARGE: "it is too large",
    Reason.RESIDENCY_VIOLATION: "the task's residency allows no route between the two regions",
}
_NO_SPACE = "this region cannot store it, perhaps because its disk is full"

_decode = decoder(RegionRun)
_log = logger(__name__)


@dataclass(slots=True)
class _Status:
    """`problem` says why the latest attempt failed, until more data arrives."""

    progress: TransferProgress = field(default_factory=TransferProgress)
    problem: str = ""


class CheckpointImport:
    """Handles `ImportCheckpoint` effects, and checks what nodes restore.

    Args:
        region: This region's ID.
        commit_loop: Has the region's runs, and receives the progress and the result.
        blobs: The region's blob store.
        transfer: Fetches a snapshot.
        peers: Copies a blob from another region.
        clock: The time source.
        written: Returns the digests in the checkpoint of a run of this region, by task and number.
    """

    def __init__(
        self,
        region: str,
        commit_loop: CommitLoop,
        blobs: BlobStore,
        transfer: SnapshotTransfer,
        peers: Peers,
        clock: Clock,
        written: Callable[[str, int], Awaitable[Container[str]]],
    ) -> None:
        self._region = region
        self._commit_loop = commit_loop
        self._blobs = blobs
        self._transfer = transfer
        self._peers = peers
        self._clock = clock
        self._written = written
        self._imports: dict[str, asyncio.Task[None]] = {}

    def start(self, run: RegionRun) -> None:
        """Import the checkpoint of a run, unless that is in progress. `run` is rank 0."""
        if run.key not in self._imports:
            task = asyncio.create_task(self._run(run), name=f"import {run.key}")
            self._imports[run.key] = task
            task.add_done_callback(lambda _: self._imports.pop(run.key))

    async def close(self) -> None:
        """Cancel all transfers. They resume when they are started again."""
        await cancel_and_wait(*self._imports.values())

    async def check_restore(self, node: str, task: str, manifest: str) -> None:
        """Raise NOT_FOUND unless a node may restore the task's snapshot that has this manifest."""
        runs = staged_ranks(self._commit_loop.runtime.view.values)
        run = next((r for r in runs if r.task == task and r.node == node and r.is_live), None)
        if run is None:  # The node retries, because a restored region may yet learn of the run.
            raise error(Reason.STORE_UNAVAILABLE, f"The region has no run of {task} on {node}.")
        if run.checkpoint is None or is_local_checkpoint(run, self._region):
            return
        if run.request.checkpoint_origin is None:
            if manifest not in await self._written(task, run.checkpoint.token.epoch.n):
                raise error(Reason.NOT_FOUND, "The region that wrote the checkpoint is unknown.")
        elif run.imported is None or manifest not in run.imported.manifests:
            raise error(Reason.NOT_FOUND, "The snapshot is missing or damaged where it was saved.")

    async def _run(self, run: RegionRun) -> None:
        """Report the progress until the import ends, or the run no longer waits for it."""
        status = _Status()
        work = asyncio.create_task(self._import(run, status))
        samples: deque[tuple[int, int]] = deque(maxlen=_RATE_REPORTS)
        try:
            await asyncio.wait([work], timeout=FIRST_REPORT_S)
            while not work.done():
                if not self._is_waiting(run):
                    return
                progress = status.progress
                moved = progress.done_bytes - progress.skipped_bytes
                samples.append((self._clock.now().boot_ns, moved))
                self._commit_loop.post(
                    ImportProgressed(
                        key=run.key,
                        done_bytes=progress.done_bytes,
                        total_bytes=progress.total_bytes,
                        bytes_per_s=_rate(samples[0], samples[-1]),
                        problem=status.problem,
                    )
                )
                await asyncio.wait([work], timeout=REPORT_S)
            self._commit_loop.post(work.result())
        except (StoreUnavailableError, FencedError, IntertieError) as exc:
            _log.warning("import failed; will retry", task=run.task, error=str(exc))
        except Exception:  # noqa: BLE001 - the core repeats its request, and gives up in the end
            _log.exception("import failed; will retry", task=run.task)
        finally:
            if not work.done():
                await cancel_and_wait(work)

    def _is_waiting(self, run: RegionRun) -> bool:
        preparation = self._commit_loop.runtime.view.get(PREPARATION, run.key)
        if isinstance(preparation, RegionRun):
            return preparation.progress is not None
        current = self._commit_loop.runtime.view.get(RUN, run.key)
        return isinstance(current, RegionRun) and current.state is RunState.QUEUED

    async def _import(self, run: RegionRun, status: _Status) -> ImportEnded:
        """Copy the newest snapshot. Use the one before only if the newest is missing or damaged."""
        assert run.checkpoint is not None, "the run has a checkpoint to import"
        own = await self._written_earlier(run)
        reasons = []
        for snapshot in run.checkpoint.restorable(run.resources.nodes):
            try:
                await self._fetch(run, snapshot, own, status)
            except IntertieError as exc:
                if exc.reason not in _PERMANENT:
                    raise
                _log.warning("snapshot not fetched", task=run.task, error=exc.message)
                reasons.append(exc.reason)
                is_intact = exc.reason in (Reason.TOO_LARGE, Reason.RESIDENCY_VIOLATION)
                if is_intact or run.request.has_other_copy:
                    break
            else:
                return ImportEnded(key=run.key, snapshot=snapshot)
        is_too_large = reasons[0] is Reason.TOO_LARGE
        return ImportEnded(key=run.key, problem=_PERMANENT[reasons[0]], is_too_large=is_too_large)

    async def _fetch(
        self, run: RegionRun, snapshot: Snapshot, own: Container[str], status: _Status
    ) -> None:
        transfer, copy = self._transfer, partial(self._copy, run, status)
        max_bytes = run.resources.disk + 2 * MAX_BYTES  # Bundles have headers.
        sizes = await transfer.list_blobs(
            run.project, snapshot.manifests, copy, max_bytes=max_bytes
        )
        await transfer.fetch_blobs(run.project, sizes, copy, progress=status.progress, own=own)

    async def _copy(
        self,
        run: RegionRun,
        status: _Status,
        sha256: str,
        size: int | None,
        on_offset: Callable[[int], None],
    ) -> None:
        """Copy one blob. Raise only the errors that another attempt would repeat."""
        origin = run.request.checkpoint_origin
        assert origin is not None, "only a checkpoint with an origin is imported"
        backoff = Backoff(max_s=MAX_BACKOFF_S)
        mismatches = 0

        def on_data(offset: int) -> None:
            backoff.reset()
            status.problem = ""
            on_offset(offset)

        while True:
            try:
                return await self._peers.copy_checkpoint(run, origin, sha256, size, on_data)
            except StoreUnavailableError as exc:
                status.problem = _NO_SPACE
                _log.warning("checkpoint blob not stored", task=run.task, error=str(exc))
            except IntertieError as exc:
                # A crash may have damaged the part that arrived earlier, so start over once.
                mismatches += exc.reason is Reason.DIGEST_MISMATCH
                is_first_mismatch = exc.reason is Reason.DIGEST_MISMATCH and mismatches == 1
                if exc.reason in _PERMANENT and not is_first_mismatch:
                    raise
                status.problem = _PERMANENT.get(exc.reason) or _problem(exc, origin.region)
                _log.info("checkpoint blob not fetched", task=run.task, error=exc.message)
            await backoff.wait()

    async def _written_earlier(self, run: RegionRun) -> set[str]:
        """Return the blobs of the checkpoints that earlier runs of the task wrote here."""
        id_ = order_of_id(TaskName.parse(run.task).id)
        rows = await self._commit_loop.store.list_rows(
            DONE, LISTED, after=id_, before=f"{id_}/", limit=_MAX_EARLIER_RANKS, descending=True
        )
        for earlier in (_decode(row.body) for row in rows):
            ref = earlier.checkpoint
            if earlier.task == run.task and ref and ref.token.epoch == earlier.token.epoch:
                manifests = {each for snapshot in ref.snapshots for each in snapshot.manifests}
                return set().union(*[await files_of(self._blobs, each) for each in manifests])
        return set()


def _problem(exc: IntertieError, source: str) -> str:
    if exc.reason is Reason.QUOTA_EXCEEDED:
        return "this region has reached its limit on unfinished transfers"
    if exc.entry.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
        return f"{source} is unreachable"
    return f"the request was refused with {exc.reason.name}"


def _rate(first: tuple[int, int], last: tuple[int, int]) -> int:
    """Return the bytes per second between two samples of boot_ns and bytes."""
    elapsed_ns, moved = last[0] - first[0], last[1] - first[1]
    return max(0, moved) * 10**9 // elapsed_ns if elapsed_ns else 0
