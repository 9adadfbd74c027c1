"""The index of the items of final tasks that lack a copy.

Items with the same project, rules and locations share a queue, in the order of their next attempts.
Only the queues are in memory. One is read when its first item is due and a region can take it, so
items without a possible destination cost nothing. While its regions are unreachable, it is read
once for each session of another region, which may have finished a copy without confirming it.
"""

from collections import Counter
from hashlib import sha256

from federation.domain.copies.catalog import CatalogWalk, DataCatalog
from federation.domain.copies.regions import CopyRegions, data_classes_of
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.rows import INDEX
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.codec import encode_body
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.model.names import order_of_id
from intertie.model.spec import DataItem, PayloadRef, Placement, Residency, RunSpec, TaskSpec
from intertie.model.stored_items import StoredItem
from intertie.model.task import Task

COPY_QUEUE = "copy_queue"
"""Row kind of queues, in the global shard."""
DAY_MS = 86_400_000
MAX_QUEUES = 100
"""From this many queues on, a project's items with new rules share one for each set of regions."""
_MAX_WALKS = 8
"""How many queues of one project are read at once."""


class CopyQueue(Value, frozen=True, kw_only=True):
    """What decides where the items of a queue may go.

    Attributes:
        key: The scope of its index rows.
        regions: The regions that have the items.
        is_restricted: Whether the data must bypass the federation.
        used_ms: Within a day, when an item was last added (UTC).
    """

    key: str = ""
    project: str
    regions: tuple[str, ...]
    placement: Placement
    residency: Residency
    data_classes: tuple[str, ...]
    is_restricted: bool
    used_ms: int = 0

    @property
    def spec(self) -> TaskSpec:
        """A spec whose data may go to the same regions."""
        inputs = (DataItem(name=n, at=self.regions, data_class=n) for n in self.data_classes)
        return TaskSpec(
            run=RunSpec(),
            placement=self.placement,
            residency=self.residency,
            data=tuple(inputs),
            payload=PayloadRef() if self.is_restricted else None,
        )


def queue_of(task: Task, item: StoredItem) -> CopyQueue:
    """Return the queue with exactly the rules of an item."""
    spec = spec_of(task)
    queue = CopyQueue(
        project=task.project,
        regions=tuple(sorted(item.intact_regions)),
        placement=Placement(only=spec.placement.only, never=spec.placement.never),
        residency=spec.residency,
        data_classes=data_classes_of(spec),
        is_restricted=spec.payload is not None,
    )
    return changed(queue, key=f"/copy queue {sha256(encode_body(queue)).hexdigest()[:32]}")


