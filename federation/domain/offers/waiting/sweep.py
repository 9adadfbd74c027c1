"""The sweep gives every waiting class a round from time to time, in case an event was missed."""

from collections import OrderedDict

from federation.domain.task_state.queue import ClassQueue
from intertie.base.interfaces import NS_PER_MS
from serverlib.runtime.timers import earliest

SWEEP_STEP_NS = 200 * NS_PER_MS
"""The sweep starts one round in this time, however many classes wait."""


class ClassSweep:
    """Projects take turns. In each, the class that has gone longest without a round is next."""

    def __init__(self, interval_ms: int) -> None:
        self.deadline: int | None = None
        """When the next class may be due (boot_ns)."""
        self._interval_ns = interval_ms * NS_PER_MS
        self._due_ns: OrderedDict[str, OrderedDict[ClassQueue, int]] = OrderedDict()

    def add(self, queue: ClassQueue, now_ns: int) -> None:
        """Add a class that begins to wait."""
        due_ns = now_ns + self._interval_ns
        self._due_ns.setdefault(queue.scheduling_class.project, OrderedDict())[queue] = due_ns
        self.deadline = earliest(self.deadline, due_ns)

    def discard(self, queue: ClassQueue) -> None:
        """Remove a class if it was added."""
        project = queue.scheduling_class.project
        if queue in self._due_ns.get(project, ()):
            del self._due_ns[project][queue]
            if not self._due_ns[project]:
                del self._due_ns[project]
            if not self._due_ns:
                self.deadline = None

    def take_due(self, now_ns: int) -> ClassQueue | None:
        """Remove and return the class whose turn it is, if any."""
        if self.deadline is None or now_ns < self.deadline:
            return None
        self.deadline = None
        for project, classes in self._due_ns.items():
            queue, due_ns = next(iter(classes.items()))
            if due_ns <= now_ns:
                self.deadline = now_ns + SWEEP_STEP_NS
                self._due_ns.move_to_end(project)
                self.discard(queue)
                return queue
            self.deadline = earliest(self.deadline, due_ns)
        return None
