"""I23: after each commit, the indexes of the catalog agree with its entries."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from federation.domain.rows import CATALOG, DONE, INDEX
from federation.domain.task_state.catalog_entries import (
    CatalogEntry,
    queue_rows,
    region_rows,
    with_entry,
)
from intertie.model.task import Task
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored


class CatalogIndexChecker(Checker):
    """Computes the index rows of each changed task anew. The core only writes differences."""

    invariants = ("I23",)

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._rows: dict[tuple[str, str], object] = {}
        self._indexed = defaultdict[str, set[str]](set)

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
        }

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            return
        changed_ids = set()
        for kind, key, row in entry.rows:
            task_id, _, rest = key.partition("/")
            if kind in (DONE, CATALOG):
                self._rows[kind, key] = row
                changed_ids.add(task_id)
            elif kind == INDEX and rest.startswith(("stored/", "lacks/")):
                keys = self._indexed[task_id]
                (keys.discard if row is None else keys.add)(key)
                changed_ids.add(task_id)
        for task_id in sorted(changed_ids):
            self._check(entry.at_ms, task_id)

    def _check(self, at_ms: int, task_id: str) -> None:
        task = self._rows.get((DONE, task_id))
        entry = self._rows.get((CATALOG, task_id))
        expected = set[str]()
        if isinstance(entry, CatalogEntry):
            if not isinstance(task, Task) or task.version != entry.version:
                self.fail("I23", at_ms, f"the entry of {task_id} is not that of a final task")
                return
            task = with_entry(task, entry)
            expected = {*region_rows(task), *queue_rows(task)}
        if wrong := expected ^ self._indexed[task_id]:
            self.fail("I23", at_ms, f"these index rows are missing or stale: {sorted(wrong)}")
