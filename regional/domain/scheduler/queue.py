"""The queue of a region: who is next, and who may pass.

Order: native, guaranteed, normal, opportunistic; inside, first come first served. Runs that ask for
the same thing stand in one line, so that a line whose first run does not fit is passed over as a
whole: that is backfill, and it costs one look a line, not one a run. Must not know nodes.
"""

import bisect
import heapq
from collections.abc import Iterator

from intertie.model.pool import ResourceRequest
from intertie.model.states import RunState
from intertie.values import Value
from regional.domain.runs.run import RegionRun

Place = tuple[int, str]
"""(queued_ms, key of the run)."""


class Demand(Value, frozen=True):
    """What all runs of one line ask for."""

    precedence: int
    shape: ResourceRequest
    excluded: tuple[str, ...]
    is_move: bool
    project: str
    generation: int

    @property
    def is_native(self) -> bool:
        """Whether it is the owner's own."""
        return self.precedence == 0


class Queue:
    """Waiting runs by demand."""

    def __init__(self) -> None:
        self._lines: dict[Demand, list[Place]] = {}
        self._places: dict[str, tuple[Demand, Place]] = {}

    def __len__(self) -> int:
        return len(self._places)

    def __contains__(self, key: str) -> bool:
        return key in self._places

    def add(self, run: RegionRun, excluded: tuple[str, ...]) -> None:
        """A run begins to wait, at its place by when it was first queued; it shuns some nodes."""
        assert run.key not in self._places, "a run waits once"
        assert run.state is RunState.QUEUED, "only what is queued waits"
        assert not run.node, "what waits is on no node"
        generation = run.token.epoch.generation
        demand = Demand(run.priority, run.resources, excluded, run.is_move, run.project, generation)
        place = (run.queued_ms, run.key)
        self._places[run.key] = (demand, place)
        bisect.insort(self._lines.setdefault(demand, []), place)

    def remove(self, key: str) -> None:
        """A run waits no longer."""
        demand, place = self._places.pop(key)
        line = self._lines[demand]
        at = bisect.bisect_left(line, place)
        assert line[at] == place, "a run waits where it was put"
        line.pop(at)
        if not line:
            del self._lines[demand]

    def waiting(self) -> dict[Demand, list[str]]:
        """The keys of those that wait, line by line."""
        return {demand: [key for _, key in line] for demand, line in self._lines.items()}

    def lengths(self) -> dict[Demand, int]:
        """How many wait, by what they ask for."""
        return {demand: len(line) for demand, line in self._lines.items()}

    def lines(self) -> "Pass":
        """Begin a pass over the queue."""
        return Pass(self._lines)


class Pass:
    """One look at the queue: the next run of any line that was not passed over.

    Runs may be removed while it lasts, if they are the ones that it gave.
    """

    def __init__(self, lines: dict[Demand, list[Place]]) -> None:
        self._heads = [(d.precedence, *line[0], i, d) for i, (d, line) in enumerate(lines.items())]
        heapq.heapify(self._heads)
        self._lines = lines
        self._passed = False

    def __iter__(self) -> Iterator[tuple[Demand, str]]:
        while self._heads:
            precedence, _, key, i, demand = self._heads[0]
            assert self._lines[demand][0][1] == key, "the first of a line is the next"
            self._passed = False
            yield demand, key
            line = self._lines.get(demand)
            if self._passed or not line:
                heapq.heappop(self._heads)
            else:
                heapq.heapreplace(self._heads, (precedence, *line[0], i, demand))

    def pass_over(self) -> None:
        """The line of the run that was just given does not fit: look at the others only."""
        self._passed = True
