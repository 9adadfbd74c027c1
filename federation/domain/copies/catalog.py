"""Keep the items of tasks: change them, store them, and read those that are not in memory.

A final task is in memory only while the loop works on it. An adapter reads the others from the
store, so what it returns may be older than the core's state. `DataCatalog.newest` corrects that.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import count

from federation.domain.copies.items import stored_items
from federation.domain.copies.regions import CopyRegions
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.events import CatalogRead
from federation.domain.rows import CATALOG, DONE, INDEX, scope_of
from federation.domain.task_state.catalog_entries import (
    entry_of,
    erase_entry,
    queue_rows,
    region_rows,
    region_scope,
)
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.names import TaskName, order_of_id
from intertie.model.stored_items import StoredItem
from intertie.model.task import Task

PAGE = 100
"""The number of index rows in one read."""
_RECENT_NS = 120 * NS_PER_S
"""Longer than a request takes from reading a task until it reaches the core."""

_MAX_READS = 10_000
"""A faulty region can name any number of tasks."""

OnPage = Callable[[CatalogRead], None]


class DataCatalog:
    """Owns the catalog's rows. `enqueue` stores the index row of an item that lacks a copy.

    Attributes:
        dirty: The IDs of the tasks that the loop must look at, in order.
        active: The IDs of the final tasks that are new in memory, or have or await a transfer.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        regions: CopyRegions,
        enqueue: Callable[[str, Task, StoredItem], None],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._regions = regions
        self._enqueue = enqueue
        self.dirty: dict[str, None] = {}
        self.active: set[str] = set()
        self._loaded: dict[str, Task] = {}
        self._recent = OrderedDict[str, tuple[int, Task | None]]()
        """When each final task last changed (boot_ns), and to what. None is a deletion."""
        self._reads: dict[int, tuple[int, OnPage]] = {}
        """When each open read began (boot_ns), oldest first."""
        self._read_ids = count(effects.now.utc_ms << 16)  # Those of an earlier core do not match.

    def get(self, task_id: str) -> Task | None:
        """Return a task that is in memory."""
        return self._tasks.live.get(task_id) or self._loaded.get(task_id)

    def current(self, task: Task) -> Task:
        """Return the current value of a task that is known to be in memory."""
        return self._tasks.live.get(task.id) or self._loaded[task.id]

    def mark(self, task_id: str) -> None:
        """Have the loop look at a task before the current event ends."""
        self.dirty[task_id] = None

    def newest(self, read: Task) -> Task:
        """Return a final task with the changes since an adapter read it."""
        _, recent = self._recent.get(read.id, (0, None))
        known = self._loaded.get(read.id) or recent
        is_newer = known is not None and read.is_final and known.version >= read.version
        return known if known is not None and is_newer else read

    def load(self, read: Task) -> Task | None:
        """Put a final task into memory. Return None if it was retried or deleted meanwhile."""
        is_deleted = read.id in self._recent and self._recent[read.id][1] is None
        if is_deleted or read.id in self._tasks.live:
            return None
        task = self._loaded[read.id] = self.newest(read)
        self.active.add(task.id)
        self.mark(task.id)
        return task

    def unload(self, task_id: str) -> None:
        """Drop a final task from memory."""
        self._loaded.pop(task_id, None)
        self.active.discard(task_id)

    def add(self, task: Task) -> Task:
        """Store the entry of a task that has ended, and return the task with all its items."""
        task = self._with_all_items(task)
        if task.items:
            self._write(changed(task, items=()), task)
        if self._reads or task.id in self._recent or task.id in self._loaded:
            self._remember(task.id, task)
        return task

    def save(
        self, task: Task, after: Task, reason: EventReason | None = None, message: str = ""
    ) -> None:
        """Store changed locations of a task that is in memory, with an event if it has a reason."""
        if not task.is_final:
            after = changed(after, version=task.version + 1)
            self._tasks.update(task, after, reason or EventReason.COPIES_CHANGED)
        else:
            assert self._loaded.get(task.id) is task, "the change is based on a stale value"
            after = self._with_all_items(after)
            if after.runs != task.runs:
                self._tasks.write_row(after)
            if after.runs != task.runs or entry_of(after) != entry_of(task):
                self._write(task, after)
                self._remember(task.id, after)
                self.mark(task.id)
        if reason:
            self.record_event(after, reason, message)

    def record_event(self, task: Task, reason: EventReason, message: str) -> None:
        """Add an event to a live or final task."""
        self._tasks.record_event(task, task, reason, message)

    def on_deleted(self, task_id: str) -> None:
        """Drop a deleted task, with the index rows that are newer than the caller's read."""
        _, recent = self._recent.get(task_id, (0, None))
        if known := self._loaded.get(task_id) or recent:
            erase_entry(known, self._effects)
        self.unload(task_id)
        self._remember(task_id, None)
        self.mark(task_id)

    def read(self, request: ReadCatalog, on_page: OnPage) -> None:
        """Load a page of final tasks, and then pass it to `on_page`."""
        request = changed(request, id=next(self._read_ids), limit=PAGE)
        self._reads[request.id] = self._effects.now.boot_ns, on_page
        self._effects.emit(request)

    def read_task(self, name: TaskName, on_page: OnPage) -> None:
        """Load one final task for a region's report, unless too many reads are open."""
        if len(self._reads) < _MAX_READS:
            members = scope_of(name.project, name.id)
            self.read(ReadCatalog(kind=DONE, scope=members, task=name.id), on_page)

    def on_read(self, page: CatalogRead) -> None:
        """Take the result of a read."""
        if page.id in self._reads:
            _, on_page = self._reads.pop(page.id)
            on_page(changed(page, tasks=tuple(filter(None, map(self.load, page.tasks)))))

    def _with_all_items(self, task: Task) -> Task:
        items = [
            changed(item, lacks_copy=self._regions.lacks_copy(task, item))
            for item in stored_items(task)
        ]
        return changed(task, items=tuple(items))

    def _write(self, before: Task, after: Task) -> None:
        effects, task_id = self._effects, after.id
        effects.write_with_task(task_id, CATALOG, task_id, entry_of(after))
        old: dict[str, object] = {**region_rows(before), **queue_rows(before)}
        regions, lacking = region_rows(after), queue_rows(after)
        for key in old:
            if key not in regions and key not in lacking:
                effects.erase_with_task(task_id, INDEX, key)
        for key, region in regions.items():
            if key not in old:
                scope = region_scope(region)
                effects.write_with_task(task_id, INDEX, key, b"", scope, order_of_id(task_id))
        for key, item in lacking.items():
            if old.get(key) != item:
                self._enqueue(key, after, item)

    def _remember(self, task_id: str, task: Task | None) -> None:
        now_ns = self._effects.now.boot_ns
        if task is not None and task_id in self._loaded:
            self._loaded[task_id] = task
        self._recent[task_id] = now_ns, task
        self._recent.move_to_end(task_id)
        oldest_read_ns = next((since_ns for since_ns, _ in self._reads.values()), now_ns)
        while next(iter(self._recent.values()))[0] < oldest_read_ns - _RECENT_NS:
            self._recent.popitem(last=False)


