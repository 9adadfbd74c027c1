"""L9: no task bounces between queues or starves.

- A task that has left n queues since it last started stays at least 10 s * (2^n - 1) in the next.
- Beside one lying region and a free honest one, a task starts within twice the sum of 30 s and the
  time that it needs in the honest region. Plans and scenarios with a lie provide that free region.
"""

from collections.abc import Callable, Mapping
from itertools import takewhile
from typing import Any

from intertie.model.checkpoint_rates import ASSUMED_BANDWIDTH
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import Task
from intertie.model.token import Epoch
from serverlib.model.federation_session import CancelRun
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, FaultEvent, MessageSent, StoreRestored

LIE_PREFIX = "false_"
"""The names of the fault kinds in which a region lies begin with this."""
_FIRST_STAY_MS = 10_000
_MAX_CLOCK_DRIFT = 0.001
_LEAVING_MS = 30_000
"""The margin that a move must gain, and the longest time until the next offer round."""


class QueueMoveChecker(Checker):
    """Follows the requests to give a queued run back, and the time until each task starts."""

    invariants = ("L9",)
    row_types = frozenset({Task, TaskSpec})

    def __init__(self) -> None:
        super().__init__()
        self._tasks: dict[str, Task] = {}
        self._specs: dict[str, TaskSpec] = {}
        self._withdrawn_ms: dict[tuple[str, Epoch], int] = {}
        """When the federation first asked for each run."""
        self._liars: set[str] = set()
        self._submitted_ms: dict[str, int] = {}
        self._started: set[str] = set()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            CancelRun: self._on_cancel,
            FaultEvent: self._on_fault,
        }

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind.startswith(LIE_PREFIX):
            self._liars.add(entry.target)

    def _on_commit(self, entry: Committed) -> None:
        for _, key, row in entry.rows:
            if isinstance(row, TaskSpec):
                self._specs[key] = row
            elif isinstance(row, Task) and row.members is None:
                self._tasks[row.id] = row
                self._submitted_ms.setdefault(row.id, entry.at_ms)
                if row.id not in self._started and any(run.started_ms for run in row.runs):
                    self._started.add(row.id)
                    self._check_wait(entry.at_ms, row)

    def _on_cancel(self, entry: MessageSent) -> None:
        cancel = entry.message
        assert isinstance(cancel, CancelRun), "registered for CancelRun only"
        task = self._tasks.get(cancel.task.rpartition("/")[2])
        if task is None or not cancel.if_queued or cancel.for_task:
            return
        self._withdrawn_ms.setdefault((task.id, cancel.epoch), entry.at_ms)
        if not task.runs or task.runs[-1].token.epoch != cancel.epoch or task.runs[-1].started_ms:
            return
        unstarted = takewhile(lambda run: not run.started_ms, reversed(task.runs[:-1]))
        evicted = (
            (task.id, run.token.epoch) for run in unstarted if run.outcome is Outcome.EVICTED
        )
        left_ms = [self._withdrawn_ms[key] for key in evicted if key in self._withdrawn_ms]
        if not left_ms:
            return
        self.occurrences["task left a second queue"] += 1
        # A slow commit delays the record of an assignment, but the stay began after the last move.
        stay_ms = entry.at_ms - left_ms[0]
        if stay_ms < _FIRST_STAY_MS * (2 ** len(left_ms) - 1) * (1 - _MAX_CLOCK_DRIFT):
            text = f"{task.id} has left {len(left_ms)} queues, and the next after only {stay_ms} ms"
            self.fail("L9", entry.at_ms, text)

    def finish(self, at_ms: int) -> None:
        """Check the tasks that have never started."""
        for task in self._tasks.values():
            if task.id not in self._started:
                self._check_wait(at_ms, task)

    def _check_wait(self, at_ms: int, task: Task) -> None:
        if len(self._liars) != 1:
            return
        spec = task.spec or self._specs[task.spec_ref]
        assert spec.estimate is not None, "the bound needs a stated duration"
        self.occurrences["task beside a lying region"] += 1
        transfer_ms = 1_000 * sum(item.size for item in spec.data) / ASSUMED_BANDWIDTH
        limit_ms = round(2 * (transfer_ms + spec.estimate.duration + _LEAVING_MS))
        waited_ms = at_ms - self._submitted_ms[task.id]
        if waited_ms > limit_ms:
            regions = ", ".join(run.region for run in task.runs)
            text = f"{task.id} has waited {waited_ms} ms, more than {limit_ms} ms, in {regions}"
            self.fail("L9", at_ms, text)
