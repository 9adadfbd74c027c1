"""Reserve space in a blob store before anything is written to it.

A tree gets all of its space or none. If too little is free, caches go first, then spare data, then
copies that another region also has, then the last disks of runs. Otherwise the writer gets an error
that says why it must wait.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.units import format_size
from serverlib.blobs.references import Reference, References, StorageClass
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


class StoreSpace:
    """The free space of one store. Reservations are in memory; after a restart, each write asks.

    Args:
        references: What the store holds.
        max_bytes: The most that it may hold, or 0 for no limit but that of its disk.
        max_copy_bytes: The most that it holds for other regions, or None for any idle space.
        redundant: Returns those of some copies whose data another region has now.
        announce: Notifies the user before a last disk is dropped. If it returns False, all stay.
    """

    def __init__(
        self,
        references: References,
        max_bytes: int = 0,
        max_copy_bytes: int | None = None,
        redundant: Callable[[Sequence[Reference]], Awaitable[list[Reference]]] | None = None,
        announce: Callable[[Reference], Awaitable[bool]] | None = None,
    ) -> None:
        self.references = references
        self._max_bytes = max_bytes or 1 << 62
        self._max_copy_bytes = max_copy_bytes
        self._redundant = redundant
        self._announce = announce
        self._reservations: dict[str, _Reservation] = {}
        self._dropping = asyncio.Lock()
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
        droppable = _DROP_ORDER[:2] if is_copy else _DROP_ORDER
        await self._check_limits(project, size, is_copy=is_copy)
        if (await self.measure(size))[1] >= size:
            return
        async with self._dropping:
            await self.references.collect()
            if (await self.measure(size))[1] + self.used(droppable) >= size:

                async def fits() -> bool:
                    return (await self.measure(size))[1] >= size

                await self._drop_until(fits, droppable)
        if (free := (await self.measure(size))[1]) < size:
            raise _full(size, f"{format_size(max(free, 0))} are free")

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
        if not is_copy or (max_bytes := self._max_copy_bytes) is None:
            return
        needed = size + sum(each.left_bytes for each in self._active() if each.is_copy)
        if self.used([StorageClass.COPY]) + needed > max_bytes:
            raise _full(size, f"`retention.max_copy_bytes` is {format_size(max_bytes)}")

        async def fits() -> bool:
            return self.used([StorageClass.COPY, StorageClass.SPARE]) + needed <= max_bytes

        await self._drop_until(fits, [StorageClass.SPARE])

    async def _drop_until(
        self, fits: Callable[[], Awaitable[bool]], classes: Sequence[StorageClass]
    ) -> None:
        for storage_class in classes:
            async for page in self.references.of_class(storage_class):
                if storage_class is StorageClass.COPY:
                    page = await self._redundant(page) if self._redundant else []
                for reference in page:
                    if await fits() or not self.references.may_collect():
                        return
                    is_disk = storage_class is StorageClass.LAST_DISK
                    if is_disk and self._announce and not await self._announce(reference):
                        return
                    if await self.references.drop(reference, reference.__eq__):
                        _log.info(
                            "dropped for space", project=reference.project, what=reference.path
                        )
                        await self.references.collect(reference.project)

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
