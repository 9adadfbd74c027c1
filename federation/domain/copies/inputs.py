"""Track the outputs that live tasks read as `task:` inputs, and whether they can be reached.

A producer is a task that has succeeded and has such outputs. It stays in memory until its last
reader ends, and its outputs keep a second copy meanwhile.
The revision of a service is a live task, and so also a reader.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import filterfalse

from federation.domain.copies.catalog import CatalogWalk, DataCatalog
from federation.domain.copies.regions import CopyRegions
from federation.domain.effects import ReadCatalog
from federation.domain.rows import DONE, scope_of
from federation.domain.task_state.store import TaskStore
from intertie.model.arrays import array_id_of
from intertie.model.codes import EventReason
from intertie.model.dependencies import tasks_read_by
from intertie.model.lost_outputs import describe_loss, resubmit_command
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task, Wait

MAX_PRODUCERS = 5_000
"""How many producers of one project are kept in memory. Further ones have only spare copies."""


@dataclass(slots=True)
class _Upstream:
    """A task or array that inputs name. `unreachable` has a region for some of its producers."""

    readers: set[str] = field(default_factory=set)
    producers: set[str] = field(default_factory=set)
    unreachable: dict[str, str] = field(default_factory=dict)
    is_truncated: bool = False


class TaskInputs:
    """Indexes readers and producers. `requeue` gets the ID of a reader whose wait has changed.

    Attributes:
        producers: The producers by ID. Callers only read it. The catalog has their locations.
    """

    def __init__(
        self,
        tasks: TaskStore,
        catalog: DataCatalog,
        regions: CopyRegions,
        requeue: Callable[[str], None],
    ) -> None:
        self._tasks = tasks
        self._catalog = catalog
        self._regions = regions
        self._requeue = requeue
        self.producers: dict[str, Task] = {}
        self._upstreams: dict[str, _Upstream] = {}
        self._per_project: Counter[str] = Counter()
        self._walks: dict[str, CatalogWalk] = {}
        """The unfinished reads of producers, by the ID of their upstream task or array."""

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Index a reader that begins or ends, and a producer that has just succeeded."""
        if after.is_final:
            for name in tasks_read_by(after):
                self._remove_reader(name, after.id)
            self.keep(after)
        elif before is None or after.is_workspace:  # A start can change its inputs.
            names = tasks_read_by(after)
            for name in tasks_read_by(before) if before else ():
                if name not in names:
                    self._remove_reader(name, after.id)
            for name in names:
                if name not in self._upstreams:
                    read = ReadCatalog(kind=DONE, scope=scope_of(after.project, name), task=name)
                    self._upstreams[name] = _Upstream()
                    self._walks[name] = CatalogWalk(self._catalog, read, self.keep)
                self._upstreams[name].readers.add(after.id)

    def advance(self) -> None:
        """Read the producers of new readers. Call it when the loop has seen the last page."""
        for name, walk in list(self._walks.items()):
            if walk.is_done or self._upstreams[name].is_truncated:
                del self._walks[name]
                self._requeue_readers(self._upstreams[name])
            else:
                walk.read_next()

    def keep(self, task: Task) -> None:
        """Keep a final task in memory if a live task reads outputs of it."""
        if not self.is_read(task.id) or task.state is not TaskState.SUCCEEDED:
            return
        if not any(run.outputs for run in task.runs):
            return
        if task.id not in self.producers:
            if self._per_project[task.project] >= MAX_PRODUCERS:
                self._report_limit(task)
                return
            self._per_project[task.project] += 1
        self.producers[task.id] = task
        for upstream in self._upstreams_of(task.id):
            upstream.producers.add(task.id)
        self._catalog.mark(task.id)

    def on_deleted(self, task_id: str) -> None:
        """Drop a deleted task."""
        self._drop(task_id)

    def is_read(self, task_id: str) -> bool:
        """Return whether a live task has outputs of this task or of its array as an input."""
        return bool(self._upstreams and self._upstreams_of(task_id))

    def set_unreachable(self, task_id: str, region: str) -> None:
        """Record the region in which outputs of a producer cannot be reached, or "" for none."""
        for upstream in self._upstreams_of(task_id):
            before = next(iter(upstream.unreachable.values()), "")
            if region:
                upstream.unreachable[task_id] = region
            else:
                upstream.unreachable.pop(task_id, None)
            if before != next(iter(upstream.unreachable.values()), ""):
                self._requeue_readers(upstream)

    def on_region_state_change(self, region: str) -> None:
        """Update the waits for a region, because they say whether it can return."""
        for upstream in self._upstreams.values():
            if region in upstream.unreachable.values():
                self._requeue_readers(upstream)

    def wait_of(self, task: Task) -> Wait | None:
        """Return why a task gets no run until one of its inputs can be read, or None."""
        for name in tasks_read_by(task):
            upstream = self._upstreams[name]
            for task_id, region in upstream.unreachable.items():
                producer = self.producers[task_id]
                is_gone = self._regions.is_gone(region)
                loss = describe_loss(producer.display_name or task_id, region, is_gone=is_gone)
                advice = f"cancel this task and submit both again: `{resubmit_command(producer)}`"
                if not is_gone:
                    advice = f"continues when {region} returns; if it is lost, {advice}"
                return _wait(task, loss, advice)
            if name in self._walks:  # Until the copies are known, only its own regions count.
                regions = (r for each in task.producers if each.task == name for r in each.regions)
                for region in filterfalse(self._regions.is_connected, regions):
                    return _wait(
                        task, describe_loss(name, region), f"continues when {region} returns"
                    )
        return None

    def _requeue_readers(self, upstream: _Upstream) -> None:
        for reader in sorted(upstream.readers):
            self._requeue(reader)

    def _upstreams_of(self, task_id: str) -> list[_Upstream]:
        names = dict.fromkeys((task_id, array_id_of(task_id)))
        return [self._upstreams[name] for name in names if name in self._upstreams]

    def _remove_reader(self, name: str, reader: str) -> None:
        upstream = self._upstreams[name]
        upstream.readers.discard(reader)
        if not upstream.readers:
            del self._upstreams[name]
            self._walks.pop(name, None)
            for task_id in sorted(upstream.producers):
                if not self.is_read(task_id):
                    self._drop(task_id)

    def _drop(self, task_id: str) -> None:
        self.set_unreachable(task_id, "")
        if (task := self.producers.pop(task_id, None)) is None:
            return
        self._per_project[task.project] -= 1
        self._catalog.mark(task_id)

    def _report_limit(self, producer: Task) -> None:
        message = f"some inputs may lose their copy: the project reads over {MAX_PRODUCERS} tasks"
        for upstream in self._upstreams_of(producer.id):
            if not upstream.is_truncated:
                upstream.is_truncated = True
                reader = self._tasks.live[min(upstream.readers)]
                self._tasks.record_event(reader, reader, EventReason.COPY_FAILED, message)


def _wait(task: Task, loss: str, advice: str) -> Wait:
    return Wait(
        reason=WaitReason.DEPENDENCY, detail=f"the {loss}", since_ms=task.updated_ms, next=advice
    )
