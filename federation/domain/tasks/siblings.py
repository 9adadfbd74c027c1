"""Route waiting tasks again when a task of their name or array has shown how long they take."""

from collections import defaultdict
from dataclasses import dataclass

from federation.domain.offers.moves import class_after_leaving
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import Work, work_name
from federation.domain.task_state.queue import TaskQueue
from federation.domain.task_state.store import TaskStore
from intertie.model.states import TaskState
from intertie.model.task import Task

_NOTABLE_FACTOR = 1.5
"""A smaller change of the length is not worth a pass over a large sweep."""


@dataclass(eq=False)
class WaitingSiblings:
    """Knows the tasks that have not started, by their `work_name` and oldest first."""

    tasks: TaskStore
    queue: TaskQueue
    router: Router

    def __post_init__(self) -> None:
        self._by_name: defaultdict[str, dict[str, None]] = defaultdict(dict)

    def on_task_change(self, _before: Task | None, task: Task) -> None:
        """Track a task. The history must already have the time of one that has succeeded."""
        if task.members is not None or not (name := work_name(task)):
            return
        siblings = self._by_name[name]
        if task.state in (TaskState.PENDING, TaskState.ASSIGNED):
            siblings[task.id] = None
            return
        siblings.pop(task.id, None)
        if not siblings:
            del self._by_name[name]
        elif task.state is TaskState.SUCCEEDED:
            with self.router.errors.contain():
                self._reclassify(siblings)

    def _reclassify(self, task_ids: dict[str, None]) -> None:
        has_changed = False
        for task_id in task_ids:
            if (old := self.queue.class_queue_of(task_id)) is None:
                continue
            task = self.tasks.live[task_id]
            if self.queue.is_movable(task_id):
                new = class_after_leaving(task, self.router)
            else:
                new = self.router.classes.of_task(task)
            if _differs(old.scheduling_class.work, new.work):
                has_changed = True
                self.queue.change_class(task_id, new)
            elif not has_changed:
                return  # The oldest knows as much as the history, and so do the others.


def _differs(old: Work, new: Work) -> bool:
    if (old.source, dict(old.speeds).keys()) != (new.source, dict(new.speeds).keys()):
        return True
    return max(old.ms, new.ms) > _NOTABLE_FACTOR * min(old.ms, new.ms)
