"""I27 and I28: the result of a successful task comes from one run, and stays until it expires.

The simulated stores have no bytes. So for each listed task, this asks the code of clients which
runs it would read, and the code of regions what a full store would keep of the committed ranks.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from intertie.api.federation.v1.task_service_pb2 import StoredRunStatus
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Run, Task
from intertie.model.token import Epoch
from regional.adapters.data_review import DAY_MS, reviewed
from regional.domain.rows import UNFENCED
from regional.domain.runs.run import RegionRank
from regional.storage import task_data
from serverlib.blobs.space import DROP_ORDER
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, TasksListed

_RETENTION_MS = 97 * DAY_MS
_SPARE_MS = 14 * DAY_MS


class ResultChecker(Checker):
    """Checks each task when a listing first shows that it has succeeded."""

    invariants = ("I27", "I28")
    row_types = frozenset({RegionRank})

    def __init__(self) -> None:
        super().__init__()
        self._ranks: dict[tuple[str, Epoch], dict[int, RegionRank]] = {}
        self._checked: set[tuple[str, Epoch]] = set()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, TasksListed: self._on_listing}

    def _on_commit(self, entry: Committed) -> None:
        for kind, _, rank in entry.rows:
            if isinstance(rank, RegionRank) and kind != UNFENCED:
                self._ranks.setdefault((rank.task, rank.token.epoch), {})[rank.rank] = rank

    def _on_listing(self, entry: TasksListed) -> None:
        for task in entry.tasks:
            run = task.run
            if task.state is not TaskState.SUCCEEDED or run is None:
                continue
            key = str(task.name), run.token.epoch
            if key in self._checked:
                continue
            self._checked.add(key)
            self._check_runs(task, run, entry.at_ms)
            if run.outputs and (ranks := self._ranks.get(key)):
                self._check_storage(task, run, [ranks[n] for n in sorted(ranks)], entry.at_ms)

    def _check_runs(self, task: Task, run: Run, at_ms: int) -> None:
        read = [each.n for each in result_runs(task)]
        if run.outcome is not Outcome.SUCCEEDED or read != ([run.n] if run.outputs else []):
            text = f"{task.id} reads runs {read}, and its run {run.n} is {run.outcome}"
            self.fail("I27", at_ms, text)
        if any(each.outputs for each in task.runs[:-1]):
            self.occurrences["success after a run with outputs"] += 1

    def _check_storage(self, task: Task, run: Run, ranks: Sequence[RegionRank], at_ms: int) -> None:
        ended_ms = max(rank.result.ended_ms for rank in ranks)
        wanted = task_data.references_of_run(ranks, ended_ms, _RETENTION_MS, _SPARE_MS)
        status = StoredRunStatus(is_continued=run.n in superseded_runs(task))
        for stored in (wanted.result, wanted.unfinished_outputs):
            for each in (stored, reviewed(stored, status, ended_ms, _SPARE_MS)):
                expires_early = each.expires_ms < ended_ms + _RETENTION_MS
                if each.trees and (each.storage_class in DROP_ORDER or expires_early):
                    text = f"{each.path} is a {each.storage_class} until {each.expires_ms}"
                    self.fail("I28", at_ms, text)
        self.occurrences["result kept"] += 1
