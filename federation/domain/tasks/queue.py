"""The queue of tasks that wait for a region, grouped by scheduling class.

Each class is a FIFO queue with at most one open offer round (docs/routing.md). A delayed task waits
outside its class until it is due.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from federation.domain.routing.router import RegionSample
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.model.federation_session import Offer
from intertie.model.states import WaitReason
from intertie.model.task import Wait
from intertie.values import Value, changed

NEVER = 2**62
"""The `due_ns` of a task that stays delayed until it is requeued."""


@dataclass(slots=True)
class OfferRound:
    """A request for offers from some regions for one class. It times out at `until_ns`.

    `preferred` means that only preferred regions were asked. `is_overdue` means that no region
    answered in time, so the first offer closes the round.
    """

    id: str
    regions: tuple[str, ...]
    until_ns: int
    sample: RegionSample
    preferred: bool = False
    is_overdue: bool = False
    offers: dict[str, Offer] = field(default_factory=dict)

    @property
    def is_complete(self) -> bool:
        """Whether all regions have answered."""
        return len(self.offers) == len(self.regions)


@dataclass(slots=True)
class ClassQueue:
    """The tasks of one class in arrival order, and the state of their routing. Times are boot_ns.

    Attributes:
        tasks: When each task entered the queue, by task ID.
        due_ns: When the next round may start.
        min_due_ns: The earliest time to which `TaskQueue.wake` may move `due_ns`. Summaries arrive
            constantly, so waking must be limited.
        empty_rounds: The number of consecutive rounds that assigned nothing.
        preferred_empty_since_ns: Since when the preferred regions have offered nothing, or 0.
        wait: Why the tasks wait.
        explain: Computes the reason and detail of `wait` on demand, because few are ever read.
    """

    scheduling_class: SchedulingClass
    tasks: OrderedDict[str, int] = field(default_factory=OrderedDict)
    round: OfferRound | None = None
    due_ns: int = 0
    min_due_ns: int = 0
    empty_rounds: int = 0
    preferred_empty_since_ns: int = 0
    wait: Wait | None = None
    explain: Callable[[], tuple[WaitReason, str]] | None = None


class DelayedTask(Value, frozen=True):
    """The class of a delayed task, when it joins that class (boot_ns), and why it waits."""

    scheduling_class: SchedulingClass
    due_ns: int
    wait: Wait


class TaskQueue:
    """The class queues and the delayed tasks. Tasks are identified by ID."""

    def __init__(self) -> None:
        self._classes: dict[SchedulingClass, ClassQueue] = {}
        self._class_of: dict[str, ClassQueue] = {}
        self._delayed: dict[str, DelayedTask] = {}
        self._due: list[tuple[int, str]] = []

    def add(self, task: str, scheduling_class: SchedulingClass, now_ns: int) -> None:
        """Append a task to its class. A round becomes due unless the class is backing off."""
        assert task not in self, f"{task} is already queued"
        class_queue = self._classes.get(scheduling_class)
        if class_queue is None:
            class_queue = self._classes[scheduling_class] = ClassQueue(
                scheduling_class, due_ns=now_ns
            )
        elif class_queue.empty_rounds == 0:
            class_queue.due_ns = min(class_queue.due_ns, now_ns)
        class_queue.tasks[task] = now_ns
        self._class_of[task] = class_queue

    def add_delayed(self, task: str, delayed: DelayedTask) -> None:
        """Add a task that joins its class at `delayed.due_ns`."""
        assert task not in self, f"{task} is already queued"
        self._delayed[task] = delayed
        if delayed.due_ns != NEVER:
            heapq.heappush(self._due, (delayed.due_ns, task))

    def release_due(self, now_ns: int) -> None:
        """Move the delayed tasks that are due into their classes."""
        while self._due and self._due[0][0] <= now_ns:
            due_ns, task = heapq.heappop(self._due)
            delayed = self._delayed.get(task)
            if delayed is not None and delayed.due_ns == due_ns:
                del self._delayed[task]
                self.add(task, delayed.scheduling_class, now_ns)

    def pop(self, task: str) -> SchedulingClass:
        """Remove a queued task and return its class."""
        scheduling_class = (
            self._delayed[task].scheduling_class
            if task in self._delayed
            else self._class_of[task].scheduling_class
        )
        self.remove(task)
        return scheduling_class

    def remove(self, task: str) -> None:
        """Remove a task if it is queued."""
        self._delayed.pop(task, None)
        class_queue = self._class_of.pop(task, None)
        if class_queue is None:
            return
        del class_queue.tasks[task]
        if not class_queue.tasks and class_queue.round is None:
            del self._classes[class_queue.scheduling_class]

    def __contains__(self, task: object) -> bool:
        return task in self._class_of or task in self._delayed

    def wait_of(self, task: str) -> Wait | None:
        """Return why a queued task waits, or None if there is no reason yet."""
        delayed = self._delayed.get(task)
        if delayed is not None:
            return delayed.wait
        class_queue = self._class_of.get(task)
        if class_queue is None:
            return None
        if class_queue.wait is not None and class_queue.explain is not None:
            reason, detail = class_queue.explain()
            class_queue.wait, class_queue.explain = (
                changed(class_queue.wait, reason=reason, detail=detail),
                None,
            )
        return class_queue.wait

    def classes(self) -> list[ClassQueue]:
        """Return all classes that have tasks or an open round."""
        return list(self._classes.values())

    def end_round(self, class_queue: ClassQueue) -> None:
        """Clear the round of a class, and drop the class if it is empty."""
        assert class_queue.round is not None, "the class has no open round"
        class_queue.round = None
        if not class_queue.tasks:
            self._classes.pop(class_queue.scheduling_class, None)

    def wake(self, now_ns: int) -> None:
        """Shorten the backoff of all classes, because resources may have become available."""
        for class_queue in self._classes.values():
            class_queue.due_ns = min(class_queue.due_ns, max(now_ns, class_queue.min_due_ns))

    @property
    def deadline(self) -> int | None:
        """When the next round starts or times out, or a delayed task is due (boot_ns)."""
        due_times = [w.round.until_ns if w.round else w.due_ns for w in self._classes.values()]
        if self._due:
            due_times.append(self._due[0][0])
        return min(due_times, default=None)
