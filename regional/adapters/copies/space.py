"""Store the records of copies, and keep their blobs within the space that the operator offers.

The used space consists of the complete copies, the reservations of transfers, and released blobs
that are not deleted yet. A blob that the copies of two tasks share counts twice, unless the copies
are equal, as for tasks that resume from the same task. One project gets only a part of the space.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Mapping
from typing import NamedTuple

from intertie.base.codec import encode_body
from intertie.base.interfaces import Change, Clock, Delete, Put, ShardCommit
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.names import project_of
from intertie.model.task import Snapshot
from intertie.model.units import format_size
from regional.adapters.copies.rows import COPY, StoredCopy, blobs_of_copy, decode_copy
from regional.adapters.retention import NeededCheckpoints
from regional.domain.rows import SHARD
from serverlib.blobs.service import MAX_SETTLE_MS, SharedBlobs
from serverlib.runtime.commit_loop import CommitLoop

SWEEP_S = 300.0
"""How often released blobs are deleted, unless their space is needed earlier."""
RESERVATION_MS = 3_600_000
"""How long an interrupted transfer keeps its space and the blobs that it has fetched."""
_LOW_WATERMARK_PERCENT = 99
"""A full holder deletes spare copies down to this part of its limit, because a search is slow."""


class _Usage(NamedTuple):
    """The bytes of a complete copy. `content` is its snapshots, or the digest of its report."""

    project: str
    content: tuple[Snapshot, ...] | str
    size: int


class CopySpace:
    """The copies of a region. Call `load` first. Methods raise StoreUnavailableError.

    Args:
        commit_loop: Provides the store and its epoch.
        blobs: The region's blobs, and when nodes last asked for them.
        unneeded: Returns those of some digests that no run, payload or complete copy needs.
        clock: The time source.
        max_bytes: The space that the operator offers.
        max_project_bytes: The part of it that one project may use.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        blobs: SharedBlobs,
        unneeded: Callable[[set[str]], Awaitable[set[str]]],
        clock: Clock,
        max_bytes: int,
        max_project_bytes: int,
    ) -> None:
        self._commit_loop = commit_loop
        self._blobs = blobs
        self._unneeded = unneeded
        self._clock = clock
        self._max_bytes = max_bytes
        self._max_project_bytes = max_project_bytes
        self._lock = asyncio.Lock()
        self._usage: dict[str, _Usage] = {}
        self._equal_copies: Counter[_Usage] = Counter()
        self._used_bytes: Counter[str] = Counter()
        """The size of the complete copies, by project."""
        self._inherited: dict[str, str] = {}
        """The task that wrote a copy's data, by key, if that is not the copy's own task."""
        self._reserved: dict[str, dict[str, int]] = {}
        self._interrupted_ms: dict[str, int] = {}
        self._released: dict[str, int] = {}

    async def load(self) -> None:
        """Read the stored copies."""
        async for copy in self._scan():
            self._index(copy)

    async def get(self, key: str) -> StoredCopy | None:
        """Return a complete copy."""
        body = await self._commit_loop.store.get(SHARD, COPY, key) if key in self._usage else None
        return None if body is None else decode_copy(body)

    def inherited_from(self, task: str) -> list[str]:
        """Return the keys of the copies that other tasks have of a task's checkpoint."""
        return [key for key, source in self._inherited.items() if source == task]

    def reserved_blobs(self) -> set[str]:
        """Return the digests that unfinished copies need."""
        return {sha256 for sizes in self._reserved.values() for sha256 in sizes}

    async def reserve(
        self,
        key: str,
        sizes: Mapping[str, int],
        keep: Snapshot | None,
        snapshots: tuple[Snapshot, ...] = (),
    ) -> None:
        """Reserve space for the next version of a copy, which has these blobs and `keep`.

        For a checkpoint, `snapshots` are those that the blobs belong to.

        Raises:
            IntertieError: QUOTA_EXCEEDED. The snapshot `keep` is then still complete.
        """
        async with self._lock:
            self._unreserve(key)
            old = await self.get(key)
            needed = await self._not_in(old, sizes)
            project = project_of(key)
            if (
                old is None
                and _Usage(project, snapshots, sum(sizes.values())) in self._equal_copies
            ):
                needed = {}
            await self._make_space(key, needed)
            if old is not None and keep is not None and self._exceeded_limit(needed, project):
                old = changed(old, snapshots=(keep,))
                await self._put(old)
                needed = await self._not_in(old, sizes)
                await self._make_space(key, needed)
            self._reserved[key] = dict.fromkeys(sizes, 0) | needed
            for sha256 in sizes:
                self._released.pop(sha256, None)
            if limit := self._exceeded_limit({}, project):
                self._unreserve(key)
                more = format_size(sum(needed.values()))
                message = f"it is full: the copy needs {more} more, and {limit}"
                raise error(Reason.QUOTA_EXCEEDED, message)
            if self._excess(self._released):
                await self._delete_released()

    async def put(self, copy: StoredCopy) -> None:
        """Store a complete copy. This releases its reservation and its previous version."""
        async with self._lock:
            reserved = self._reserved.get(copy.key, {})
            held = await self._put(copy)
            self._reserved[copy.key] = {d: size for d, size in reserved.items() if d not in held}
            self._unreserve(copy.key)

    def interrupt(self, key: str) -> None:
        """Keep the reservation of an unfinished copy for a while, so that it can resume."""
        if key in self._reserved:
            self._interrupted_ms[key] = self._clock.now().utc_ms

    async def abandon(self, key: str) -> None:
        """Release the reservation of an unfinished copy."""
        async with self._lock:
            self._unreserve(key)

    async def release(self, key: str) -> None:
        """Release a copy, complete or not."""
        async with self._lock:
            self._unreserve(key)
            if (copy := await self.get(key)) is not None:
                await self._delete(copy)
            self._unindex(key)

    async def release_tasks(self, tasks: Container[str]) -> None:
        """Release the complete and unfinished copies of some tasks, and delete their blobs."""
        keys = [key for key in {*self._usage, *self._reserved} if key.rpartition("/")[0] in tasks]
        for key in keys:
            await self.release(key)
        if keys:
            await self.sweep()

    async def expire(self, retention_ms: int, needed: NeededCheckpoints) -> int:
        """Release the expired copies that no unfinished task needs, and return their number."""
        before_ms = self._clock.now().utc_ms - retention_ms
        count = 0
        for copy in [copy async for copy in self._scan() if copy.since_ms < before_ms]:
            if await needed([(copy.source_task, copy.source_run)]):
                continue
            async with self._lock:
                if await self.get(copy.key) == copy:
                    await self._delete(copy)
                    count += 1
        return count

    async def sweep(self) -> int:
        """Delete the released blobs, and return their number."""
        async with self._lock:
            for key, at_ms in list(self._interrupted_ms.items()):
                if at_ms + RESERVATION_MS < self._clock.now().utc_ms:
                    self._unreserve(key)
            return await self._delete_released() if self._released else 0

    def _excess(self, more: Mapping[str, int], project: str = "", percent: int = 100) -> int:
        """Return the bytes by which more blobs exceed the limit of a project, or of the region."""
        used = self._used_bytes[project] if project else self._used_bytes.total()
        for key, sizes in self._reserved.items():
            if project in ("", project_of(key)):
                used += sum(sizes.values())
        limit = self._max_project_bytes if project else self._max_bytes
        return max(0, used + sum(more.values()) - limit * percent // 100)

    def _exceeded_limit(self, more: Mapping[str, int], project: str) -> str:
        """Describe the limit that more blobs of a project would exceed, or return ""."""
        if self._excess(more, project):
            limit = format_size(self._max_project_bytes)
            return f"a project may use {limit} there (`retention.max_project_copy_bytes`)"
        if self._excess(more):
            return f"`retention.max_copy_bytes` is {format_size(self._max_bytes)}"
        return ""

    async def _not_in(self, copy: StoredCopy | None, sizes: Mapping[str, int]) -> dict[str, int]:
        held = await blobs_of_copy(copy, self._blobs.store) if copy else {}
        return {sha256: size for sha256, size in sizes.items() if sha256 not in held}

    async def _make_space(self, key: str, needed: Mapping[str, int]) -> None:
        """Delete the oldest spare copies if that helps: first for the project's own limit."""
        for project in (project_of(key), ""):
            if not self._excess(needed, project):
                continue
            spare = [copy async for copy in self._scan() if copy.is_spare and copy.key != key]
            spare = [copy for copy in spare if project in ("", project_of(copy.task))]
            if sum(copy.size for copy in spare) < self._excess(needed, project):
                return
            # After a success, the outputs are worth more than the checkpoint.
            for copy in sorted(spare, key=lambda copy: (bool(copy.run), copy.since_ms)):
                if not self._excess(needed, project, _LOW_WATERMARK_PERCENT):
                    break
                await self._delete(copy)

    async def _put(self, copy: StoredCopy) -> dict[str, int]:
        old, held = await self.get(copy.key), await blobs_of_copy(copy, self._blobs.store)
        before = await blobs_of_copy(old, self._blobs.store) if old else {}
        copy = changed(copy, size=sum(held.values()))
        self._index(copy)  # First, because a commit can succeed although this call is cancelled.
        await self._commit(Put(COPY, copy.key, encode_body(copy)))
        self._released |= {d: size for d, size in before.items() if d not in held}
        return held

    async def _delete(self, copy: StoredCopy) -> None:
        held = await blobs_of_copy(copy, self._blobs.store)
        await self._commit(Delete(COPY, copy.key))
        self._unindex(copy.key)
        self._released |= held

    def _unreserve(self, key: str) -> None:
        self._released |= self._reserved.pop(key, {})
        self._interrupted_ms.pop(key, None)

    async def _delete_released(self) -> int:
        unused = await self._unneeded(self._released.keys() - self.reserved_blobs())
        delete = self._blobs.delete_unless_used
        count = sum([await delete(sha256, 0, MAX_SETTLE_MS) for sha256 in unused])
        self._released = {}  # What remains belongs to runs, and expires with them.
        return count

    def _index(self, copy: StoredCopy) -> None:
        self._unindex(copy.key)
        usage = _Usage(project_of(copy.task), copy.report or copy.snapshots, copy.size)
        self._usage[copy.key] = usage
        if usage not in self._equal_copies:
            self._used_bytes[usage.project] += usage.size
        self._equal_copies[usage] += 1
        if copy.source_task != copy.task:
            self._inherited[copy.key] = copy.source_task

    def _unindex(self, key: str) -> None:
        self._inherited.pop(key, None)
        if (usage := self._usage.pop(key, None)) is None:
            return
        self._equal_copies[usage] -= 1
        if not self._equal_copies[usage]:
            del self._equal_copies[usage]
            self._used_bytes[usage.project] -= usage.size

    async def _scan(self) -> AsyncIterator[StoredCopy]:
        async for row in self._commit_loop.store.scan(SHARD, COPY):
            yield decode_copy(row.body)

    async def _commit(self, change: Change) -> None:
        epoch = self._commit_loop.heads[SHARD].epoch
        await self._commit_loop.store.commit([ShardCommit(SHARD, epoch, 0, [change])])
