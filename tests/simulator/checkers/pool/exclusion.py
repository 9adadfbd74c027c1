"""Exclusion invariants.

I10: a task is not placed on an excluded node or region unless a user retries it, and it does not
exceed its maximum number of attempts.

I12: a quarantined or removed node gets no work until it rejoins in a clean state.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.states import TaskState
from intertie.model.task import Task, TaskEvent
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored


class ExclusionChecker(Checker):
    """Checks assignments and placements against exclusions, quarantines and attempt limits."""

    invariants = ("I10", "I12")

    def __init__(self) -> None:
        super().__init__()
        self._tasks: dict[str, Task] = {}
        self._excluded_nodes: dict[tuple[str, str], set[str]] = {}
        self._unschedulable: dict[str, set[str]] = {"removed": set(), "quarantined": set()}
        self._tokens: dict[str, object] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, StoreRestored: self._on_restore}

    def _on_restore(self, entry: StoreRestored) -> None:
        self._tasks = {id_: task for id_, task in self._tasks.items() if not entry.lacks(id_)}
        self._tasks.update((task.id, task) for task in entry.tasks)
        for task in entry.tasks:
            self._keep_only_stored_exclusions(task)
        self._update_unschedulable(entry.as_commit)
        for kind, key, run in entry.rows:
            if kind in ("run", "done"):
                self._excluded_nodes.pop((entry.host, key.partition("@")[0]), None)
            if kind == "run" and isinstance(run, RegionRank):
                self._tokens[key] = run.token

    def _keep_only_stored_exclusions(self, task: Task) -> None:
        """Drop the task's node exclusions that are not in the backup. A restore can lose them."""
        stored = {node for run in task.runs for node in run.excluded}
        for (_, name), nodes in self._excluded_nodes.items():
            if name == str(task.name):
                nodes.intersection_update(stored)

    def _update_unschedulable(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind in self._unschedulable:
                nodes = self._unschedulable[kind]
                (nodes.discard if value is None else nodes.add)(key)

    def _on_commit(self, entry: Committed) -> None:
        for event in entry.events:
            match event:
                case TaskEvent(reason="RETRY", before=TaskState.PENDING):
                    self._clear_exclusions(event.task)
        # One commit can release a node before a placement, or quarantine it afterwards.
        for kind, key, value in entry.rows:
            if value is None and kind in self._unschedulable:
                self._unschedulable[kind].discard(key)
        for kind, key, value in entry.rows:
            if kind == "task" and isinstance(value, Task):
                self._check_task(entry.at_ms, value)
            elif kind == "run" and isinstance(value, RegionRank):
                self._check_run(entry.at_ms, entry.store, key, value)
        self._update_unschedulable(entry)

    def _clear_exclusions(self, task: str) -> None:
        self._tasks.pop(task.rpartition("/")[2], None)
        self._excluded_nodes = {
            key: nodes for key, nodes in self._excluded_nodes.items() if key[1] != task
        }

    def _check_task(self, at_ms: int, task: Task) -> None:
        before = self._tasks.get(task.id)
        self._tasks[task.id] = task
        if task.state is not TaskState.ASSIGNED or (before and before.epoch == task.epoch):
            return
        if task.region in task.excluded or (before and task.region in before.excluded):
            self.fail("I10", at_ms, f"{task.id} was assigned to excluded region {task.region}")
        spec = task.spec
        if spec is not None and task.attempts > spec.tolerance.max_attempts:
            text = (
                f"{task.id} has {task.attempts} attempts, the limit is "
                f"{spec.tolerance.max_attempts}"
            )
            self.fail("I10", at_ms, text)

    def _check_run(self, at_ms: int, region: str, key: str, run: RegionRank) -> None:
        is_new = self._tokens.get(key) != run.token
        self._tokens[key] = run.token
        excluded = self._excluded_nodes.setdefault((region, run.task), set())
        if run.node and run.is_live and is_new and not run.is_replayed:
            if run.node in excluded:
                self.fail("I10", at_ms, f"{key} was placed on excluded node {run.node}")
            for status, nodes in self._unschedulable.items():
                if run.node in nodes:
                    self.fail("I12", at_ms, f"{key} was placed on {run.node}, which is {status}")
        excluded.update(run.attempts.excluded)
