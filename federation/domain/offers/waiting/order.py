"""A set of scheduling classes that can be read in queue order without sorting it.

Fair share changes the order of projects and users all the time, but not the order of one user's
classes. So each user's classes stay sorted by due time, and a walk merges these lines.
"""

import bisect
import heapq
from collections.abc import Callable, Hashable, Iterator
from itertools import count

from federation.domain.task_state.queue import ClassQueue
from intertie.model.queueing import QueueInfo
from serverlib.rules.queue_order import OrderKey

MAX_WALKED = 256
"""A walk reads this many classes of each line, so a very long queue does not make it slow."""

_Entry = tuple[int, int, ClassQueue]
"""The due time, a number that breaks ties, and the class."""


class OrderedClasses:
    """Classes in lines by user, priority and group. `order_key` is `Projects.order_key`."""

    def __init__(self, order_key: Callable[[QueueInfo, int], OrderKey]) -> None:
        self._order_key = order_key
        self._lines: dict[Hashable, list[_Entry]] = {}
        self._entries: dict[ClassQueue, tuple[Hashable, _Entry]] = {}
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, queue: ClassQueue) -> bool:
        return queue in self._entries

    def add(self, queue: ClassQueue, group: Hashable = None) -> None:
        """Add a class at its `order`. A walk can skip the classes of one `group` together."""
        self.discard(queue)
        info, due_ms = queue.order
        name = info.project, info.principal, info.priority, group
        entry = due_ms, next(self._numbers), queue
        bisect.insort(self._lines.setdefault(name, []), entry)
        self._entries[queue] = name, entry

    def discard(self, queue: ClassQueue) -> None:
        """Remove a class if it is in the set."""
        if queue not in self._entries:
            return
        name, entry = self._entries.pop(queue)
        line = self._lines[name]
        del line[bisect.bisect_left(line, entry)]
        if not line:
            del self._lines[name]

    def walk(
        self, ends_line: Callable[[ClassQueue, OrderKey], bool]
    ) -> Iterator[tuple[ClassQueue, OrderKey]]:
        """Yield the classes in queue order. The caller may change the set meanwhile.

        A class for which `ends_line` is true is skipped, together with the rest of its line.
        """
        turns: dict[Hashable, OrderKey] = {}
        heads: list[tuple[OrderKey, int, int, list[_Entry]]] = []
        for line in self._lines.values():
            due_ms, number, queue = line[0]
            info = queue.order[0]
            user = info.project, info.principal, info.priority
            if user not in turns:
                turns[user] = self._order_key(info, 0)
            heads.append((_with_due(turns[user], due_ms), number, 0, line[:MAX_WALKED]))
        heapq.heapify(heads)
        while heads:
            key, _, index, line = heapq.heappop(heads)
            queue = line[index][2]
            if queue in self._entries:
                if ends_line(queue, key):
                    continue
                yield queue, key
            if index + 1 < len(line):
                due_ms, number, _ = line[index + 1]
                heapq.heappush(heads, (_with_due(key, due_ms), number, index + 1, line))


def _with_due(key: OrderKey, due_ms: int) -> OrderKey:
    return key[0], key[1], key[2], due_ms
