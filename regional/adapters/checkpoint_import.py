"""Copy the checkpoint of a queued run from the region that has it.

Outages are retried without limit, and each blob resumes at the byte where it stopped. The core
decides when to give up (`regional.domain.execution.imports`).
"""

import asyncio
from collections import deque
from collections.abc import (
    AsyncGenerator,
    Mapping,
)
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from weakref import WeakValueDictionary

from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.manifest import MAX_BYTES
from intertie.model.task import CheckpointOrigin, Snapshot
from intertie.rules.residency import constraints_of
from regional.domain.events import ImportEnded, ImportProgressed
from regional.domain.execution.imports import may_import
from regional.domain.rows import PREPARATION, RUN
from regional.domain.runs.run import RegionRank
from regional.storage.peers import PeersOf
from regional.storage.pull import Puller, ReadBlob, TransferProgress
from regional.storage.task_data import (
    IMPORT,
    TaskData,
    id_of,
)
from serverlib.blobs.references import Reference
from serverlib.runtime.commit_loop import CommitLoop

MAX_BACKOFF_S = 2.0
"""Short, so that a link which is up for a few seconds at a time still carries data."""
FIRST_REPORT_S, REPORT_S = 0.5, 3.0
_START_POLL_S = 0.1
_RATE_REPORTS = 10
"""The rate is the average over this many reports."""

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

_log = logger(__name__)


@dataclass
class _Status:
    """`problem` says why the latest attempt failed, until more data arrives."""

    progress: TransferProgress = field(default_factory=TransferProgress)
    problem: str = ""
    failed_at_bytes: int = 0

    def fail(self, problem: str) -> None:
        self.problem = problem
        self.failed_at_bytes = self.progress.done_bytes


