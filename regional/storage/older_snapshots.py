"""Let the older of a task's two snapshots give its space to the next one, or both to its result."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

from intertie.errors import IntertieError
from regional.domain.events import DropPreviousSnapshot
from regional.domain.runs.checkpoints import may_drop_previous, newest_checkpoint
from regional.domain.runs.run import RegionRank
from regional.storage.task_data import OF_RUN, TaskData, stored_ranks
from serverlib.blobs.references import Reference, Review, StorageClass
from serverlib.blobs.space import OlderSnapshot
from serverlib.runtime.commit_loop import CommitLoop

Manifests = tuple[str, ...]
"""One snapshot: the manifest of each rank."""
_CHECK_VALID_S = 60.0


class OlderSnapshots:
    """Finds such snapshots for `StoreSpace.reserve`.

    `review` marks superseded data as spare. `drop` drops a reference, and reports the loss.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        data: TaskData,
        review: Review,
        drop: Callable[[Reference], Awaitable[bool]],
    ) -> None:
        self._drop = drop
        self._commit_loop = commit_loop
        self._data = data
        self._references = data.references
        self._review = review
        self._checks: dict[tuple[str, Manifests], asyncio.Task[bool]] = {}

    async def of_run(self, rank: RegionRank) -> OlderSnapshot | None:
        """Return the previous snapshot of a live run, unless its task may have to go back to it."""
        n = rank.token.epoch.n
        await self._data.sync(rank.task, n)
        with suppress(IntertieError):  # An earlier run may still keep the same blobs.
            await self._review([each for each in await self._resumable(rank) if each.run < n])
        ranks = await stored_ranks(self._commit_loop.store, rank.task, n)
        checkpoint = newest_checkpoint(ranks)
        if checkpoint is None or not may_drop_previous(ranks):
            return None

        async def commit() -> object:
            return await self._commit_loop.call(
                lambda id_: DropPreviousSnapshot(id_, rank.key, checkpoint)
            )

        newer, older = (each.manifests for each in checkpoint.snapshots)
        return await self._find(await self._resumable(rank), newer, older, commit)

    async def of_finished_run(self, rank: RegionRank) -> OlderSnapshot | None:
        """Return all snapshots of a task whose program has succeeded, and so needs none."""
        await self._data.sync(rank.task, rank.token.epoch.n)
        references = await self._resumable(rank)
        digests = set[str]()
        for reference in references:
            digests.update(await self._references.blobs_of(reference))

        async def is_replaceable() -> bool:
            return True

        async def drop() -> bool:
            return any([await self._drop(reference) for reference in references])

        return OlderSnapshot(references, digests, is_replaceable, drop) if references else None

    async def of_copy(self, copy: Reference, newer: Manifests) -> OlderSnapshot | None:
        """Return the snapshot that a copy has besides `newer`."""
        stored = await self._references.get(copy.project, copy.path)
        if stored is None:
            return None
        older = next((group for group in stored.trees if group != newer), newer)
        return await self._find([stored], newer, older)

    async def _resumable(self, rank: RegionRank) -> list[Reference]:
        owned = await self._data.owned(rank.task, OF_RUN)
        return [each for each in owned if each.storage_class is StorageClass.SNAPSHOT]

    async def _find(
        self,
        references: Sequence[Reference],
        newer: Manifests,
        older: Manifests,
        commit: Callable[[], Awaitable[object]] | None = None,
    ) -> OlderSnapshot | None:
        with_both = [each for each in references if newer in each.trees and older in each.trees]
        if not with_both or newer == older:
            return None
        project = with_both[0].project
        blobs = self._references.blobs.of(project)
        groups = {group for each in with_both for group in each.trees}
        listed = {tree: await blobs.tree(tree) for tree in set(chain(*groups))}
        staying = [listed[tree] for tree in chain(*(groups - {older}))]
        if not all(staying):
            return None
        of_older = set(older).union(*(listed[tree] for tree in older))
        removed = of_older.difference(*staying)
        # A blob that both snapshots lack is no reason to keep the older one.
        added = {d: size for tree in newer for d, size in listed[tree].items() if d not in of_older}

        async def drop() -> bool:
            if commit is not None and not await commit():
                return False
            for each in with_both:
                trees = tuple(group for group in each.trees if group != older)
                await self._references.update(each, removed, partial(_has_trees, each), trees=trees)
            return True

        return OlderSnapshot(
            with_both, removed, partial(self._is_whole, project, newer, added), drop
        )

    async def _is_whole(self, project: str, snapshot: Manifests, sizes: Mapping[str, int]) -> bool:
        """With S3 this can outlast the writer's call, so its next call takes over the check."""
        key = (project, snapshot)

        async def check() -> bool:
            try:
                stats = await self._references.blobs.of(project).stat(list(sizes))
            finally:
                asyncio.get_running_loop().call_later(_CHECK_VALID_S, self._checks.pop, key)
            return all(stat.exists and stat.size == sizes[stat.sha256] for stat in stats)

        if key not in self._checks:
            self._checks[key] = asyncio.create_task(check())
        return await asyncio.shield(self._checks[key])


def _has_trees(expected: Reference, stored: Reference) -> bool:
    return stored.trees == expected.trees
