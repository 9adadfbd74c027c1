"""Add the final tasks to the catalog that a migration has found without an entry.

A frozen migration cannot compute an entry, so it leaves a row for each such task. The entry is
written in the commit that deletes this row, so the work continues after a crash.
"""

from collections.abc import Callable
from functools import partial

from federation.domain.copies.catalog import PAGE, DataCatalog
from federation.domain.effects import EffectBuffer, ReadCatalog
from federation.domain.events import CatalogRead
from federation.domain.rows import DONE, scope_of
from intertie.base.values import Value
from intertie.model.task import Task

UNLISTED = "unlisted"
"""The kind of an `UnlistedTask` row, in the shard of its task."""


class UnlistedTask(Value, frozen=True, kw_only=True):
    """A final task that the catalog lacks."""

    project: str
    id: str


class UnlistedTasks:
    """Reads the tasks a page at a time. `add` treats a task as if it had just ended."""

    def __init__(
        self, effects: EffectBuffer, catalog: DataCatalog, add: Callable[[Task], None]
    ) -> None:
        self._effects = effects
        self._catalog = catalog
        self._add = add
        self._waiting: list[UnlistedTask] = []
        self._open_reads = 0

    @property
    def is_done(self) -> bool:
        """Whether the catalog has every final task."""
        return not (self._waiting or self._open_reads)

    def load(self, row: UnlistedTask) -> None:
        """Note a stored row."""
        self._waiting.append(row)

    def advance(self) -> None:
        """Start more reads."""
        while self._waiting and self._open_reads < PAGE:
            row = self._waiting.pop()
            self._open_reads += 1
            read = ReadCatalog(kind=DONE, scope=scope_of(row.project, row.id), task=row.id)
            self._catalog.read(read, partial(self._on_read, row.id))

    def _on_read(self, task_id: str, page: CatalogRead) -> None:
        self._open_reads -= 1
        self._effects.erase_with_task(task_id, UNLISTED, task_id)
        for task in page.tasks:
            if task.id == task_id:
                self._add(task)
