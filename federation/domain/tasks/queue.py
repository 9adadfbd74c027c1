"""Tasks that wait for a region, grouped by what they ask for.

Tasks with the same demand share one candidate set and one round of offers (routing.md). A round
asks one or two regions, waits for their offers, and hands out as many tasks as they take. A task
that was sent back waits apart until its time has come, then joins its class.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from federation.domain.routing.router import Drawn
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.model.federation_session import Offer
from intertie.model.states import WaitReason
from intertie.model.task import Wait
from intertie.values import Value, changed

NEVER = 2**62
"""The `due_ns` of a task that waits apart until it is taken back."""


@dataclass(slots=True)
class OfferRound:
    """Offers asked of some regions for one class of tasks. `until_ns` ends the wait.

    `preferred`: only regions that the class prefers were asked. `is_overdue`: nobody answered in
    time, so the first offer that comes ends it.
    """

    id: str
    regions: tuple[str, ...]
    until_ns: int
    sample: Drawn
    preferred: bool = False
    is_overdue: bool = False
    offers: dict[str, Offer] = field(default_factory=dict)

    @property
    def is_complete(self) -> bool:
        """Whether all have answered."""
        return len(self.offers) == len(self.regions)


@dataclass(slots=True)
class ClassQueue:
    """The tasks of one class in the order of their arrival, and how their search goes.

    `tasks` has since when each waits (boot_ns): wall clocks may step.
    `due_ns` is when the next round may start; `empty_rounds` counts rounds in a row that got
    nothing. `min_due_ns` is before when no news lets it look again: regions tell some every moment.
    `preferred_empty_since_ns` is since when the regions that it prefers give it nothing, 0 = they
    do. `explain` finds out the reason and the detail of `wait`, for most searches are never asked
    about.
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
    """A task that waits apart, until when, and what readers are told."""

    scheduling_class: SchedulingClass
    due_ns: int
    wait: Wait


class TaskQueue:
    """All classes."""

    def __init__(self) -> None:
        self._classes: dict[SchedulingClass, ClassQueue] = {}
        self._class_of: dict[str, ClassQueue] = {}
        self._delayed: dict[str, DelayedTask] = {}
        self._due: list[tuple[int, str]] = []

    def add(self, task: str, scheduling_class: SchedulingClass, now_ns: int) -> None:
        """A task waits from now on; a round of its class is due, if none has been in vain."""
        assert task not in self, f"{task} waits already"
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
        """A task was sent back: it joins its class at `back.due_ns`."""
        assert task not in self, f"{task} waits already"
        self._delayed[task] = delayed
        if delayed.due_ns != NEVER:
            heapq.heappush(self._due, (delayed.due_ns, task))

    def release_due(self, now_ns: int) -> None:
        """Let those join whose time has come."""
        while self._due and self._due[0][0] <= now_ns:
            due_ns, task = heapq.heappop(self._due)
            delayed = self._delayed.get(task)
            if delayed is not None and delayed.due_ns == due_ns:
                del self._delayed[task]
                self.add(task, delayed.scheduling_class, now_ns)

    def pop(self, task: str) -> SchedulingClass:
        """A task that waits does so no more: what it asks for."""
        scheduling_class = (
            self._delayed[task].scheduling_class
            if task in self._delayed
            else self._class_of[task].scheduling_class
        )
        self.remove(task)
        return scheduling_class

    def remove(self, task: str) -> None:
        """A task waits no more."""
        self._delayed.pop(task, None)
        class_queue = self._class_of.pop(task, None)
        if class_queue is None:
            return
        del class_queue.tasks[task]
        if not class_queue.tasks and class_queue.round is None:
            del self._classes[class_queue.scheduling_class]

    def __contains__(self, task: str) -> bool:
        return task in self._class_of or task in self._delayed

    def wait_of(self, task: str) -> Wait | None:
        """Why a task waits, as far as it is known here."""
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
        """All classes that have tasks or a round."""
        return list(self._classes.values())

    def end_round(self, class_queue: ClassQueue) -> None:
        """A round is over."""
        assert class_queue.round is not None, "a round that ends has begun"
        class_queue.round = None
        if not class_queue.tasks:
            self._classes.pop(class_queue.scheduling_class, None)

    def wake(self, now_ns: int) -> None:
        """Something became free or joined: classes may try at once that have not just tried."""
        for class_queue in self._classes.values():
            class_queue.due_ns = min(class_queue.due_ns, max(now_ns, class_queue.min_due_ns))

    @property
    def deadline(self) -> int | None:
        """When the next class is due, as boot_ns."""
        due_times = [w.round.until_ns if w.round else w.due_ns for w in self._classes.values()]
        if self._due:
            due_times.append(self._due[0][0])
        return min(due_times, default=None)
