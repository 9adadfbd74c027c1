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
class Round:
    """Offers asked of some regions for one class of tasks. `until_ns` ends the wait.

    `preferred`: only regions that the class prefers were asked. `late`: nobody answered in time, so
    the first offer that comes ends it.
    """

    id: str
    regions: tuple[str, ...]
    until_ns: int
    drawn: Drawn
    preferred: bool = False
    late: bool = False
    offers: dict[str, Offer] = field(default_factory=dict)

    @property
    def is_complete(self) -> bool:
        """Whether all have answered."""
        return len(self.offers) == len(self.regions)


@dataclass(slots=True)
class Waiting:
    """The tasks of one class in the order of their arrival, and how their search goes.

    `tasks` has since when each waits (boot_ns): wall clocks may step.
    `due_ns` is when the next round may start; `tries` counts rounds in a row that got nothing.
    `soonest_ns` is before when no news lets it look again: regions tell some every moment.
    `hungry_ns` is since when the regions that it prefers give it nothing, 0 = they do.
    `why` finds out the reason and the detail of `wait`, for most searches are never asked about.
    """

    scheduling_class: SchedulingClass
    tasks: OrderedDict[str, int] = field(default_factory=OrderedDict)
    round: Round | None = None
    due_ns: int = 0
    soonest_ns: int = 0
    tries: int = 0
    hungry_ns: int = 0
    wait: Wait | None = None
    why: Callable[[], tuple[WaitReason, str]] | None = None


class SentBack(Value, frozen=True):
    """A task that waits apart, until when, and what readers are told."""

    scheduling_class: SchedulingClass
    due_ns: int
    wait: Wait


class Queue:
    """All classes."""

    def __init__(self) -> None:
        self._classes: dict[SchedulingClass, Waiting] = {}
        self._of: dict[str, Waiting] = {}
        self._back: dict[str, SentBack] = {}
        self._due: list[tuple[int, str]] = []

    def add(self, task: str, scheduling_class: SchedulingClass, now_ns: int) -> None:
        """A task waits from now on; a round of its class is due, if none has been in vain."""
        assert task not in self, f"{task} waits already"
        waiting = self._classes.get(scheduling_class)
        if waiting is None:
            waiting = self._classes[scheduling_class] = Waiting(scheduling_class, due_ns=now_ns)
        elif waiting.tries == 0:
            waiting.due_ns = min(waiting.due_ns, now_ns)
        waiting.tasks[task] = now_ns
        self._of[task] = waiting

    def add_later(self, task: str, back: SentBack) -> None:
        """A task was sent back: it joins its class at `back.due_ns`."""
        assert task not in self, f"{task} waits already"
        self._back[task] = back
        if back.due_ns != NEVER:
            heapq.heappush(self._due, (back.due_ns, task))

    def join_due(self, now_ns: int) -> None:
        """Let those join whose time has come."""
        while self._due and self._due[0][0] <= now_ns:
            due_ns, task = heapq.heappop(self._due)
            back = self._back.get(task)
            if back is not None and back.due_ns == due_ns:
                del self._back[task]
                self.add(task, back.scheduling_class, now_ns)

    def take_back(self, task: str) -> SchedulingClass:
        """A task that waits does so no more: what it asks for."""
        scheduling_class = (
            self._back[task].scheduling_class
            if task in self._back
            else self._of[task].scheduling_class
        )
        self.remove(task)
        return scheduling_class

    def remove(self, task: str) -> None:
        """A task waits no more."""
        self._back.pop(task, None)
        waiting = self._of.pop(task, None)
        if waiting is None:
            return
        del waiting.tasks[task]
        if not waiting.tasks and waiting.round is None:
            del self._classes[waiting.scheduling_class]

    def __contains__(self, task: str) -> bool:
        return task in self._of or task in self._back

    def wait_of(self, task: str) -> Wait | None:
        """Why a task waits, as far as it is known here."""
        back = self._back.get(task)
        if back is not None:
            return back.wait
        waiting = self._of.get(task)
        if waiting is None:
            return None
        if waiting.wait is not None and waiting.why is not None:
            reason, detail = waiting.why()
            waiting.wait, waiting.why = changed(waiting.wait, reason=reason, detail=detail), None
        return waiting.wait

    def classes(self) -> list[Waiting]:
        """All classes that have tasks or a round."""
        return list(self._classes.values())

    def end_round(self, waiting: Waiting) -> None:
        """A round is over."""
        assert waiting.round is not None, "a round that ends has begun"
        waiting.round = None
        if not waiting.tasks:
            self._classes.pop(waiting.scheduling_class, None)

    def hurry(self, now_ns: int) -> None:
        """Something became free or joined: classes may try at once that have not just tried."""
        for waiting in self._classes.values():
            waiting.due_ns = min(waiting.due_ns, max(now_ns, waiting.soonest_ns))

    @property
    def deadline(self) -> int | None:
        """When the next class is due, as boot_ns."""
        dues = [w.round.until_ns if w.round else w.due_ns for w in self._classes.values()]
        if self._due:
            dues.append(self._due[0][0])
        return min(dues, default=None)