class CheckpointImport:
    """Handles `ImportCheckpoint` effects. `commit_loop` receives the progress and the result."""

    def __init__(
        self, commit_loop: CommitLoop, data: TaskData, puller: Puller, peers: PeersOf
    ) -> None:
        self._commit_loop = commit_loop
        self._data = data
        self._puller = puller
        self._peers = peers
        self._clock = data.references.clock
        self._statuses = WeakValueDictionary[str, _Status]()
        self._imports: dict[str, asyncio.Task[None]] = {}

    def start(self, run: RegionRank) -> None:
        """Import the checkpoint of a run, unless that is in progress. `run` is rank 0."""
        if run.key not in self._imports:
            task = asyncio.create_task(self._run(run), name=f"import {run.key}")
            self._imports[run.key] = task
            task.add_done_callback(lambda _: self._imports.pop(run.key))

    async def wait_for_blob(self, rank: RegionRank, sha256: str) -> bool:
        """Wait briefly until the import of a rank's run has verified a blob. Return if it has."""
        status = self._statuses.get(changed(rank, rank=0).key)
        if status is None:
            await asyncio.sleep(_START_POLL_S)
            return False
        progress = status.progress
        if sha256 not in progress.received:
            arrival = progress.arrivals.setdefault(sha256, asyncio.Event())
            arrival.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(REPORT_S):
                    await arrival.wait()
        return sha256 in progress.received

    async def close(self) -> None:
        """Cancel all transfers. They resume when they are started again."""
        await cancel_and_wait(*self._imports.values())

    async def _run(self, run: RegionRank) -> None:
        """Report the progress until the import ends, or the run no longer waits for it."""
        status = self._statuses[run.key] = _Status()
        pause_s = FIRST_REPORT_S
        work = asyncio.create_task(self._import(run, status))
        samples: deque[tuple[int, int]] = deque(maxlen=_RATE_REPORTS)
        try:
            await asyncio.wait([work], timeout=FIRST_REPORT_S)
            while not work.done():
                if not self._is_waiting(run):
                    return
                progress = status.progress
                if progress.done_bytes > status.failed_at_bytes:
                    status.problem = ""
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
                await asyncio.wait([work], timeout=pause_s)
                pause_s = min(2 * pause_s, REPORT_S)
            self._commit_loop.post(work.result())
        except (StoreUnavailableError, FencedError, IntertieError) as exc:
            _log.warning("import failed; will retry", task=run.task, error=str(exc))
        except Exception:  # noqa: BLE001 - the core repeats its request, and gives up in the end
            _log.exception("import failed; will retry", task=run.task)
        finally:
            if not work.done():
                await cancel_and_wait(work)

    def _is_waiting(self, run: RegionRank) -> bool:
        preparation = self._commit_loop.runtime.view.get(PREPARATION, run.key)
        if isinstance(preparation, RegionRank):
            return preparation.progress is not None
        current = self._commit_loop.runtime.view.get(RUN, run.key)
        return isinstance(current, RegionRank) and may_import(current)

    async def _import(self, run: RegionRank, status: _Status) -> ImportEnded:
        """Copy the newest snapshot. Use the one before only if the newest is missing or damaged."""
        assert run.checkpoint is not None, "the run has a checkpoint to import"
        reasons = []
        for snapshot in run.checkpoint.restorable(run.resources.nodes):
            try:
                await self._fetch(run, snapshot, status)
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

    async def _fetch(self, run: RegionRank, snapshot: Snapshot, status: _Status) -> None:
        """Pull a snapshot. Raise only the errors that another attempt would repeat."""
        origin = run.request.checkpoint_origin
        assert origin is not None, "only a checkpoint with an origin is imported"
        peers = self._peers(run.project)
        source = peers.source(origin, run.task, constraints_of(run.spec), results=False)
        source = replace(
            source,
            read=partial(_read_until_done, source.read, status, origin.region),
            tasks=(id_of(origin.task), id_of(run.task)),
            max_tree_bytes=run.resources.disk + 3 * MAX_BYTES,  # Bundles have headers.
        )
        reference = self._reference(run, origin, snapshot)
        status.progress = self._puller.progress(reference)
        backoff, mismatches = Backoff(max_s=MAX_BACKOFF_S), 0
        while True:
            try:
                await self._puller.pull(reference, source)
            except StoreUnavailableError as exc:
                status.fail(_NO_SPACE)
                _log.warning("checkpoint not stored", task=run.task, error=str(exc))
            except IntertieError as exc:
                # A crash may have damaged a part that arrived earlier, so try once more.
                mismatches += exc.reason is Reason.DIGEST_MISMATCH
                may_repeat = exc.reason is Reason.DIGEST_MISMATCH and mismatches == 1
                if exc.reason in _PERMANENT and not may_repeat:
                    raise
                status.fail(_PERMANENT.get(exc.reason) or exc.message)
            else:
                if not run.preparation:
                    self._data.watch(run)
                return
            await backoff.wait()

    def _reference(
        self, run: RegionRank, origin: CheckpointOrigin, snapshot: Snapshot
    ) -> Reference:
        """Return the lease that has a snapshot until its run has it. Heirs of one task share it."""
        name, n = snapshot.manifests[0], 0
        if origin.task == run.task:
            n = run.token.epoch.n
            name = "prepared" if run.preparation else "run"
        lease = self._data.references.new(run.project, id_of(origin.task), IMPORT + name)
        return changed(lease, run=n, trees=(snapshot.manifests,))


async def _read_until_done(
    read: ReadBlob, status: _Status, source: str, sha256: str, offset: int
) -> AsyncGenerator[bytes]:
    """Retry here, because a new pull could take longer to start than a flapping link stays up."""
    backoff = Backoff(max_s=MAX_BACKOFF_S)
    while True:
        try:
            async with aclosing(read(sha256, offset)) as stream:
                async for data in stream:
                    backoff.reset()
                    offset += len(data)
                    yield data
        except IntertieError as exc:
            if exc.reason in _PERMANENT:
                raise
            status.fail(_problem(exc, source))
            _log.info("checkpoint blob not fetched", source=source, error=exc.message)
        else:
            return
        await backoff.wait()


def _problem(exc: IntertieError, source: str) -> str:
    if exc.entry.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
        return f"{source} is unreachable"
    return f"the request was refused with {exc.reason.name}"


def _rate(first: tuple[int, int], last: tuple[int, int]) -> int:
    """Return the bytes per second between two samples of boot_ns and bytes."""
    elapsed_ns, moved = last[0] - first[0], last[1] - first[1]
    return max(0, moved) * 10**9 // elapsed_ns if elapsed_ns else 0
