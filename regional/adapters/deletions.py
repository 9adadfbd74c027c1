"""Carry out the federation's requests to delete secrets and tasks.

Blobs go first and rows last, so an interrupted deletion can be repeated. The metering log stays.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence

from intertie.base.codec import decoder
from intertie.model.dependencies import for_member, input_tasks
from intertie.model.inputs import uploaded_digests
from intertie.model.partners import federation_of, federation_of_task
from regional.adapters.copies.receiver import CopyReceiver
from regional.adapters.payloads import PayloadStore
from regional.adapters.secrets import CiphertextFiles
from regional.domain.events import PurgeRuns
from regional.domain.pool.run_store import staged_ranks
from regional.domain.rows import DONE, PREPARED, SHARD
from regional.domain.runs.run import RegionRank
from regional.logs.store import RunLogs
from regional.storage.blob_source import FETCHED
from regional.storage.task_data import (
    INPUT,
    TaskData,
    stored_ranks,
)
from serverlib.blobs.references import BATCH
from serverlib.model.agent_session import PurgeCache
from serverlib.model.federation_session import DeleteData
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.erase import RowEraser

_MAX_TASKS = 10_000

_decode = decoder(RegionRank)


class Deleter:
    """Deletes data permanently. The federation repeats a request until it is confirmed.

    Args:
        region: ID of this region.
        store_url: Names the files of the store.
        commit_loop: Has the runs.
        data: The references of tasks.
        logs: The logs of runs.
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
        data: TaskData,
        logs: RunLogs,
        payloads: PayloadStore,
        ciphertexts: CiphertextFiles,
        copies: CopyReceiver,
        send: Callable[[str, PurgeCache], bool],
    ) -> None:
        self._region = region
        self.eraser = RowEraser(store_url)
        self._commit_loop = commit_loop
        self._data = data
        self._logs = logs
        self._payloads = payloads
        self._ciphertexts = ciphertexts
        self._copies = copies
        self._send = send
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._active: set[tuple[str, str]] = set()

    async def delete(self, request: DeleteData) -> bool:
        """Return whether everything in the request is gone."""
        federation = federation_of(request.project)
        key = (federation, request.id)
        if key in self._active:
            return False
        self._active.add(key)
        try:
            for version in request.secret_versions:
                await asyncio.to_thread(self._ciphertexts.delete, request.project, version)
            async with self._locks[federation]:
                return not request.tasks or await self._delete_tasks(request)
        finally:
            self._active.remove(key)

    async def delete_partner(self, partner: str) -> None:
        """Delete all runs and data of a partner that the core no longer has. Idempotent."""
        references = self._data.references
        async with self._locks[partner]:
            for kind in (DONE, PREPARED):
                rows = self._commit_loop.store.scan(SHARD, kind)
                keys = [row.key async for row in rows if federation_of_task(row.key) == partner]
                for start in range(0, len(keys), BATCH):
                    await self._delete_runs(kind, keys[start : start + BATCH])
            await self._payloads.delete_partner(partner)
            await asyncio.to_thread(self._ciphertexts.delete_partner, partner)
            await references.adopt_unknown()
            for project in [each for each in references.usage if federation_of(each) == partner]:
                await references.delete_project(project)
        await self.eraser.erase()

    async def _delete_runs(self, kind: str, keys: Sequence[str]) -> None:
        bodies = await self._commit_loop.store.get_many(SHARD, kind, keys)
        runs = tuple(map(_decode, bodies.values()))
        for rank in runs:
            await self._logs.delete(rank.key)
        self._purge_nodes(runs)
        await self._commit_loop.call(lambda id_: PurgeRuns(correlation_id=id_, runs=runs))

    async def _delete_tasks(self, request: DeleteData) -> bool:
        names, store = set(request.tasks), self._commit_loop.store
        if any(run.task in names for run in staged_ranks(self._commit_loop.runtime.view.values)):
            return False  # The federation stops and closes such a run at the next inventory.
        await self._copies.stop_transfers(names)
        references, project = self._data.references, request.project
        if project == self._region or not references.may_collect(project):
            return project == self._region  # Native tasks belong to the operator.
        runs: list[RegionRank] = []
        for name in names:
            async with self._data.lock(name):
                for kind in (DONE, PREPARED):
                    for rank in await stored_ranks(store, name, kinds=[kind]):
                        runs.append(rank)
                        await self._logs.delete(rank.key)
                for reference in await self._data.owned(name):
                    await references.drop(reference)
        await self._drop_inputs(request, runs)
        await references.collect(project)
        self._purge_nodes(runs)
        await self._commit_loop.call(lambda id_: PurgeRuns(correlation_id=id_, runs=tuple(runs)))
        await self.eraser.erase()
        return True

    async def _drop_inputs(self, request: DeleteData, runs: Sequence[RegionRank]) -> None:
        """Delete the payloads of some runs and what was fetched for them."""
        references, project = self._data.references, request.project
        live = [
            for_member(run.spec, run.request.index)
            for run in staged_ranks(self._commit_loop.runtime.view.values)
            if run.project == project
        ]
        named = {each for run in runs for each in uploaded_digests(run.spec)}
        named.difference_update(*map(uploaded_digests, live))
        cached = [references.new(project, FETCHED, sha256) for sha256 in named]
        specs = (for_member(run.spec, run.request.index) for run in runs)
        upstreams = {each for spec in specs for each in input_tasks(spec)}
        for upstream in upstreams.difference(*map(input_tasks, live)):
            cached += [
                each for each in await references.below(project, upstream) if INPUT in each.name
            ]
        # A copy of a payload is only a cache. The federation decides about the originals.
        refs = filter(None, (run.spec.payload for run in runs))
        copies = {ref.sha256 for ref in refs if not self._payloads.is_original(project, ref)}
        copies -= {spec.payload.sha256 for spec in live if spec.payload}
        for payload in {*request.payloads, *copies}:
            await self._payloads.delete(project, payload)
        for reference in cached:
            await references.drop_with_pull(reference)

    def _purge_nodes(self, runs: Sequence[RegionRank]) -> None:
        tasks: dict[str, set[str]] = {}
        for run in runs:
            for node in (run.node, *(failure.node for failure in run.attempts.failures)):
                tasks.setdefault(node, set()).add(run.task)
        for node, names in tasks.items():
            ordered = sorted(names)
            for start in range(0, len(ordered), _MAX_TASKS):
                self._send(node, PurgeCache(tasks=tuple(ordered[start : start + _MAX_TASKS])))
