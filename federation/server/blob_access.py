"""Access control and retention for blobs at the federation.

A project can access the blobs that it uploaded, until they have been unused for the retention
period. A region can access the blobs that its live tasks need. Other callers have no access.

Each access renews the retention period. A blob therefore cannot expire between `StatBlobs` or a
submission and the creation of the task that needs it.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from federation.domain.events import PurgeBlob, RetainBlob
from federation.domain.tasks.blobs import BLOB, BlobOwner, blob_key, blob_shard
from federation.server.task.reader import TaskReader
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.task import Task
from serverlib.blobs.run_uploads import RunUploads
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop

MAX_CACHED = 200_000
"""Maximum number of cached last-use times."""
RENEWALS_PER_PERIOD = 8
"""A row's last-use time is rewritten at most this many times per retention period."""
_PAGE = 1_000
_PURGED_AT_ONCE = 64

_decode = decoder(BlobOwner)


MaySend = Callable[[Task, str, str], bool]
"""Takes a live task, a blob digest and a region."""


class FederationBlobAccess:
    """Decides which blobs a caller can access, and which blobs can be deleted.

    Args:
        commit_loop: Commits ownership rows.
        tasks: Provides the blobs that live tasks need.
        blobs: Its per-blob locks keep rows and content consistent.
        clock: Timestamps each use.
        retention_ms: How long a blob that no live task needs is kept after its last use.
        may_send: Returns whether the residency policy allows a task's blob to go to a region.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        blobs: BlobStore,
        clock: Clock,
        retention_ms: int,
        may_send: MaySend,
    ) -> None:
        assert retention_ms > 0, "retention must be positive"
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._blobs = blobs
        self._clock = clock
        self._may_send = may_send
        self._run_uploads = RunUploads()
        self._fresh_ms = retention_ms // RENEWALS_PER_PERIOD
        self._used_ms: OrderedDict[tuple[str, str], int] = OrderedDict()

    # --- access ----------------------------------------------------------------------------------

    async def visible(self, identity: Identity, digests: Sequence[str]) -> frozenset[str]:
        """Return the digests that the caller can access."""
        if identity.role is Role.PROJECT:
            assert identity.project is not None, "a project identity names its project"
            return frozenset(digests) - await self.missing(identity.project, digests)
        if identity.role is Role.SCHEDULER:
            assert identity.region is not None, "a scheduler's identity names its region"
            needed = frozenset(d for d in digests if self._may_fetch(identity.region, d))
            return needed - self._tasks.core.trust.withheld_blobs(identity.region)
        return frozenset()

    def _may_fetch(self, region: str, sha256: str) -> bool:
        """Return whether a live task in the region needs the blob and residency allows it."""
        core = self._tasks.core
        needs = core.blob_usage
        if any(
            self._may_send(t, sha256, region)
            for t in core.preparations.tasks_needing(region, sha256)
        ):
            return True
        if not needs.is_needed_at(region, sha256):
            return False
        classified = (core.tasks.live[id_] for id_ in needs.classified.get(sha256, ()))
        here = [task for task in classified if task.region == region]
        if len({task.group or task.id for task in here}) < needs.counts()[sha256][region]:
            return True  # Another task needs the blob and gives it no data class.
        return any(self._may_send(task, sha256, region) for task in here)

    async def record_upload(self, identity: Identity, sha256: str, size: int) -> None:
        """Record that a project uploaded a blob. The caller must hold the blob's lock."""
        assert identity.project is not None, "only projects may upload"
        is_new = await self._owner(identity.project, sha256) is None
        await self._renew(identity.project, sha256, size, is_new=is_new)
        self._run_uploads.record(sha256)

    def check_upload(self, identity: Identity, size: int, pending: int) -> None:
        """Raise QUOTA_EXCEEDED if the caller's project may not store `size` more bytes."""
        assert identity.project is not None, "only projects may upload"
        self._tasks.core.quotas.check_upload(identity.project, size, pending)

    async def _owner(self, project: str, sha256: str) -> BlobOwner | None:
        key = blob_key(sha256, project)
        body = await self._commit_loop.store.get(blob_shard(sha256), BLOB, key)
        return None if body is None else _decode(body)

    async def missing(self, project: str, digests: Iterable[str]) -> frozenset[str]:
        """Return the digests that a project has not uploaded or that expired. Renew the others."""
        now_ms = self._clock.now().utc_ms
        named = set(digests)
        hidden = self._run_uploads.hidden(named)
        old = [d for d in named - hidden if not self._is_fresh(project, d, now_ms)]
        return hidden.union([d for d in old if not await self._has(project, d)])

    async def _has(self, project: str, sha256: str) -> bool:
        async with self._blobs.lock(sha256):
            owner = await self._owner(project, sha256)
            if owner is None:
                return False
            (stat,) = await self._blobs.stat([sha256])
            if not stat.exists:
                return False
            self._cache(owner)
            if not self._is_fresh(project, sha256, self._clock.now().utc_ms):
                await self._renew(project, sha256, stat.size)
        return True

    async def _renew(self, project: str, sha256: str, size: int, *, is_new: bool = False) -> None:
        def make_event(correlation_id: int) -> RetainBlob:
            return RetainBlob(
                correlation_id=correlation_id,
                project=project,
                sha256=sha256,
                size=size,
                is_new=is_new,
            )

        owner = await self._commit_loop.call(make_event)
        assert isinstance(owner, BlobOwner), "expected a BlobOwner"
        self._cache(owner)

    # --- garbage collection ----------------------------------------------------------------------

    async def try_release(self, sha256: str, before_utc_ms: int) -> bool:
        """Delete ownership rows last used before the cutoff. The caller must hold the blob's lock.

        Returns:
            True if the blob can be deleted: no row remains and no task needs it.
        """
        rows = await self._owners(sha256)
        old = tuple(row.project for row in rows if row.used_ms < before_utc_ms)
        if rows and not old:
            return False
        size = max((row.size for row in rows), default=0)
        is_free = await self._commit_loop.call(
            lambda correlation_id: PurgeBlob(
                correlation_id=correlation_id, sha256=sha256, projects=old, size=size
            )
        )
        if is_free:
            for project in old:
                self._used_ms.pop((sha256, project), None)
        return is_free is True and len(old) == len(rows)

    async def purge(self, project: str, digests: Iterable[str]) -> None:
        """End a project's ownership of blobs, and delete those that have no other owner."""

        async def purge_one(sha256: str) -> None:
            async with self._blobs.lock(sha256):
                owner = await self._owner(project, sha256)
                projects, size = ((project,), owner.size) if owner else ((), 0)
                event = partial(PurgeBlob, sha256=sha256, projects=projects, size=size)
                if await self._commit_loop.call(lambda id_: event(correlation_id=id_)):
                    self._used_ms.pop((sha256, project), None)
                    if not await self._owners(sha256):
                        await self._blobs.delete(sha256)

        ordered = sorted(digests)
        for start in range(0, len(ordered), _PURGED_AT_ONCE):
            await asyncio.gather(*map(purge_one, ordered[start : start + _PURGED_AT_ONCE]))

    async def _owners(self, sha256: str) -> Sequence[BlobOwner]:
        owners: list[BlobOwner] = []
        after = ""
        while True:
            rows = await self._commit_loop.store.list_rows(BLOB, sha256, after=after, limit=_PAGE)
            owners += [_decode(row.body) for row in rows]
            if len(rows) < _PAGE:
                return owners
            after = rows[-1].ord

    # --- cache -----------------------------------------------------------------------------------

    def _is_fresh(self, project: str, sha256: str, now_ms: int) -> bool:
        used_ms = self._used_ms.get((sha256, project))
        return used_ms is not None and now_ms - used_ms < self._fresh_ms

    def _cache(self, owner: BlobOwner) -> None:
        self._used_ms[owner.sha256, owner.project] = owner.used_ms
        if len(self._used_ms) > MAX_CACHED:
            self._used_ms.popitem(last=False)
