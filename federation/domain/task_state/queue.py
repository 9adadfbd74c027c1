"""The queue of tasks that wait for a region, grouped by scheduling class.

Each class is a FIFO queue with at most one open offer round (docs/tasks/routing.md). A delayed task
waits outside its class until it is due.

A class that needs a round is *woken*. If the round assigns nothing, the class waits until an event
wakes it again (`offers/waiting/wakeups.py`).
"""

import heapq
import operator
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from federation.domain.routing.router import RegionSample
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.model.queueing import QueueInfo
from intertie.model.states import WaitReason
from intertie.model.task import Wait
from serverlib.model.federation_session import Offer
from serverlib.rules.queue_order import OrderKey

NEVER = 2**62
"""The `due_ns` of a task that stays delayed until it is requeued."""


@dataclass(slots=True)
class OfferRound:
    """A request for offers from some regions for one class. It times out at `until_ns`.

    `is_overdue` means that no region answered in time, so the first offer closes the round.
    """

    id: str
    regions: tuple[str, ...]
    until_ns: int
    sample: RegionSample
    is_overdue: bool = False
    is_outdated: bool = False
    """Whether its class was woken after the request, and so needs another round."""
    spec_bytes: int = 0
    """The size of the specs that it has assigned."""
    offers: dict[str, Offer] = field(default_factory=dict)
    variants: dict[str, tuple[int, ...]] = field(default_factory=dict)
    """The variants that each region was asked for, best first."""
    revisions: dict[str, int] = field(default_factory=dict)
    """`Wakeups.revision_of` each region at the request, or -1 if its answer is misleading."""
    followers: list[tuple[str, ClassQueue, OfferRound]] = field(default_factory=list)
    """The rounds that have asked one of its regions since, and so may have seen its hold."""
    found: dict[str, None] | None = None
    """If set, the round starts no task, and only collects the regions that would start one."""
    cost_ns: int = 0
    """The part of its project's offer budget that this round has used."""

    @property
    def preferred(self) -> bool:
        """Whether only preferred regions were asked."""
        return self.sample.is_preferred

    @property
    def is_complete(self) -> bool:
        """Whether all regions have answered."""
        return len(self.offers) == len(self.regions)


@dataclass(slots=True, eq=False)
class ClassQueue:
    """The tasks of one class in arrival order, and the state of their routing. Times are boot_ns.

    Attributes:
        tasks: When each task entered the queue, by task ID.
        movable: The IDs of tasks that wait in a region's queue and could be moved to another.
        order: The queue order inputs of the first task, and its due time (UTC), at the last round.
        lacks_capacity: Whether the last round found feasible regions, but assigned nothing.
        is_swept: Whether only the sweep has woken it for this round.
        passes_over: Whether the last round declined an offer that starts soon.
        preferred_regions: The regions of the last round, if it asked only preferred ones.
        empty_rounds: The number of consecutive rounds that assigned nothing.
        preferred_empty_since_ns: Since when the preferred regions have offered nothing, or 0.
        blocked: Why the current round could not use an offer: a quota, a budget or a balance.
        offers: The valid offers of the last round, with their regions.
        wait: Why the tasks wait.
        explain: Computes the reason and detail of `wait` on demand, because few are ever read.
        explained_at: The revision of the queue for which `wait` was computed.
    """

    scheduling_class: SchedulingClass
    tasks: OrderedDict[str, int] = field(default_factory=OrderedDict)
    movable: dict[str, None] = field(default_factory=dict)
    order: tuple[QueueInfo, int] = (QueueInfo(), 0)
    lacks_capacity: bool = False
    round: OfferRound | None = None
    is_swept: bool = False
    passes_over: bool = False
    preferred_regions: tuple[str, ...] = ()
    empty_rounds: int = 0
    preferred_empty_since_ns: int = 0
    blocked: tuple[WaitReason, str] | None = None
    offers: Sequence[tuple[str, Offer]] = ()
    wait: Wait | None = None
    explain: Callable[[], tuple[WaitReason, str]] | None = None
    explained_at: int = -1

    @property
    def spill_at_ns(self) -> int:
        """When `spill_after` ends, if the preferred regions have offered nothing."""
        return (
            self.preferred_empty_since_ns + self.scheduling_class.placement.spill_after * NS_PER_MS
        )

    def has_spilled(self, now_ns: int) -> bool:
        """Return whether the preferred regions have offered nothing for `spill_after`."""
        return bool(self.preferred_empty_since_ns) and now_ns >= self.spill_at_ns

    def may_ask(self, region: str, now_ns: int) -> bool:
        """Return False if the class still waits for preferred regions, and this is not one."""
        if not self.preferred_regions or self.has_spilled(now_ns):
            return True
        return region in self.preferred_regions or region in self.scheduling_class.placement.prefer


