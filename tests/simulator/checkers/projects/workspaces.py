"""I21: a workspace keeps its home and its name until it is deleted (docs/tasks/workspaces.md).

After an orderly stop, the home has everything that the process wrote, and the next run starts from
it. A workspace ends only on request or when its retention has passed, and only after it stopped.

An agent sends the last snapshot before the end of the run, and relies on the order of its stream.
The last save is therefore not checked on a node whose stream has broken the rules of TCP.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task, TaskEvent
from intertie.model.token import Epoch, Token
from intertie.model.workspaces import Workspace
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, FaultEvent, ProcessEvent, StoreRestored

_ORDERLY = (Outcome.CANCELLED, Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED)


class WorkspaceChecker(Checker):
    """Compares the stored workspaces with what their processes have written and restored."""

    invariants = ("I21",)
    row_types = frozenset({Task})

    def __init__(self) -> None:
        super().__init__()
        self._workspaces: dict[str, Task] = {}
        self._unordered: set[object] = set()
        self._written: dict[tuple[str, Token], int] = {}
        self._assigned_with: dict[tuple[str, Epoch], int] = {}
        """The step of the home when each run was assigned."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            ProcessEvent: self._on_process,
            FaultEvent: self._on_fault,
        }

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind in ("drop", "reorder"):
            self._unordered |= {entry.target, entry.detail.get("other")}

    def _on_restore(self, entry: StoreRestored) -> None:
        for name in list(filter(entry.lacks, self._workspaces)):
            del self._workspaces[name]
        self._workspaces |= {str(task.name): task for task in entry.tasks if task.is_workspace}

    def _on_process(self, entry: ProcessEvent) -> None:
        if (task := self._workspaces.get(entry.task)) is None:
            return
        if entry.kind == "end":
            self._written[entry.task, entry.token] = entry.step
        elif entry.kind == "start":
            saved = self._assigned_with.get((entry.task, entry.token.epoch), 0)
            if entry.step < saved:
                self.fail("I21", entry.at_ms, f"{task.id} starts at step {entry.step} of {saved}")
            if saved and task.retried_run == entry.token.epoch.n - 1:
                self.occurrences["workspace started with its home"] += 1

    def _on_commit(self, entry: Committed) -> None:
        tasks = [row for _, _, row in entry.rows if isinstance(row, Task) and row.is_workspace]
        self._workspaces |= {str(task.name): task for task in tasks}
        for task in tasks:
            self._check_name(entry.at_ms, task)
            self._check_home(entry.at_ms, task)
        for event in entry.events:
            if isinstance(event, TaskEvent) and event.task in self._workspaces:
                self._check_event(entry.at_ms, event)

    def _check_name(self, at_ms: int, task: Task) -> None:
        live = [each for each in self._workspaces.values() if not each.is_final]
        names = [each.display_name for each in live if each.project == task.project]
        if names.count(task.display_name) > 1:
            self.fail("I21", at_ms, f"{task.project} has two workspaces named {task.display_name}")

    def _check_home(self, at_ms: int, task: Task) -> None:
        if (run := task.run) is None:
            return
        saved = task.checkpoint.step if task.checkpoint else 0
        if run.state is RunState.ASSIGNED:
            self._assigned_with.setdefault((str(task.name), run.token.epoch), saved)
        written = self._written.get((str(task.name), run.token), 0)
        # Without a signal, the node was lost during the stop.
        is_orderly = run.outcome in _ORDERLY and run.signal
        if is_orderly and saved < written and run.node not in self._unordered:
            self.fail("I21", at_ms, f"{task.id} stopped at step {written}, but saved {saved}")

    def _check_event(self, at_ms: int, event: TaskEvent) -> None:
        task = self._workspaces[event.task]
        if event.after is event.before:
            return
        if event.after is TaskState.HELD:
            self.occurrences["workspace stopped"] += 1
        elif task.is_final and event.after is task.state:
            self.occurrences["workspace deleted or expired"] += 1
            is_due = event.reason == "CANCEL" or event.at_ms >= Workspace(task).expires_ms
            if event.before is not TaskState.HELD or not is_due:
                self.fail("I21", at_ms, f"{task.id} was {event.before}, and ended: {event.reason}")
