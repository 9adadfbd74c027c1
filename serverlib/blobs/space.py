"""Reserve space in a blob store before anything is written to it.

A tree gets all of its space or none, and data is dropped only for a tree that then fits. Caches go
first, then spare data, copies that another region also has, the last disks of runs, and finally the
writer's own older snapshot. Within a class, guests give first, and then whoever has most.

A guest's write drops only the caches and spare data of a home project. A copy for another region
drops only those classes of any project.

Results and checkpoints are never dropped, and a dead partner cannot delete its own. So partners may
fill only a part of the store with them, apart from the last save of a run that must leave. What
exceeds that part, or keeps a home project waiting, is handed back (`to_hand_back`).
"""

import asyncio
from collections import Counter, defaultdict, deque
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import aclosing, suppress
from dataclasses import dataclass

from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.partners import federation_of, qualified_project, tenant_of
from intertie.model.units import format_size
from serverlib.blobs.drop_plan import DropPlan
from serverlib.blobs.group_commit import GroupCommit
from serverlib.blobs.references import (
    BATCH,
    Reference,
    References,
    StorageClass,
)
from serverlib.blobs.store import in_thread, uninterrupted

IDLE_MS = 60_000
"""A reservation ends when it has not been used for this long."""
SMALL_BYTES = 1 << 20
"""Writes up to this size, such as most logs, may use space that larger ones must leave free."""
PROJECT_SHARE = 0.8
"""The part of a store that one project may fill with data that cannot be dropped."""
PARTNERS_SHARE = 0.5
"""The part that all partners together may fill so. One of them gets `PROJECT_SHARE` of that."""
_EXPENDABLE = (StorageClass.CACHE, StorageClass.SPARE)
DROP_ORDER = (*_EXPENDABLE, StorageClass.COPY, StorageClass.LAST_DISK)
_DELETE_TASKS = (
    "Find large tasks (intertie project show --storage) and delete them (intertie task delete)"
)
_DISCARD_PARTNER = (
    "If this lasts, a partner is down or has no space. Delete your own large tasks, have the "
    "operator delete the partner's data (intertie pool partner remove NAME --discard)"
)
_STORE_LESS = "Store less (for a snapshot, list data sets in checkpoint.ignore)"

_log = logger(__name__)


@dataclass(slots=True)
class _Reservation:
    project: str
    is_copy: bool
    left_bytes: int
    used_ms: int


@dataclass(frozen=True, slots=True)
class _Write:
    project: str
    size: int
    is_copy: bool
    is_last_save: bool = False

    @property
    def counted_bytes(self) -> int:
        """The size that counts against limits. A small write is allowed until they are exceeded."""
        return self.size if self.size > SMALL_BYTES else 0


@dataclass(frozen=True, slots=True)
class OlderSnapshot:
    """A snapshot that a writer gives up if nothing else makes enough space.

    Attributes:
        references: Those that have it beside a newer one.
        digests: The blobs that they would lose.
        is_newer_whole: Checks the files of the newer snapshot.
        drop: Removes it from the references. Returns False if it is needed after all.
    """

    references: Sequence[Reference]
    digests: Collection[str]
    is_newer_whole: Callable[[], Awaitable[bool]]
    drop: Callable[[], Coroutine[None, None, bool]]


FindOlderSnapshot = Callable[[], Awaitable[OlderSnapshot | None]]


