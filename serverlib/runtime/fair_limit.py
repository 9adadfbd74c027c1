"""Limit concurrent work so that no project can use up the limit."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from intertie.errors import Reason, error
from intertie.model.partners import tenant_of


class FairLimit:
    """A project gets another slot only while it holds fewer than are free.

    One project can thus take half of the slots, the next half of the rest, and so on.

    Args:
        slots: The number of slots of all projects together.
        what: Names the work in errors, in the plural.
    """

    def __init__(self, slots: int, what: str) -> None:
        self._free = slots
        self._what = what
        self._held: Counter[str] = Counter()

    @contextmanager
    def slot(self, project: str) -> Iterator[None]:
        """Hold a slot during the block. Raises RATE_LIMITED."""
        project = tenant_of(project)
        if self._held[project] >= self._free:
            message = f"Project {project} already has {self._held[project]} {self._what}."
            raise error(Reason.RATE_LIMITED, message, remedy="Close some.", retry_after_ms=1_000)
        self._free -= 1
        self._held[project] += 1
        try:
            yield
        finally:
            self._free += 1
            self._held[project] -= 1
            if not self._held[project]:
                del self._held[project]
