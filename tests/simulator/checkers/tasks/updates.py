"""I13 for updates: no node stops a run before the timeout that its region has acknowledged."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.evidence import Evidence
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, FaultEvent, MessageSent, StoreRestored


class UpdateChecker(Checker):
    """Compares timeouts on nodes with the stored tasks, until any store is restored."""

    invariants = ("I13",)
    row_types = frozenset({Task})

    def __init__(self) -> None:
        super().__init__()
        self._is_restored = False
        self._lost_power: set[str] = set()
        self._tasks: dict[str, Task] = {}
        self._specs: dict[str, TaskSpec] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            AgentRunUpdate: self._on_report,
            FaultEvent: self._on_fault,
        }

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind == "power_loss":
            self._lost_power.add(entry.target)

    def _on_restore(self, _entry: StoreRestored) -> None:
        self._is_restored = True

    def _on_commit(self, entry: Committed) -> None:
        for _, key, row in entry.rows:
            if isinstance(row, TaskSpec):
                self._specs[key] = row
            elif isinstance(row, Task) and row.update is not None:
                self._count(self._tasks.get(str(row.name)), row)
                self._tasks[str(row.name)] = row

    def _count(self, before: Task | None, task: Task) -> None:
        old = before.update if before else None
        if task.update is None or task.update.is_pending or task.update == old:
            return
        if task.update.refusal:
            self.occurrences["update refused"] += 1
        elif task.run is not None and task.run.update_number == task.update.number:
            self.occurrences["update accepted by a region"] += 1
        elif old is not None and old.is_pending:
            self.occurrences["update applied to the next run"] += 1
        else:
            self.occurrences["update applied at once"] += 1

    def _on_report(self, entry: MessageSent) -> None:
        report = entry.message
        assert isinstance(report, AgentRunUpdate), "registered for AgentRunUpdate only"
        task = self._tasks.get(report.task)
        if self._is_restored or task is None or Evidence.TIMEOUT not in report.evidence:
            return
        if not report.boot_ms and entry.source in self._lost_power:
            return  # The node had not stored a sample, so it no longer knows the run time.
        run = task.live_run
        if run is None or run.token != report.token or (task.update and task.update.is_pending):
            return
        spec = task.spec or self._specs[task.spec_ref]
        if not spec.tolerance.deadline and not 0 < spec.run.timeout <= report.boot_ms:
            problem = f"timed out after {report.boot_ms} ms, but may run {spec.run.timeout} ms"
            self.fail("I13", entry.at_ms, f"{report.task} {problem}")