class CatalogWalk:
    """Loads the tasks of an index page by page, no faster than the loop finishes them.

    Attributes:
        is_done: Whether the last page was loaded.
        rows: The number of tasks that were loaded.
        total: The number of index rows at the start, if the request asks for it.
        later: The sort key of the first row from `request.before` on, or "".
    """

    def __init__(
        self,
        catalog: DataCatalog,
        request: ReadCatalog,
        on_task: Callable[[Task], object] = lambda _: None,
    ) -> None:
        self._catalog = catalog
        self._request = request
        self._on_task = on_task
        self._unfinished: set[str] = set()
        self._is_reading = False
        self.is_done = False
        self.rows = 0
        self.total = 0
        self.later = ""

    def advance(self) -> None:
        """Read the next page if most of the earlier tasks are finished."""
        self._unfinished &= self._catalog.active
        if len(self._unfinished) <= PAGE // 2:
            self.read_next()

    def read_next(self) -> None:
        """Read the next page. The caller must bound the tasks that stay in memory."""
        if not (self.is_done or self._is_reading):
            self._unfinished &= self._catalog.active
            self._is_reading = True
            self._catalog.read(self._request, self._on_page)

    def _on_page(self, page: CatalogRead) -> None:
        self._is_reading = False
        self._request = changed(self._request, after=page.next_after, task="", with_total=False)
        self.is_done = not page.next_after
        self.rows += len(page.tasks)
        self.total = self.total or page.total
        self.later = page.later
        for task in page.tasks:
            self._unfinished.add(task.id)
            self._on_task(task)