class DelayedTask(Value, frozen=True):
    """The class of a delayed task, when it joins that class (boot_ns), and why it waits."""

    scheduling_class: SchedulingClass
    due_ns: int
    wait: Wait


class TaskQueue:
    """The class queues and the delayed tasks. Tasks are identified by ID.

    `on_wake` gets a class that needs a round, and `on_drop` one that has become empty.
    """

    def __init__(
        self, on_wake: Callable[[ClassQueue], None], on_drop: Callable[[ClassQueue], None]
    ) -> None:
        self._on_wake = on_wake
        self._on_drop = on_drop
        self._revision = 0
        self._classes: dict[SchedulingClass, ClassQueue] = {}
        self._class_of: dict[str, ClassQueue] = {}
        self._movable: dict[str, ClassQueue] = {}
        self._delayed: dict[str, DelayedTask] = {}
        self._due: list[tuple[int, str]] = []

    def add(
        self, task: str, scheduling_class: SchedulingClass, now_ns: int, *, first: bool = False
    ) -> None:
        """Add a task at the end of its class, or at the start.

        If the other tasks of the class have found nothing, one more at the end needs no round.
        """
        assert task not in self, f"{task} is already queued"
        class_queue = self._class_of[task] = self._open(scheduling_class)
        if first or class_queue.passes_over or not class_queue.tasks:
            self.wake(class_queue)
        class_queue.tasks[task] = now_ns
        if first:
            class_queue.tasks.move_to_end(task, last=False)

    def add_movable(self, task: str, scheduling_class: SchedulingClass) -> None:
        """Continue the offer rounds for a task that waits in the queue of a region."""
        class_queue = self._movable[task] = self._open(scheduling_class)
        if class_queue.passes_over or not class_queue.movable:
            self.wake(class_queue)
        class_queue.movable[task] = None

    def change_class(self, task: str, scheduling_class: SchedulingClass) -> None:
        """Move a waiting task or a movable run to another class. It keeps the time of its entry."""
        if task in self._movable:
            self.remove_movable(task)
            self.add_movable(task, scheduling_class)
        else:
            since_ns = self._class_of[task].tasks[task]
            self.remove(task)
            self.add(task, scheduling_class, since_ns)

    def is_movable(self, task: str) -> bool:
        """Return whether a task was added with `add_movable`."""
        return task in self._movable

    def remove_movable(self, task: str) -> None:
        """Undo `add_movable`, if it was called for the task."""
        class_queue = self._movable.pop(task, None)
        if class_queue is not None:
            del class_queue.movable[task]
            if class_queue.tasks and not class_queue.movable:
                self.wake(class_queue)  # Its next task may now enter the queue of a region.
            self._drop_if_empty(class_queue)

    def _drop_if_empty(self, class_queue: ClassQueue) -> None:
        if not class_queue.tasks and not class_queue.movable and class_queue.round is None:
            del self._classes[class_queue.scheduling_class]
            self._on_drop(class_queue)

    def wake(self, class_queue: ClassQueue) -> None:
        """Give a class a round, after the one that it has open."""
        if class_queue.round is None:
            self._on_wake(class_queue)
        else:
            class_queue.round.is_outdated = True

    def block(self, task: str, reason: WaitReason, detail: str) -> None:
        """End the assignments of a task's class in this round. The task keeps its place."""
        self._class_of[task].blocked = reason, detail

    def _open(self, scheduling_class: SchedulingClass) -> ClassQueue:
        if scheduling_class not in self._classes:
            self._classes[scheduling_class] = ClassQueue(scheduling_class)
        return self._classes[scheduling_class]

    def add_delayed(self, task: str, delayed: DelayedTask) -> None:
        """Add a task that joins its class at `delayed.due_ns`."""
        assert task not in self, f"{task} is already queued"
        self._delayed[task] = delayed
        if delayed.due_ns != NEVER:
            heapq.heappush(self._due, (delayed.due_ns, task))

    def release_due(self, now_ns: int) -> None:
        """Move the delayed tasks that are due into their classes.

        They go first, because they reached the front of their class before they were delayed.
        """
        while self._due and self._due[0][0] <= now_ns:
            due_ns, task = heapq.heappop(self._due)
            delayed = self._delayed.get(task)
            if delayed is not None and delayed.due_ns == due_ns:
                del self._delayed[task]
                self.add(task, delayed.scheduling_class, now_ns, first=True)

    def class_queue_of(self, task: str) -> ClassQueue | None:
        """Return the queue that runs the rounds for a waiting task or a movable run."""
        return self._class_of.get(task) or self._movable.get(task)

    def class_of(self, task: str) -> SchedulingClass:
        """Return the class under which a task is queued."""
        if task in self._delayed:
            return self._delayed[task].scheduling_class
        return self._class_of[task].scheduling_class

    def pop(self, task: str) -> SchedulingClass:
        """Remove a queued task and return its class."""
        scheduling_class = self.class_of(task)
        self.remove(task)
        return scheduling_class

    def remove(self, task: str) -> None:
        """Remove a task if it is queued."""
        self._delayed.pop(task, None)
        class_queue = self._class_of.pop(task, None)
        if class_queue is None:
            return
        del class_queue.tasks[task]
        self._drop_if_empty(class_queue)

    def __contains__(self, task: object) -> bool:
        return task in self._class_of or task in self._delayed

    def delay_reason(self, task: str) -> WaitReason | None:
        """Return why a task is delayed, or None if it is not."""
        return self._delayed[task].wait.reason if task in self._delayed else None

    def wait_of(self, task: str) -> Wait | None:
        """Return why a queued task waits, or None if there is no reason yet."""
        delayed = self._delayed.get(task)
        if delayed is not None:
            return delayed.wait
        class_queue = self._class_of.get(task)
        if class_queue is None:
            return None
        is_current = class_queue.explained_at == self._revision
        if class_queue.wait is not None and class_queue.explain is not None and not is_current:
            reason, detail = class_queue.explain()
            class_queue.wait = changed(class_queue.wait, reason=reason, detail=detail)
            class_queue.explained_at = self._revision
        return class_queue.wait

    def expire_reasons(self) -> None:
        """Compute wait reasons again when they are next read, because a region has changed."""
        self._revision += 1

    def ahead_of(
        self, task: str, order_key: Callable[[QueueInfo, int], OrderKey]
    ) -> dict[str, int] | None:
        """Count the tasks before one that waits for capacity, by the first task of their class.

        The result is None for any other task.
        It is an estimate, because each other class counts as ahead or behind as a whole.
        """
        own = self._class_of.get(task)
        if own is None or not own.lacks_capacity:
            return None
        key = order_key(*own.order)
        ahead = (
            q for q in self._classes.values() if q.lacks_capacity and order_key(*q.order) < key
        )
        counts = {next(iter(q.tasks)): len(q.tasks) for q in ahead if q.tasks}
        return counts | {next(iter(own.tasks)): operator.indexOf(own.tasks, task)}

    def classes(self) -> list[ClassQueue]:
        """Return all classes. Each has tasks, movable runs or an open round."""
        return list(self._classes.values())

    def end_round(self, class_queue: ClassQueue) -> None:
        """Clear the round of a class, and drop the class if it is empty."""
        assert class_queue.round is not None, "the class has no open round"
        class_queue.round = None
        self._drop_if_empty(class_queue)

    @property
    def deadline(self) -> int | None:
        """When the next delayed task is due (boot_ns)."""
        return self._due[0][0] if self._due else None
