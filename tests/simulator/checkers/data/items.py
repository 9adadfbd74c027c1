"""The items that a task lists, and the regions that really have them."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from federation.domain.copies.snapshots import is_superseded
from federation.domain.membership.registry import RegionRecord
from intertie.base.values import changed
from intertie.model.result_runs import result_runs
from intertie.model.snapshot_choice import as_of_run, written_by
from intertie.model.spec import CheckpointSpec
from intertie.model.states import RegionState, RunState
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.task import Task
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import (
    Committed,
    FilesChanged,
    ItemLost,
    ItemName,
    StoreRestored,
    TasksListed,
)
from tests.simulator.services.files import payload_item, results_item, snapshot_item

DEFAULT_COPIES = 2


class ListedItem(NamedTuple):
    """Data of a task.

    Attributes:
        name: Its name in the simulated stores.
        copies: How many regions should have it, by docs/reference/checkpoints.md.
        read_from: Where a client looks for it, if `task` is a response of the API.
    """

    task: Task
    kind: ItemKind
    run: int
    name: ItemName
    copies: int
    read_from: tuple[str, ...]

    @property
    def label(self) -> str:
        """Its kind in plain words."""
        return self.kind.lower().replace("_", " ")

    @property
    def shown(self) -> StoredItem | None:
        """What the API says about its copies."""
        key = self.kind, self.run
        return next((item for item in self.task.items if (item.kind, item.run) == key), None)

    def __str__(self) -> str:
        return f"the {self.label} of {self.task.id} ({self.name})"


def listed_items(task: Task) -> Iterator[ListedItem]:
    """Yield the data of a task, except a checkpoint that its writer can still replace.

    This does not use `Task.items`, so that it also finds what the catalog has overlooked.
    """
    assert task.spec is not None, "the task has its spec"
    copies = (task.spec.checkpoint or CheckpointSpec()).copies or DEFAULT_COPIES
    if task.checkpoint and replaceable_checkpoint(task) is None:
        yield _snapshot(task, ItemKind.CHECKPOINT, 0, copies)
    has_final_outputs = task.is_final and not task.is_workspace
    copied_runs = result_runs(task) if has_final_outputs else []
    for run in task.runs:
        if run.state is not RunState.ENDED:
            continue
        # `started_ms` is that of the last placement, and needs all ranks.
        may_have_log = run.started_ms or run.placements > 1 or len(run.nodes) > 1
        if may_have_log or run.logs or run.outputs:
            wanted = min(copies, DEFAULT_COPIES) if run in copied_runs else 1
            name = results_item(run.n)
            yield ListedItem(task, ItemKind.RESULTS, run.n, name, wanted, (run.stored_at,))
        if run.last_disk is not None:
            yield _snapshot(changed(task, checkpoint=run.last_disk), ItemKind.LAST_DISK, run.n, 1)
        written = written_by(run)
        is_current = task.checkpoint is not None and task.checkpoint.token.epoch.n == run.n
        if written and not is_current and not is_superseded(task, run.n, written.manifest):
            yield _snapshot(as_of_run(task, run.n), ItemKind.EARLIER_CHECKPOINT, run.n, 1)
    if (payload := task.payload) is not None and not task.group:
        name = payload_item(payload.sha256)
        yield ListedItem(task, ItemKind.PAYLOAD, 0, name, 1, payload.regions)


def replaceable_checkpoint(task: Task) -> ListedItem | None:
    """Return the checkpoint that the task's live run has written, if there is one."""
    live = task.live_run
    if task.checkpoint is None or live is None or live.token.epoch != task.checkpoint.token.epoch:
        return None
    return _snapshot(task, ItemKind.CHECKPOINT, 0, 1)


def _snapshot(task: Task, kind: ItemKind, run: int, copies: int) -> ListedItem:
    assert task.checkpoint is not None, "the task has a snapshot"
    origin = task.checkpoint_origin
    name = snapshot_item(task.checkpoint.snapshots[0])
    return ListedItem(task, kind, run, name, copies, (origin.region,) if origin else ())


class DataChecker(Checker):
    """Base class that tracks the files and the states of the regions, and the last listing."""

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._files: dict[str, dict[str, frozenset[ItemName]]] = {}
        self._losses: list[ItemLost] = []
        self._regions: dict[str, RegionRecord] = {}
        self._listing = TasksListed(0, (), {}, frozenset())

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            FilesChanged: self._on_files,
            ItemLost: self._losses.append,
            TasksListed: self._on_listing,
        }

    def _on_commit(self, entry: Committed) -> None:
        if entry.store == self._federation:
            self._regions |= {r.id: r for _, _, r in entry.rows if isinstance(r, RegionRecord)}

    def _on_files(self, entry: FilesChanged) -> None:
        self._files.setdefault(entry.task, {})[entry.region] = entry.items

    def _on_listing(self, entry: TasksListed) -> None:
        self._listing = entry

    def _listed_items(self) -> list[ListedItem]:
        return [item for task in self._listing.tasks for item in listed_items(task)]

    def _stored_in(self, item: ListedItem) -> set[str]:
        """Return the regions that have an item, including those that have left."""
        files = self._files.get(str(item.task.name), {})
        return {region for region, names in files.items() if item.name in names}

    def _losses_of(self, item: ListedItem) -> list[ItemLost]:
        key = str(item.task.name), item.name
        return [loss for loss in self._losses if (loss.task, loss.item) == key]

    def _damaged_in(self, item: ListedItem) -> set[str]:
        """Return the regions in which an item was damaged, and has not been repaired."""
        damaged = {loss.region for loss in self._losses_of(item) if loss.is_damaged}
        return damaged - self._stored_in(item)

    def _in_state(self, state: RegionState) -> set[str]:
        return {region for region, record in self._regions.items() if record.state is state}
