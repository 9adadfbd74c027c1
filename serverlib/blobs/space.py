"""Reserve space in a blob store before anything is written to it.

A tree gets all of its space or none. If too little is free, caches go first, then spare data, then
copies that another region also has, then the last disks of runs. If all that would not be enough,
nothing is dropped, and the writer gets an error that says why it must wait.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.units import format_size
from serverlib.blobs.references import (
    BATCH,
    MIN_BLOB_BYTES,
    Reference,
    References,
    StorageClass,
    StoredBlob,
)
from serverlib.blobs.store import in_thread

IDLE_MS = 60_000
"""A reservation ends when it has not been used for this long."""
SMALL_BYTES = 1 << 20
"""Writes up to this size, such as most logs, may use space that larger ones must leave free."""
PROJECT_SHARE = 0.8
"""The part of a store that one project may fill with data that cannot be dropped."""
_DROP_ORDER = (StorageClass.CACHE, StorageClass.SPARE, StorageClass.COPY, StorageClass.LAST_DISK)
_DELETE_TASKS = (
    "Find large tasks (intertie project show --storage) and delete them (intertie task delete)"
)
_STORE_LESS = "Store less (for a snapshot, list data sets in checkpoint.ignore)"

_log = logger(__name__)


@dataclass(slots=True)
class _Reservation:
    project: str
    is_copy: bool
    left_bytes: int
    used_ms: int


class _DropPlan:
    """Adds up what dropping some references would free. A blob goes only with its last one."""

    def __init__(self) -> None:
        self.freed_bytes = 0
        self._candidates: list[Reference] = []
        self._holders = defaultdict[tuple[str, str], set[str]](set)
        self._useful: set[str] = set()

    def add(self, reference: Reference, blobs: Mapping[str, StoredBlob]) -> None:
        self._candidates.append(reference)
        key = reference.key
        for sha256, blob in blobs.items():
            holders = self._holders[reference.project, sha256]
            if key not in holders and len(holders) + 1 == sum(blob.counts.values()):
                self.freed_bytes += max(blob.size, MIN_BLOB_BYTES)
                self._useful.update(holders, [key])
            holders.add(key)

    def victims(self) -> list[Reference]:
        """Return the references that hold a blob which would go."""
        return [each for each in self._candidates if each.key in self._useful]


class StoreSpace:
    """The free space of one store. Reservations are in memory; after a restart, each write asks.

    Args:
        references: What the store holds.
        max_bytes: The most that it may hold, or 0 for no limit but that of its disk.
        max_copy_bytes: The most that it holds for other regions, or None for any idle space.
        droppable: Returns those of some copies, or of some last disks, that no task depends on.
        announce: Notifies the users before last disks are dropped. If it returns False, all stay.
    """

    def __init__(
        self,
        references: References,
        max_bytes: int = 0,
        max_copy_bytes: int | None = None,
        droppable: Callable[[Sequence[Reference]], Awaitable[list[Reference]]] | None = None,
        announce: Callable[[Sequence[Reference]], Awaitable[bool]] | None = None,
    ) -> None:
        self.references = references
        self._max_bytes = max_bytes or 1 << 62
        self._max_copy_bytes = max_copy_bytes
        self._droppable = droppable
        self._announce = announce
        self._reservations: dict[str, _Reservation] = {}
        self._dropping = asyncio.Lock()
        self._claimed_bytes = 0
        """The size of the write for which data is being dropped. Others must not take its space."""
        self._reserving = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._refused_ms: dict[str, int] = {}
        """When each lease that still waits for space was last refused."""
        references.on_dropped.append(self.release)

    async def reserve(self, lease: Reference, size: int, *, is_copy: bool = False) -> None:
        """Reserve `size` bytes for a lease, in place of its last reservation.

        Raises:
            IntertieError: QUOTA_EXCEEDED, which says what is full.
        """
        self.release(lease)
        await self.references.collect(lease.project)
        if not size:
            return
        # Those that share a limit take turns, or the ranks of a gang would all pass its check.
        async with self._reserving["" if is_copy else lease.project]:
            try:
                await self._make_space(lease.project, size, is_copy=is_copy)
            except IntertieError:
                if not is_copy:  # Another region can take a copy.
                    self._waiting()[lease.key] = self.references.clock.now().utc_ms
                raise
            self._refused_ms.pop(lease.key, None)
            now_ms = self.references.clock.now().utc_ms
            self._reservations[lease.key] = _Reservation(lease.project, is_copy, size, now_ms)

    async def admit(self, lease: Reference, size: int) -> None:
        """Return if `size` bytes are reserved for a lease, or are free. Raises as `reserve`."""
        reservation = self._reservations.get(lease.key)
        if reservation is not None and size <= reservation.left_bytes:
            reservation.used_ms = self.references.clock.now().utc_ms
            # Another program may have filled the disk since the space was reserved.
            if size <= (await in_thread(self.references.blobs.disk_space))[1]:
                return
        if size:
            await self._make_space(lease.project, size, is_copy=False)

    async def record(self, lease: Reference, sha256: str, size: int) -> None:
        """Add a verified blob to a lease, and take its size from the reservation."""
        await self.references.add(lease, {sha256: size})
        if reservation := self._reservations.get(lease.key):
            reservation.left_bytes = max(0, reservation.left_bytes - size)

    def release(self, lease: Reference) -> None:
        """End the reservation of a lease."""
        self._reservations.pop(lease.key, None)

    async def problem(self) -> str:
        """Return why the store counts as full, or ""."""
        if waiting := self._waiting():
            return f"writers that wait for space: {len(waiting)}"
        _, free = await self.measure()
        return "" if free + self.used(_DROP_ORDER[:-1]) > 0 else "full"

    async def measure(self, size: int = SMALL_BYTES + 1) -> tuple[int, int]:
        """Return the bytes that the store can hold, and those free for a write of `size`."""
        capacity, free = await in_thread(self.references.blobs.disk_space)
        capacity = min(capacity, self._max_bytes)
        free = min(free, self._max_bytes - self.used())
        if size > SMALL_BYTES:
            free -= min(capacity // 50, 1 << 30)
        return capacity, free - sum(each.left_bytes for each in self._active())

    async def _make_space(self, project: str, size: int, *, is_copy: bool) -> None:
        """Nothing is awaited after the last check, so two writers cannot get the same space."""
        classes = _DROP_ORDER[:2] if is_copy else _DROP_ORDER
        await self._check_limits(project, size, is_copy=is_copy)
        if is_copy and self._exceeds_copy_limit(size, StorageClass.SPARE):
            await self._plan(size, classes)
            await self._drop_spare_for_copy(size)
        if (await self.measure(size))[1] >= size + self._claimed_bytes:
            return
        async with self._dropping:
            await self.references.collect()
            try:
                while victims := await self._plan(size, classes):
                    self._claimed_bytes = size
                    if not await self._drop(victims):
                        raise await self._refusal(size)
            finally:
                self._claimed_bytes = 0

    async def _check_limits(self, project: str, size: int, *, is_copy: bool) -> None:
        capacity, _ = await self.measure()
        usage = self.references.usage[project]
        kept = usage.total() - sum(usage[each] for each in _DROP_ORDER)
        kept += sum(each.left_bytes for each in self._active() if each.project == project)
        if is_copy:
            kept += usage[StorageClass.COPY]
        limit = int(capacity * PROJECT_SHARE)
        if size > max(limit, SMALL_BYTES):
            raise _full(size, f"one project may use only {format_size(limit)}", _STORE_LESS)
        if kept + (size if size > SMALL_BYTES else 0) > limit:
            has = f"project {project} has {format_size(kept)}"
            raise _full(size, f"{has} of the {format_size(limit)} that one project may use")
        if is_copy and self._exceeds_copy_limit(size):
            limit = self._max_copy_bytes or 0
            raise _full(size, f"`retention.max_copy_bytes` is {format_size(limit)}")

    def _exceeds_copy_limit(self, size: int, *also_counted: StorageClass) -> bool:
        needed = size + sum(each.left_bytes for each in self._active() if each.is_copy)
        used = self.used([StorageClass.COPY, *also_counted])
        return self._max_copy_bytes is not None and used + needed > self._max_copy_bytes

    async def _drop_spare_for_copy(self, size: int) -> None:
        async with aclosing(self._candidates([StorageClass.SPARE])) as candidates:
            async for reference in candidates:
                if not self._exceeds_copy_limit(size, StorageClass.SPARE):
                    return
                await self._drop([reference])

    async def _plan(self, size: int, classes: Sequence[StorageClass]) -> list[Reference]:
        """Return what must go before `size` bytes fit. Raises as `reserve` if they cannot."""
        missing = size - (await self.measure(size))[1]
        if missing <= 0:
            return []
        if await self._might_free(missing, classes):
            plan = _DropPlan()
            async with aclosing(self._candidates(classes)) as candidates:
                async for reference in candidates:
                    plan.add(reference, await self.references.counted_blobs_of(reference))
                    if (await self.measure(size))[1] + plan.freed_bytes >= size:
                        return plan.victims()
        raise await self._refusal(size)

    async def _might_free(self, missing: int, classes: Sequence[StorageClass]) -> bool:
        """Estimate without reading the rows of blobs, because a waiting writer asks often."""
        if self.used(classes) < missing:
            return False
        missing -= self.used(set(classes) - {StorageClass.COPY})
        if missing > 0:
            missing -= sum([each.size async for each in self._candidates([StorageClass.COPY])])
        return missing <= 0

    async def _candidates(self, classes: Sequence[StorageClass]) -> AsyncGenerator[Reference, None]:
        for storage_class in classes if self.references.may_collect() else ():
            needs_review = storage_class in (StorageClass.COPY, StorageClass.LAST_DISK)
            async for page in self.references.of_class(storage_class):
                if needs_review:
                    page = await self._droppable(page) if self._droppable and page else []
                for reference in page:
                    yield reference

    async def _drop(self, victims: Sequence[Reference]) -> bool:
        """Drop the references that have not changed meanwhile. Return whether any went."""
        disks = [each for each in victims if each.storage_class is StorageClass.LAST_DISK]
        for start in range(0, len(disks), BATCH):
            if self._announce and not await self._announce(disks[start : start + BATCH]):
                return False
        has_dropped = False
        for each in victims:
            if self.references.may_collect() and await self.references.drop(each, each.__eq__):
                _log.info("dropped for space", project=each.project, what=each.path)
                await self.references.collect(each.project)
                has_dropped = True
        return has_dropped

    async def _refusal(self, size: int) -> IntertieError:
        _, free = await self.measure(size)
        return _full(size, f"{format_size(max(free, 0))} are free")

    def used(self, classes: Iterable[StorageClass] = StorageClass) -> int:
        """Return the bytes that all projects store in some classes."""
        return sum(usage[each] for usage in self.references.usage.values() for each in classes)

    def _waiting(self) -> dict[str, int]:
        since_ms = self.references.clock.now().utc_ms - IDLE_MS
        self._refused_ms = {key: ms for key, ms in self._refused_ms.items() if ms > since_ms}
        return self._refused_ms

    def _active(self) -> Iterable[_Reservation]:
        since_ms = self.references.clock.now().utc_ms - IDLE_MS
        items = self._reservations.items()
        self._reservations = {key: each for key, each in items if each.used_ms > since_ms}
        return self._reservations.values()


def _full(size: int, why: str, remedy: str = _DELETE_TASKS) -> IntertieError:
    return error(
        Reason.QUOTA_EXCEEDED,
        f"The store is full: {format_size(size)} are needed, and {why}.",
        remedy=f"{remedy}, or ask the operator for more space.",
    )