class CopyQueues:
    """Decides when the items of each queue are loaded."""

    def __init__(self, effects: EffectBuffer, catalog: DataCatalog, regions: CopyRegions) -> None:
        self._effects = effects
        self._catalog = catalog
        self._regions = regions
        self._queues: dict[str, CopyQueue] = {}
        self._due_ms: dict[str, int] = {}
        """When the first item that is not in memory is due (UTC), by queue."""
        self._blocked: dict[str, None] = {}
        """The queues that are due, but have no source or no destination."""
        self._walks: dict[str, CatalogWalk] = {}
        self._asked: dict[str, set[tuple[str, int]]] = {}
        """The sessions for which a queue without a source was last read."""
        self.deadline: int | None = None
        """When `advance` must be called (boot_ns)."""

    def load(self, queue: CopyQueue) -> None:
        """Load a stored queue. No region is connected yet."""
        self._queues[queue.key] = queue
        self._blocked[queue.key] = None

    def find(self, task: Task, item: StoredItem) -> CopyQueue:
        """Return the queue of an item. The answer stays the same while the item is in it.

        A user can give every task other rules, so the excess goes to a queue without any. The loop
        still applies each task's own, and treats a lack of destinations there like a failure.
        """
        own = queue_of(task, item)
        if own.key in self._queues:
            return own
        key = f"/mixed copy queue {own.project} {' '.join(own.regions)}"
        if key in self._queues:
            return self._queues[key]
        if sum(queue.project == own.project for queue in self._queues.values()) < MAX_QUEUES:
            return own
        return CopyQueue(
            key=key,
            project=own.project,
            regions=own.regions,
            placement=Placement(),
            residency=Residency(),
            data_classes=(),
            is_restricted=False,
        )

    def add(self, key: str, task: Task, item: StoredItem) -> None:
        """Store the index row `key` of an item."""
        order = f"{_order_at(item.retry_ms)} {order_of_id(task.id)} {item.key}"
        self._effects.write_with_task(task.id, INDEX, key, b"", self._use(task, item), order)

    def schedule(self, task: Task, item: StoredItem) -> None:
        """Have an item loaded again when it is due, because it leaves memory without its copy."""
        key = self._use(task, item)
        if key not in self._blocked:
            self._wake(key, item.retry_ms)

    def has_destination(self, queue: CopyQueue) -> bool:
        """Return whether a region can copy the items of a queue now."""
        return any(
            region not in queue.regions
            for source in filter(self._regions.is_connected, queue.regions)
            for region in self._regions.permitted(queue.project, queue.spec, source)
        )

    def review(self) -> None:
        """Check the blocked queues again, after a change of regions or permissions."""
        for key in self._blocked:
            self._wake(key, 0)
        self._blocked.clear()
        for key in list(self._walks):
            queue = self._queues[key]
            if self._has_source(queue) and not self.has_destination(queue):
                del self._walks[key]
                self._blocked[key] = None

    def purge(self, before_ms: int) -> None:
        """Delete the empty queues, given that the tasks which ended before a time have expired."""
        for key, queue in list(self._queues.items()):
            if queue.used_ms + DAY_MS < before_ms:
                for by_key in (self._queues, self._due_ms, self._blocked, self._walks, self._asked):
                    by_key.pop(key, None)
                self._effects.erase_global(COPY_QUEUE, key)

    def advance(self) -> None:
        """Start and continue the reads that are due."""
        for key, walk in list(self._walks.items()):
            if walk.is_done:
                del self._walks[key]
                if walk.later:
                    self._wake(key, int(walk.later.partition(" ")[0]))
        now, self.deadline = self._effects.now, None
        running = Counter(self._queues[key].project for key in self._walks)
        for key, due_ms in list(self._due_ms.items()):
            queue = self._queues[key]
            if due_ms > now.utc_ms:
                due_ns = now.boot_ns + (due_ms - now.utc_ms) * NS_PER_MS
                self.deadline = min(due_ns, self.deadline or due_ns)
            elif key not in self._walks and running[queue.project] < _MAX_WALKS:
                del self._due_ms[key]
                sessions = self._sessions_to_ask(queue)
                can_copy = self.has_destination(queue)
                if can_copy or sessions - self._asked.get(key, set()):
                    running[queue.project] += 1
                    request = ReadCatalog(kind=INDEX, scope=key, before=_order_at(now.utc_ms + 1))
                    self._walks[key] = CatalogWalk(self._catalog, request)
                if not can_copy:
                    self._blocked[key] = None
                self._asked[key] = sessions
        for walk in self._walks.values():
            walk.advance()

    def _has_source(self, queue: CopyQueue) -> bool:
        return any(map(self._regions.is_connected, queue.regions))

    def _sessions_to_ask(self, queue: CopyQueue) -> set[tuple[str, int]]:
        if self._has_source(queue):
            return set()
        return self._regions.sessions(queue.project, queue.spec)

    def _use(self, task: Task, item: StoredItem) -> str:
        queue, now_ms = self.find(task, item), self._effects.now.utc_ms
        stored = self._queues.get(queue.key)
        if stored is None or stored.used_ms + DAY_MS < now_ms:
            stored = self._queues[queue.key] = changed(queue, used_ms=now_ms)
            self._effects.write_global(COPY_QUEUE, stored.key, stored)
        return queue.key

    def _wake(self, key: str, due_ms: int) -> None:
        self._due_ms[key] = min(due_ms, self._due_ms.get(key, due_ms))


def _order_at(utc_ms: int) -> str:
    return f"{utc_ms:015d}"
