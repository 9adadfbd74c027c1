"""The run queue of a region.

Runs with equal requirements form a scheduling class, in first-come, first-served order. If the
first run of a class does not fit, the scheduler can skip the whole class. The cost of a pass
therefore depends on the number of classes, not on the number of runs.
"""

import bisect
from collections.abc import Mapping, Sequence

from intertie.model.pool import ResourceRequest
from intertie.model.states import RunState
from intertie.values import Value
from regional.domain.runs.gangs import excluded_nodes
from regional.domain.runs.run import RegionRun

QueueEntry = tuple[int, str]
"""The time at which a run was first queued (UTC ms), and the key of its rank 0."""


class SchedulingClass(Value, frozen=True):
    """The requirements that a group of queued runs has in common."""

    priority: int
    resources: ResourceRequest
    excluded: tuple[str, ...]
    is_move: bool
    project: str
    generation: int

    @property
    def is_native(self) -> bool:
        """Whether the runs belong to the pool's owner."""
        return self.priority == 0


class RunQueue:
    """An index of the queued runs by scheduling class."""

    def __init__(self) -> None:
        self._classes: dict[SchedulingClass, list[QueueEntry]] = {}
        self._entries: dict[str, tuple[SchedulingClass, QueueEntry]] = {}

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def classes(self) -> Mapping[SchedulingClass, Sequence[QueueEntry]]:
        """A live, read-only view of the queue. Each class is sorted and not empty."""
        return self._classes

    def sync(self, ranks: Sequence[RegionRun]) -> bool:
        """Add or remove a run after one of its ranks has changed. Return whether it was added.

        A run is in the queue while all its ranks are queued. A run that is in doubt after a restore
        stays out, because it would block the rest of its class.
        """
        head = ranks[0]
        is_ready = len(ranks) == head.resources.nodes and all(
            rank.state is RunState.QUEUED and not rank.restore.in_doubt for rank in ranks
        )
        is_queued = head.key in self._entries
        if is_ready and not is_queued:
            self._add(head, excluded_nodes(ranks))
            return True
        if is_queued and not is_ready:
            self._remove(head.key)
        return False

    def _add(self, run: RegionRun, excluded: tuple[str, ...]) -> None:
        assert not run.node, "a queued run has no node"
        generation = run.token.epoch.generation
        group = SchedulingClass(
            run.priority, run.resources, excluded, run.is_move, run.project, generation
        )
        entry = (run.request.queued_ms, run.key)
        self._entries[run.key] = (group, entry)
        bisect.insort(self._classes.setdefault(group, []), entry)

    def _remove(self, key: str) -> None:
        group, entry = self._entries.pop(key)
        entries = self._classes[group]
        removed = entries.pop(bisect.bisect_left(entries, entry))
        assert removed == entry, "the queue index is inconsistent"
        if not entries:
            del self._classes[group]
