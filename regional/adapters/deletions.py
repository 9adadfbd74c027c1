"""Carry out the federation's requests to delete secrets and tasks.

Blobs go first and rows last, so an interrupted deletion can be repeated. The metering log stays.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence

from intertie.base.codec import decoder
from intertie.model.agent_session import PurgeCache
from intertie.model.federation_session import DeleteData
from intertie.model.names import TaskName, order_of_id
from regional.adapters.copies.holder import CopyHolder
from regional.adapters.payloads import PayloadStore
from regional.adapters.retention import BlobReferences, NeededCheckpoints
from regional.adapters.secrets import CiphertextFiles
from regional.adapters.snapshots import Snapshots
from regional.domain.events import PurgeRuns
from regional.domain.rows import DONE, LISTED, PREPARED, SHARD
from regional.domain.runs.run import RegionRun
from regional.domain.runs.store import staged_ranks
from serverlib.blobs.service import SharedBlobs
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.open import scrub

_PAGE = 500
_MAX_DIGESTS = 10_000

_decode = decoder(RegionRun)


class Deleter:
    """Deletes data permanently. The federation repeats a request until it is confirmed.

    Args:
        region: ID of this region.
        store_url: Names the files of the store.
        commit_loop: Has the runs.
        blobs: The region's blobs, and when nodes last asked for them.
        payloads: The payloads that the region stores.
        ciphertexts: The restricted secrets that it stores.
        copies: The copies that it holds for other regions.
        send: Sends a message to a node, if it is connected.
    """

    def __init__(
        self,
        region: str,
        store_url: str,
        commit_loop: CommitLoop,
        blobs: SharedBlobs,
        payloads: PayloadStore,
        ciphertexts: CiphertextFiles,
        copies: CopyHolder,
        send: Callable[[str, PurgeCache], bool],
    ) -> None:
        self._region = region
        self._store_url = store_url
        self._commit_loop = commit_loop
        self._blobs = blobs
        self._payloads = payloads
        self._ciphertexts = ciphertexts
        self._copies = copies
        self._send = send
        self._lock = asyncio.Lock()
        self._active: set[str] = set()

    async def delete(self, request: DeleteData) -> bool:
        """Return whether everything in the request is gone."""
        if request.id in self._active:
            return False
        self._active.add(request.id)
        try:
            for version in request.secret_versions:
                await asyncio.to_thread(self._ciphertexts.delete, request.project, version)
            async with self._lock:
                return not request.tasks or await self._delete_tasks(request)
        finally:
            self._active.remove(request.id)

    async def release_old_homes(self, needed: NeededCheckpoints, snapshots: Snapshots) -> int:
        """Release the snapshots of each workspace's earlier runs, and return the number of runs.

        Otherwise every stop would add the size of the home to the project's storage.
        """
        tasks = Counter[str]()
        async for row in self._commit_loop.store.scan(SHARD, DONE):
            run = _decode(row.body)
            if run.spec.workspace is not None and run.checkpoint is not None:
                tasks[run.task] += 1
        repeated = [task for task, count in tasks.items() if count > 1]
        return sum([await self._release_homes(task, needed, snapshots) for task in repeated])

    async def _release_homes(
        self, task: str, needed: NeededCheckpoints, snapshots: Snapshots
    ) -> int:
        async with self._lock:
            homes = [(r, r.checkpoint) for r in await self._closed_runs(task) if r.checkpoint]
            kept = await needed([(task, run.token.epoch.n) for run, _ in homes])
            # The newest also stays after the workspace has expired.
            kept.add((task, max((ref.token.epoch.n for _, ref in homes), default=0)))
            old = [(run, ref) for run, ref in homes if (task, run.token.epoch.n) not in kept]
            runs = tuple(run for run, _ in old)
            await self._commit_loop.call(
                lambda id_: PurgeRuns(correlation_id=id_, runs=runs, only_checkpoints=True)
            )
        for _, ref in old:
            for snapshot in ref.snapshots:
                snapshots.supersede(snapshot.manifests[0])
        return len(old)

    async def _delete_tasks(self, request: DeleteData) -> bool:
        names, store = set(request.tasks), self._commit_loop.store
        if any(run.task in names for run in staged_ranks(self._commit_loop.runtime.view.values)):
            return False  # The federation stops and closes such a run at the next inventory.
        await self._copies.stop_transfers(names)
        runs = [run for name in names for run in await self._closed_runs(name)]
        runs += [run for name in names for run in await self._closed_runs(name, PREPARED)]
        digests, used = await BlobReferences(store, self._blobs.store).of_tasks(names)
        used |= self._copies.space.reserved_blobs()
        # A copy of a payload is only a cache. The federation decides about the originals.
        refs = [run.spec.payload for run in runs if run.spec.payload is not None]
        copies = {ref.sha256 for ref in refs if self._region not in ref.regions}
        for payload in {*request.payloads, *(copies - used)}:
            digests |= await self._payloads.delete(request.project, payload)
        unused = sorted(d for d in digests - used if not self._payloads.has_file(d))
        if not all([await self._blobs.delete_unless_used(d, request.ended_ms) for d in unused]):
            return False
        await self._copies.space.release_tasks(names)
        self._purge_nodes(runs, sorted(digests - used))
        await self._commit_loop.call(lambda id_: PurgeRuns(correlation_id=id_, runs=tuple(runs)))
        await asyncio.to_thread(scrub, self._store_url)
        return True

    async def _closed_runs(self, task: str, kind: str = DONE) -> list[RegionRun]:
        after = order = order_of_id(TaskName.parse(task, "tasks").id)
        runs: list[RegionRun] = []
        list_rows = self._commit_loop.store.list_rows
        while rows := await list_rows(kind, LISTED, after=after, before=f"{order}/", limit=_PAGE):
            runs += [_decode(row.body) for row in rows]
            after = rows[-1].ord
        return [run for run in runs if run.task == task and not run.native]

    def _purge_nodes(self, runs: Sequence[RegionRun], digests: Sequence[str]) -> None:
        tasks: dict[str, set[str]] = {}
        for run in runs:
            for node in (run.node, *(failure.node for failure in run.attempts.failures)):
                tasks.setdefault(node, set()).add(run.task)
        for node, names in tasks.items():
            ordered = sorted(names)
            for start in range(0, max(len(digests), len(ordered)), _MAX_DIGESTS):
                part = slice(start, start + _MAX_DIGESTS)
                self._send(
                    node, PurgeCache(digests=tuple(digests[part]), tasks=tuple(ordered[part]))
                )
