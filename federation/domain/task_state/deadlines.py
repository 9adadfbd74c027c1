"""Fail pending tasks whose `tolerance.deadline` has passed. It counts from `Task.begin_ms`.

The deadline of a running task is enforced by its region, which receives the remaining time with
the assignment. No task fails until a peer has confirmed this replica's wall clock.
"""

import heapq
from collections.abc import Callable

from federation.domain.effects import EffectBuffer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.model.codes import EventReason
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task

_RECHECK_NS = NS_PER_S
"""How long to wait before checking again for a confirmed clock or a finished resync."""


class Deadlines:
    """A timer queue for the deadlines of pending tasks.

    Args:
        effects: Provides the time.
        tasks: The live tasks.
        is_blocked: Returns whether a task waits for the resync after a restore.
        is_clock_confirmed: Returns whether a peer has confirmed the wall clock since the start.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        is_blocked: Callable[[Task], bool],
        is_clock_confirmed: Callable[[], bool],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._is_blocked = is_blocked
        self._is_clock_confirmed = is_clock_confirmed
        self._timers: list[tuple[int, str]] = []
        self._not_before_ns = 0

    @property
    def deadline(self) -> int | None:
        """When the next timer is due (boot_ns)."""
        return max(self._timers[0][0], self._not_before_ns) if self._timers else None

    def track(self, task: Task) -> None:
        """Start a timer for a pending task, if it has a deadline."""
        assert task.state is TaskState.PENDING, "regions enforce the deadlines of assigned tasks"
        if _has_deadline(task):
            now = self._effects.now
            due_ns = now.boot_ns + _time_left_ms(task, now.utc_ms) * NS_PER_MS
            heapq.heappush(self._timers, (due_ns, task.id))

    def tick(self) -> None:
        """Fail the pending tasks whose deadline has passed."""
        now = self._effects.now
        if self.deadline is None or self.deadline > now.boot_ns:
            return
        if not self._is_clock_confirmed():
            self._not_before_ns = now.boot_ns + _RECHECK_NS
            return
        while self._timers and self._timers[0][0] <= now.boot_ns:
            task = self._tasks.live.get(heapq.heappop(self._timers)[1])
            if task is None or task.state is not TaskState.PENDING:
                continue
            if task.members is not None and not task.waits_for:
                continue  # An array ends through its members.
            if _time_left_ms(task, now.utc_ms) > 0:  # The wall clock was set back.
                self.track(task)
            elif self._is_blocked(task):  # A region may yet report that it finished in time.
                heapq.heappush(self._timers, (now.boot_ns + _RECHECK_NS, task.id))
            else:
                self._fail(task)

    def _fail(self, task: Task) -> None:
        message = "its deadline passed while it waited"
        now_ms = self._effects.now.utc_ms
        after = lifecycle.fail_pending(task, FailureClass.TIME_LIMIT, message, now_ms)
        self._tasks.update(task, after, EventReason.DEADLINE, message)


def remaining_ms(task: Task, now_ms: int) -> int:
    """Return the time until a task's deadline, at least 1, or 0 if it has no deadline."""
    return max(1, _time_left_ms(task, now_ms)) if _has_deadline(task) else 0


def is_past_deadline(task: Task, now_ms: int) -> bool:
    """Return whether a task has a deadline that has passed."""
    return _has_deadline(task) and _time_left_ms(task, now_ms) <= 0


def _has_deadline(task: Task) -> bool:
    if task.members is not None and task.members.schedule:
        return False  # Each of its runs has one.
    return task.spec is not None and bool(task.spec.tolerance.deadline)


def _time_left_ms(task: Task, now_ms: int) -> int:
    return task.begin_ms + lifecycle.spec_of(task).tolerance.deadline - now_ms
