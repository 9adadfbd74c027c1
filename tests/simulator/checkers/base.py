"""Base class for checkers, and dispatch of history entries to them."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tests.simulator.engine.history import Committed, Entry, MessageSent


@dataclass(frozen=True, slots=True)
class Violation:
    """An invariant violation: the ID of the invariant, the time, and a description."""

    invariant: str
    at_ms: int
    text: str

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: {self.text}"


class Checker:
    """Base class. A subclass lists its invariant IDs in `invariants` and defines `handlers`."""

    invariants: tuple[str, ...] = ()
    row_types: frozenset[type] | None = None
    """Only pass commits that contain a row of one of these types (`NoneType` for a deleted row).
    None passes all commits.
    """

    def __init__(self) -> None:
        self.violations: list[Violation] = []
        self.occurrences = Counter[str]()
        """How often each situation that this checker is about has occurred."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        """Handlers by entry type. A message type selects the `MessageSent` entries of that type."""
        raise NotImplementedError

    def finish(self, at_ms: int) -> None:
        """Run the checks that need the complete history."""

    def fail(self, invariant: str, at_ms: int, text: str) -> None:
        """Record a violation."""
        assert invariant in self.invariants, f"{type(self).__name__} does not check {invariant}"
        self.violations.append(Violation(invariant, at_ms, text))


class CheckerSet:
    """Dispatches each history entry to the checkers that handle its type."""

    def __init__(self, checkers: Iterable[Checker]) -> None:
        self.checkers = tuple(checkers)
        self._handlers: dict[type, list[Callable[[Any], None]]] = {}
        self._handlers_by_row_types: dict[frozenset[type], list[Callable[[Any], None]]] = {}
        self.violations: list[Violation] = []
        """Violations in the order in which they were reported."""
        for checker in self.checkers:
            checker.violations = self.violations
            for kind, observe in checker.handlers.items():
                self._handlers.setdefault(kind, []).append(observe)

    def observe(self, entry: Entry) -> None:
        """Pass one history entry to the checkers."""
        handlers_by_type = self._handlers
        if type(entry) is Committed:
            for observe in self._commit_handlers(
                frozenset([type(value) for _, _, value in entry.rows])
            ):
                observe(entry)
            return
        for observe in handlers_by_type.get(type(entry), ()):
            observe(entry)
        if type(entry) is MessageSent:
            for observe in handlers_by_type.get(type(entry.message), ()):
                observe(entry)

    def _commit_handlers(self, rows: frozenset[type]) -> Sequence[Callable[[Any], None]]:
        """Return the handlers for a commit that contains rows of these types."""
        handlers = self._handlers_by_row_types.get(rows)
        if handlers is None:
            handlers = self._handlers_by_row_types[rows] = [
                checker.handlers[Committed]
                for checker in self.checkers
                if Committed in checker.handlers
                and (checker.row_types is None or not checker.row_types.isdisjoint(rows))
            ]
        return handlers

    def finish(self, at_ms: int) -> None:
        """Run the final checks of all checkers."""
        for checker in self.checkers:
            checker.finish(at_ms)

    @property
    def sorted_violations(self) -> list[Violation]:
        """All violations so far, sorted by time."""
        return sorted(self.violations, key=lambda v: v.at_ms)
