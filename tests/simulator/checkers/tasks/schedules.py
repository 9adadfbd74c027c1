"""I15: each time of a schedule runs once, and one run at a time."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.arrays import member_id
from intertie.model.codes import EventReason
from intertie.model.task import Task, TaskEvent
from intertie.model.token import Epoch
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, StoreRestored


class ScheduleChecker(Checker):
    """Checks the commits of the store named `federation`. It remembers what a restore loses."""

    invariants = ("I15",)
    row_types = frozenset({Task})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._tasks: dict[str, Task] = {}
        self._is_restored = False
        self._times: dict[tuple[str, int], str] = {}
        self._first_runs: dict[str, Epoch] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {Committed: self._on_commit, StoreRestored: self._on_restore}

    def _on_restore(self, entry: StoreRestored) -> None:
        if entry.host == self._federation:
            self._is_restored = True
            self._tasks |= {task.id: task for task in entry.tasks}
            self._tasks = {
                id_: task for id_, task in self._tasks.items() if task.members is not None
            }

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            return
        written = {key: row for _, key, row in entry.rows if isinstance(row, Task)}
        for event in entry.events:
            if isinstance(event, TaskEvent) and event.reason == EventReason.RETRY:
                self._first_runs.pop(event.task.rpartition("/")[2], None)  # It is meant to repeat.
        before = {key: self._tasks.get(key) for key in written}
        self._tasks |= written
        for task in written.values():
            if task.members is not None and task.members.schedule == task.id:
                self._check_skips(entry.at_ms, before[task.id], task)
            elif self._schedule_of(task):
                self._check_once(entry.at_ms, task)
                if before[task.id] is None and not self._is_restored:
                    self._check_overlap(entry.at_ms, task)

    def _schedule_of(self, member: Task) -> str:
        array = self._tasks.get(member.group)
        return array.members.schedule if array is not None and array.members else ""

    def _check_skips(self, at_ms: int, before: Task | None, after: Task) -> None:
        """The last time that a schedule has passed has a member. No plan pauses a schedule."""
        assert after.members is not None, "it is a schedule"
        if before is None or before.members is None:
            return
        if after.members.next_ms < before.members.next_ms - 60_000:
            self._times.clear()  # A wrong clock has passed these times, which now come for real.
        if self._is_restored:
            return
        last = after.members.next_index - 1
        if last >= before.members.next_index and member_id(after.id, last) not in self._tasks:
            self.fail("I15", at_ms, f"{after.id} has passed its time {last} without a run")

    def _check_once(self, at_ms: int, member: Task) -> None:
        time = member.group, member.scheduled_ms
        if member.version == 0 and self._times.setdefault(time, member.id) != member.id:
            self.fail("I15", at_ms, f"the time of {member.id} already has another member")
        if member.created_ms < member.scheduled_ms and not self._is_restored:
            self.fail("I15", at_ms, f"{member.id} was added before its time")
        if not member.runs:
            return
        epoch = member.runs[0].token.epoch
        first = self._first_runs.get(member.id)
        if first is None and any(run.started_ms for run in member.runs):
            self._first_runs[member.id] = epoch
            self.occurrences["scheduled runs"] += 1
        elif first is not None and epoch.generation > first.generation:
            self.fail("I15", at_ms, f"{member.id} ran before the restore, and runs again")

    def _check_overlap(self, at_ms: int, member: Task) -> None:
        for other in self._tasks.values():
            is_earlier = other.index < member.index and other.region and not other.is_final
            if is_earlier and self._schedule_of(other) == self._schedule_of(member):
                self.fail("I15", at_ms, f"{member.id} was added while {other.id} runs")