class StoreSpace:
    """The free space of one store. Reservations are in memory; after a restart, each write asks.

    Args:
        references: What the store holds.
        max_bytes: The most that it may hold, or 0 for no limit but that of its disk.
        max_copy_bytes: The most that it holds for other regions, or None for any idle space.
        droppable: Returns those of some copies, or of some last disks, that no task depends on.
        announce: Notifies the users before last disks are dropped. If it returns False, all stay.
        is_home: Returns whether a project belongs to the owner of the store.
        drop: Drops a reference unless it has changed, and returns whether it went.
    """

    def __init__(
        self,
        references: References,
        max_bytes: int = 0,
        max_copy_bytes: int | None = None,
        droppable: Callable[[Sequence[Reference]], Awaitable[list[Reference]]] | None = None,
        announce: Callable[[Sequence[Reference]], Awaitable[bool]] | None = None,
        is_home: Callable[[str], bool] = lambda _: False,
        drop: Callable[[Reference], Awaitable[bool]] | None = None,
    ) -> None:
        self.references = references
        self._commits = GroupCommit(references)
        self._max_bytes = max_bytes or 1 << 62
        self._max_copy_bytes = max_copy_bytes
        self._droppable = droppable
        self._announce = announce
        self.is_home = is_home
        self.is_leaving: Callable[[Reference], bool] = lambda _: False
        """Returns whether a lease belongs to a run that the owner has stopped."""
        self._drop_one = drop or (lambda each: references.drop(each, each.__eq__))
        self._reservations: dict[str, _Reservation] = {}
        self._dropping = asyncio.Lock()
        self._claimed_bytes = 0
        """The size of the write for which data is being dropped. Others must not take its space."""
        self._reserving = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._refused_ms: dict[str, int] = {}
        """When each lease that still waits for space was last refused."""
        self._home_needs: dict[str, tuple[int, int]] = {}
        """For each home project, when it last found too little free space, and how many bytes."""
        references.on_dropped.append(self.release)

    async def reserve(
        self,
        lease: Reference,
        size: int,
        *,
        is_copy: bool = False,
        older: FindOlderSnapshot | None = None,
    ) -> None:
        """Reserve `size` bytes for a lease, in place of its last reservation.

        Raises:
            IntertieError: QUOTA_EXCEEDED, which says what is full. If an empty store would be too
                small, its metadata has `max_tree_bytes`.
        """
        self.release(lease)
        await self.references.collect(lease.project)
        if size:
            await self._reserve(lease, self._write_of(lease, size, is_copy), older)

    async def admit(
        self, lease: Reference, size: int, remaining: int = 0, *, is_copy: bool = False
    ) -> None:
        """Return if a lease may write `size` bytes. Raises as `reserve`.

        If they are neither reserved nor free, this reserves all `remaining` bytes of the transfer.
        Otherwise each of its chunks could drop data, and the last one still be refused.
        """
        if not await self.has_space(lease, size, is_copy=is_copy):
            await self._reserve(lease, self._write_of(lease, max(size, remaining), is_copy))

    async def has_space(self, lease: Reference, size: int, *, is_copy: bool = False) -> bool:
        """Return whether `size` bytes are reserved for a lease, or are free. Drops nothing."""
        reservation = self._reservations.get(lease.key)
        if reservation is not None and size <= reservation.left_bytes:
            reservation.used_ms = self.references.clock.now().utc_ms
            # Another program may have filled the disk since the space was reserved.
            if size <= (await in_thread(self.references.blobs.disk_space))[1]:
                return True
        with suppress(IntertieError):
            return not size or await self._is_free(self._write_of(lease, size, is_copy))
        return False

    async def is_within_share(self, project: str, size: int) -> bool:
        """Return whether a project may store `size` more bytes, if they were free."""
        with suppress(IntertieError):
            await self._check_limits(_Write(project, size, is_copy=False), self._new_plan())
            return True
        return False

    async def project_limit(self, project: str) -> int:
        """Return the most bytes that a project may store."""
        return int(await self._capacity_for(_Write(project, 0, is_copy=False)) * PROJECT_SHARE)

    async def to_hand_back(self, partner: str) -> int:
        """Return how many bytes a partner should take back. It is 0 or less if none."""
        tenant = tenant_of(qualified_project("", partner))
        write = _Write(tenant, 0, is_copy=False)
        kept = self._stored(write, self._new_plan(), lambda name: tenant_of(name) == tenant)
        excess = kept - await self.project_limit(tenant) if kept else 0
        since_ms = self.references.clock.now().utc_ms - IDLE_MS
        needs = [size for at_ms, size in self._home_needs.values() if at_ms > since_ms]
        if not needs:
            return excess
        _, free = await self.measure()
        return max(excess, max(needs) - free - self.used(_EXPENDABLE))

    async def record(self, lease: Reference, sha256: str, size: int) -> None:
        """Add a verified blob to a lease, and take its size from the reservation."""
        await self._commits.add(lease, sha256, size)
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
        return "" if free + self.used(DROP_ORDER[:-1]) > 0 else "full"

    async def measure(self, size: int = SMALL_BYTES + 1) -> tuple[int, int]:
        """Return the bytes that the store can hold, and those free for a write of `size`."""
        capacity, free = await in_thread(self.references.blobs.disk_space)
        capacity = min(capacity, self._max_bytes)
        free = min(free, self._max_bytes - self.used())
        if size > SMALL_BYTES:
            free -= min(capacity // 50, 1 << 30)
        return capacity, free - sum(each.left_bytes for each in self._active())

    def _write_of(self, lease: Reference, size: int, is_copy: bool) -> _Write:
        is_last_save = bool(federation_of(lease.project)) and not is_copy and self.is_leaving(lease)
        return _Write(lease.project, size, is_copy, is_last_save)

    async def _reserve(
        self, lease: Reference, write: _Write, older: FindOlderSnapshot | None = None
    ) -> None:
        # Those that share a limit take turns, or the ranks of a gang would all pass its check.
        async with self._reserving["" if write.is_copy else tenant_of(write.project)]:
            replaced = self._reservations.pop(lease.key, None)
            try:
                capacity = await self._capacity_for(write)
                await self._make_space(write, older)
                # Partners do not take turns, so that none can delay another. So one may have
                # reserved space meanwhile.
                self._check_partners_limit(write, self._new_plan(), capacity)
            except IntertieError:
                if replaced is not None:  # The lease's other writes go on.
                    self._reservations[lease.key] = replaced
                if not write.is_copy:  # Another region can take a copy.
                    self._waiting()[lease.key] = self.references.clock.now().utc_ms
                raise
            self._refused_ms.pop(lease.key, None)
            if write.size >= self._home_needs.get(write.project, (0, 0))[1]:
                self._home_needs.pop(write.project, None)
            now_ms = self.references.clock.now().utc_ms
            self._reservations[lease.key] = _Reservation(
                write.project, write.is_copy, write.size, now_ms
            )

    async def _make_space(self, write: _Write, find_older: FindOlderSnapshot | None) -> None:
        """Nothing is awaited after the last check, so two writers cannot get the same space."""
        try:
            if not await self._is_free(write):
                await self._free(write, None)
        except IntertieError:
            may_drop = self.references.may_collect(write.project)
            older = await find_older() if find_older and may_drop else None
            if older is None or not await self._would_help(write, older):
                raise
            await self._free(write, older)

    async def _is_free(self, write: _Write) -> bool:
        plan = self._new_plan()
        await self._check_limits(write, plan)
        if self._exceeds_copy_limit(write, plan, StorageClass.SPARE):
            return False
        return await self._missing(write, plan) + self._claimed_bytes <= 0

    async def _would_help(self, write: _Write, older: OlderSnapshot) -> bool:
        with suppress(IntertieError):
            await self._plan(write, older)
            return await older.is_newer_whole()
        return False

    async def _free(self, write: _Write, older: OlderSnapshot | None) -> None:
        async with self._dropping:
            await self.references.collect()
            try:
                while (victims := await self._plan(write, older)) or older:
                    self._claimed_bytes = write.size
                    if not await self._drop(victims, older):
                        raise await self._refusal(write)
                    older = None
            finally:
                self._claimed_bytes = 0

    async def _capacity_for(self, write: _Write) -> int:
        """Return the bytes that the store can hold, or for a partner those of all partners."""
        capacity, free = await self.measure(0)
        if not federation_of(write.project):
            return capacity
        # Other programs may share the disk, so only the space that they leave is divided.
        reserved = sum(each.left_bytes for each in self._active())
        share = PROJECT_SHARE if write.is_last_save else PARTNERS_SHARE
        return int(min(capacity, self.used() + reserved + free) * share)

    def _check_partners_limit(self, write: _Write, plan: DropPlan, capacity: int) -> None:
        if federation_of(write.project):
            kept = self._kept(write, plan, lambda name: bool(federation_of(name)))
            if kept + write.counted_bytes > capacity:
                limit = format_size(capacity)
                raise _full(write.size, f"all partners together may use only {limit}")

    async def _check_limits(self, write: _Write, plan: DropPlan) -> None:
        project = tenant_of(write.project)
        size = write.size
        capacity = await self._capacity_for(write)
        limit = int(capacity * PROJECT_SHARE)
        if size > (max_bytes := max(limit, SMALL_BYTES)):
            why = f"one project may use only {format_size(limit)}"
            raise _full(size, why, _STORE_LESS, {"max_tree_bytes": str(max_bytes)})
        self._check_partners_limit(write, plan, capacity)
        kept = self._kept(write, plan, lambda name: tenant_of(name) == project)
        if kept + write.counted_bytes > limit:
            has = f"project {project} has {format_size(kept)}"
            raise _full(size, f"{has} of the {format_size(limit)} that one project may use")
        if self._exceeds_copy_limit(write, plan):
            limit = self._max_copy_bytes or 0
            raise _full(size, f"`retention.max_copy_bytes` is {format_size(limit)}")

    def _kept(self, write: _Write, plan: DropPlan, is_counted: Callable[[str], bool]) -> int:
        """Return the bytes of some projects that are reserved, or that a write cannot displace."""
        reserved = sum(each.left_bytes for each in self._active() if is_counted(each.project))
        return self._stored(write, plan, is_counted) + reserved

    def _stored(self, write: _Write, plan: DropPlan, is_counted: Callable[[str], bool]) -> int:
        classes = set(StorageClass).difference(DROP_ORDER)
        if write.is_copy:
            classes.add(StorageClass.COPY)
        return sum(plan.used(classes, name) for name in filter(is_counted, self.references.usage))

    def _exceeds_copy_limit(
        self, write: _Write, plan: DropPlan, *also_counted: StorageClass
    ) -> bool:
        if not write.is_copy or self._max_copy_bytes is None:
            return False
        needed = write.size + sum(each.left_bytes for each in self._active() if each.is_copy)
        return plan.used([StorageClass.COPY, *also_counted]) + needed > self._max_copy_bytes

    async def _missing(self, write: _Write, plan: DropPlan) -> int:
        return write.size - (await self.measure(write.size))[1] - plan.freed_bytes

    def _new_plan(self) -> DropPlan:
        return DropPlan(self.references.usage)

    async def _plan(self, write: _Write, older: OlderSnapshot | None) -> list[Reference]:
        """Return what must go besides `older` before a write fits, or raise as `reserve`."""
        plan = self._new_plan()
        if older is not None:
            blobs = await self.references.counted_blobs(write.project, older.digests)
            for reference in older.references:
                plan.trim(reference, blobs)
        await self._check_limits(write, plan)
        async with aclosing(self._extend(write, plan, StorageClass.SPARE)) as steps:
            while self._exceeds_copy_limit(write, plan, StorageClass.SPARE):
                if await anext(steps, None) is None:
                    break
        if (missing := await self._missing(write, plan)) <= 0:
            return plan.victims()
        for storage_class in DROP_ORDER if await self._might_free(write, missing, plan) else ():
            async with aclosing(self._extend(write, plan, storage_class)) as steps:
                async for _ in steps:
                    if await self._missing(write, plan) <= 0:
                        return plan.victims()
        raise await self._refusal(write)

    def _projects_that_give(self, write: _Write, storage_class: StorageClass) -> set[str]:
        """Return the projects whose data of a class may be dropped for a write."""
        projects = set(filter(self.references.may_collect, self.references.usage))
        if storage_class in _EXPENDABLE:
            return projects
        if write.is_copy:
            return set()
        if self.is_home(write.project):
            return projects
        return {project for project in projects if not self.is_home(project)}

    async def _might_free(self, write: _Write, missing: int, plan: DropPlan) -> bool:
        """Estimate without reading the rows of blobs, because a waiting writer asks often."""
        offered = Counter[StorageClass]()
        for storage_class in DROP_ORDER:
            for project in self._projects_that_give(write, storage_class):
                offered[storage_class] += plan.used([storage_class], project)
        if offered.total() < missing:
            return False
        missing -= offered.total() - offered[StorageClass.COPY]
        if missing > 0:
            copies = self._candidates(write, StorageClass.COPY)
            missing -= sum([each.size async for each in copies])
        return missing <= 0

    async def _extend(
        self, write: _Write, plan: DropPlan, storage_class: StorageClass
    ) -> AsyncGenerator[Reference]:
        """Add one reference after another to a plan. A project gives what expires first."""
        references = self.references
        projects = self._projects_that_give(write, storage_class)
        found = defaultdict[str, deque[Reference]](deque)
        async with aclosing(self._candidates(write, storage_class)) as candidates:
            while projects:
                project = plan.next_to_give(projects, storage_class, self.is_home)
                while not found[project] and (candidate := await anext(candidates, None)):
                    found[candidate.project].append(candidate)
                if not found[project]:
                    projects = {name for name, left in found.items() if left}
                    continue
                reference = found[project].popleft()
                digests = await references.blobs_of(reference)
                plan.drop(reference, await references.counted_blobs(project, digests))
                yield reference

    async def _candidates(
        self, write: _Write, storage_class: StorageClass
    ) -> AsyncGenerator[Reference]:
        projects = self._projects_that_give(write, storage_class)
        async for page in self.references.of_class(storage_class):
            page = [each for each in page if each.project in projects]
            if storage_class not in _EXPENDABLE:
                page = await self._droppable(page) if self._droppable and page else []
            for reference in page:
                yield reference

    async def _drop(self, victims: Sequence[Reference], older: OlderSnapshot | None) -> bool:
        """Drop what has not changed meanwhile. Return whether anything went."""
        disks = [each for each in victims if each.storage_class is StorageClass.LAST_DISK]
        for start in range(0, len(disks), BATCH):
            if self._announce and not await self._announce(disks[start : start + BATCH]):
                return False
        if older is not None:
            if not await uninterrupted(older.drop()):
                return False
            first = older.references[0]
            _log.info("older snapshot dropped for space", project=first.project, what=first.path)
            await self.references.collect(first.project)
        has_dropped = older is not None
        for each in victims:
            if self.references.may_collect(each.project) and await self._drop_one(each):
                _log.info("dropped for space", project=each.project, what=each.path)
                await self.references.collect(each.project)
                has_dropped = True
        return has_dropped

    async def _refusal(self, write: _Write) -> IntertieError:
        _, free = await self.measure(write.size)
        why = f"{format_size(max(free, 0))} are free"
        lent = self._stored(write, self._new_plan(), lambda name: bool(federation_of(name)))
        if not (lent and self.is_home(write.project)) or write.is_copy:
            return _full(write.size, why)
        self._home_needs[write.project] = self.references.clock.now().utc_ms, write.size
        why += f", and the region is handing back the {format_size(lent)} of its partners"
        return _full(write.size, why, _DISCARD_PARTNER)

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


def _full(
    size: int, why: str, remedy: str = _DELETE_TASKS, metadata: Mapping[str, str] | None = None
) -> IntertieError:
    return error(
        Reason.QUOTA_EXCEEDED,
        f"The store is full: {format_size(size)} are needed, and {why}.",
        remedy=f"{remedy}, or ask the operator for more space.",
        metadata=metadata,
    )
