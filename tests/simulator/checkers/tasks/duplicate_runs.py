"""Invariants against duplicate execution.

I2a: two runs of a task never have running processes at the same time. The ranks of a gang count as
one run.

I2b: a `move` run has no process after its deadline.

Both depend on the clock assumptions in docs/internals/guarantees.md. A task is exempt after one of
its processes was unkillable (assumption C3). A process on a suspended host does not count until the
host resumes. Nor does a process of a native run whose start a restore has lost from both the store
and the mirrored log (ADR 10).
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.token import Token
from regional.domain.rows import PENDING
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import ProcessEvent, StoreRestored

SLACK_MS = 5
ProcessKey = tuple[str, Token]
"""Identifies a process by node and token."""


class DuplicateRunChecker(Checker):
    """Tracks running processes. `kill_ms` is the maximum time to verify a kill (T_kill)."""

    invariants = ("I2a", "I2b")
    row_types = frozenset({TaskSpec, Task})

    def __init__(self, kill_ms: int) -> None:
        super().__init__()
        self._kill_ms = kill_ms
        self._running: dict[str, dict[ProcessKey, ProcessEvent]] = {}
        self._suspended: set[tuple[str, ProcessKey]] = set()
        self._resumed_ms: dict[tuple[str, ProcessKey], int] = {}
        self._pending_checks: list[tuple[ProcessEvent, ProcessKey]] = []
        self._exempt: set[str] = set()
        self._forgotten: set[tuple[str, ProcessKey]] = set()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {ProcessEvent: self._on_process, StoreRestored: self._on_restore}

    def _on_restore(self, entry: StoreRestored) -> None:
        lost = [key for kind, key, row in entry.rows if kind == PENDING and row is None]
        natives = (row for _, _, row in entry.rows if isinstance(row, RegionRank) and row.native)
        for run in natives:
            task_id = TaskName.parse(run.task).id
            for process_key, process in self._running.get(run.task, {}).items():
                start = f"{task_id}/{process.token}/{process.rank}/placement"
                if any(key.endswith(start) for key in lost):
                    self._forgotten.add((run.task, process_key))

    def _on_process(self, entry: ProcessEvent) -> None:
        process_key = (entry.node, entry.token)
        self._check_resumed(entry.at_ms)
        running = self._running.setdefault(entry.task, {})
        match entry.kind:
            case "start" | "resume":
                if entry.kind == "start":
                    self._check_exclusive(entry, running, process_key)
                running[process_key] = entry
                self._suspended.discard((entry.task, process_key))
                if entry.kind == "resume":
                    self._resumed_ms[entry.task, process_key] = entry.at_ms
                    self._pending_checks.append((entry, process_key))
            case "suspend":
                running.pop(process_key, None)
                self._suspended.add((entry.task, process_key))
            case "unkillable":
                self._exempt.add(entry.task)
            case "end":
                if (entry.task, process_key) not in self._suspended:
                    self._check_deadline(entry, process_key)
                running.pop(process_key, None)
                self._suspended.discard((entry.task, process_key))
                self._forgotten.discard((entry.task, process_key))

    def _check_exclusive(
        self,
        entry: ProcessEvent,
        running: Mapping[ProcessKey, ProcessEvent],
        process_key: ProcessKey,
    ) -> None:
        if entry.task in self._exempt:
            return
        others = [
            other
            for other, process in running.items()
            if other != process_key and (other[1] != entry.token or process.rank == entry.rank)
        ]
        for node, token in others:
            if (entry.task, (node, token)) in self._forgotten:
                continue
            text = f"{entry.task} runs on {entry.node} as {entry.token} and on {node} as {token}"
            self.fail("I2a", entry.at_ms, text)

    def _check_resumed(self, now_ms: int) -> None:
        """Check resumed processes, after a short delay in which expired ones must be killed."""
        while self._pending_checks and self._pending_checks[0][0].at_ms + SLACK_MS < now_ms:
            entry, process_key = self._pending_checks.pop(0)
            running = self._running[entry.task]
            if process_key in running:
                self._check_exclusive(entry, running, process_key)

    def finish(self, at_ms: int) -> None:
        """Check the remaining resumed processes."""
        self._check_resumed(at_ms + 2 * SLACK_MS)

    def _check_deadline(self, entry: ProcessEvent, process_key: ProcessKey) -> None:
        if not entry.until_ms or entry.task in self._exempt:
            return
        resumed_ms = self._resumed_ms.get((entry.task, process_key), 0)
        latest_ms = max(entry.until_ms + self._kill_ms, resumed_ms) + SLACK_MS
        if entry.at_ms > latest_ms:
            text = (
                f"{entry.task} ran on {entry.node} {entry.at_ms - entry.until_ms} ms past its "
                "deadline"
            )
            self.fail("I2b", entry.at_ms, text)
