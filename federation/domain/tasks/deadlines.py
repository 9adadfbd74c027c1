"""Deadlines of tasks that wait: `tolerance.deadline` counts from the submission.

A task that waits when its deadline passes ends FAILED, as what it was for is over. One that runs is
ended by its region, which is told how much is left with each assignment. Nothing ends by a clock
that nobody has confirmed since the start. Must not look at runs.
"""

import heapq
from typing import TYPE_CHECKING

from federation.domain.regions.fleet import MS
from federation.domain.tasks import lifecycle
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


AGAIN_NS = 1_000 * MS
"""How long to wait before it is asked again whether the clock holds."""


class Deadlines:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._due: list[tuple[int, str]] = []
        self._not_before_ns = 0

    @property
    def deadline(self) -> int | None:
        """When the next one passes, as boot_ns."""
        return max(self._due[0][0], self._not_before_ns) if self._due else None

    def waits(self, task: Task) -> None:
        """A task begins to wait, or waits again."""
        assert task.state is TaskState.PENDING, "what runs is its region's to end"
        if task.spec is None or not task.spec.tolerance.deadline:
            return
        core = self._core
        due_ns = core.now.boot_ns + _left_ms(task, core.now.utc_ms) * MS
        heapq.heappush(self._due, (due_ns, task.id))

    def left_ms(self, task: Task) -> int:
        """What is left of a task's deadline, at least 1; 0 without one."""
        if task.spec is None or not task.spec.tolerance.deadline:
            return 0
        return max(1, _left_ms(task, self._core.now.utc_ms))

    def is_over(self, task: Task) -> bool:
        """Whether a task's deadline has passed."""
        has_one = task.spec is not None and bool(task.spec.tolerance.deadline)
        return has_one and _left_ms(task, self._core.now.utc_ms) <= 0

    def tick(self) -> None:
        """End what waits too long."""
        core = self._core
        if self.deadline is None or self.deadline > core.now.boot_ns:
            return
        if not core.clock_holds():
            self._not_before_ns = core.now.boot_ns + AGAIN_NS
            return
        while self._due and self._due[0][0] <= core.now.boot_ns:
            task = core.tasks.get(heapq.heappop(self._due)[1])
            if task is None or task.state is not TaskState.PENDING:
                continue
            if _left_ms(task, core.now.utc_ms) > 0:  # the wall clock was set back
                self.waits(task)
                continue
            if core.recovery.recall.holds(task):  # it may have ended in time
                heapq.heappush(self._due, (core.now.boot_ns + AGAIN_NS, task.id))
                continue
            told = "its deadline passed while it waited"
            after = lifecycle.transition(
                task,
                TaskState.FAILED,
                core.now.utc_ms,
                failure_class=FailureClass.TIME_LIMIT,
                message=told,
            )
            core.change(task, after, "DEADLINE", core.replica, told)


def _left_ms(task: Task, now_ms: int) -> int:
    assert task.spec is not None, "a live task holds its spec"
    return task.created_ms + task.spec.tolerance.deadline - now_ms
