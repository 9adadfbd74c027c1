"""Keep a bug in the routing of one task from stopping the federation.

Routing runs on timers, so `serverlib.runtime.bulkhead` has no request or message to refuse. The
task is stored, and would cause the same error after every restart. It is therefore held.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager


class RoutingErrors:
    """Collects unexpected errors until the core holds their tasks and raises an alarm.

    `count_writes` returns how many rows the core has written so far.
    """

    def __init__(self, count_writes: Callable[[], int]) -> None:
        self._count_writes = count_writes
        self._newest: Exception | None = None
        self._task_ids: dict[str, None] = {}

    @property
    def has_tasks(self) -> bool:
        """Whether any task waits to be held."""
        return bool(self._task_ids)

    @contextmanager
    def contain(self, *task_ids: Iterable[str]) -> Iterator[None]:
        """Suppress an error in the block, and record the tasks that it was routing.

        An error propagates if the block has written a row, because that change may be incomplete.
        """
        writes = self._count_writes()
        try:
            yield
        except Exception as error:
            if self._count_writes() != writes:
                raise
            self._newest = error
            for ids in task_ids:
                self._task_ids.update(dict.fromkeys(ids))

    def take(self) -> tuple[Exception | None, list[str]]:
        """Return and clear the newest error, and the IDs of the tasks of all errors."""
        result = self._newest, list(self._task_ids)
        self._newest = None
        self._task_ids.clear()
        return result
