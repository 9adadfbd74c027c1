"""Base class for checkers, and dispatch of history entries to them."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from intertie.twin.engine.history import Committed, Entry, Sent


@dataclass(frozen=True, slots=True)
class Violation:
    """An invariant violation: the ID of the invariant, the time, and a description."""

    invariant: str
    at_ms: int
    text: str

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: {self.text}"


class Checker:
    """Base class. A subclass lists the IDs that it checks in `invariants`, and defines `handlers`."""

    invariants: tuple[str, ...] = ()
    of_rows: frozenset[type] | None = None
    """Only pass commits that contain a row of one of these types (`NoneType` for a deleted row).
    None passes all commits.
    """

    def __init__(self) -> None:
        self.violations: list[Violation] = []

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        """Handlers by entry type. A message type selects the `MessageSent` entries of that type."""
        raise NotImplementedError

    def finish(self, at_ms: int) -> None:
        """Run the checks that need the complete history."""

    def fail(self, invariant: str, at_ms: int, text: str) -> None:
        """Record a violation."""
        assert invariant in self.invariants, f"{type(self).__name__} does not check {invariant}"
        self.violations.append(Violation(invariant, at_ms, text))


class Judge:
    """Dispatches each history entry to the checkers that handle its type."""

    def __init__(self, checkers: Iterable[Checker]) -> None:
        self.checkers = tuple(checkers)
        self._seeing: dict[type, list[Callable[[Any], None]]] = {}
        self._of_types: dict[frozenset[type], list[Callable[[Any], None]]] = {}
        self.violations: list[Violation] = []
        """Violations in the order in which they were reported."""
        for checker in self.checkers:
            checker.violations = self.violations
            for kind, see in checker.watches.items():
                self._seeing.setdefault(kind, []).append(see)

    def see(self, entry: Entry) -> None:
        """Pass one history entry to the checkers."""
        seeing = self._seeing
        if type(entry) is Committed:
            for see in self._seeing_rows(frozenset([type(value) for _, _, value in entry.rows])):
                see(entry)
            return
        for see in seeing.get(type(entry), ()):
            see(entry)
        if type(entry) is Sent:
            for see in seeing.get(type(entry.message), ()):
                see(entry)

    def _seeing_rows(self, rows: frozenset[type]) -> Sequence[Callable[[Any], None]]:
        """Return the handlers for a commit that contains rows of these types."""
        found = self._of_types.get(rows)
        if found is None:
            found = self._of_types[rows] = [
                checker.watches[Committed]
                for checker in self.checkers
                if Committed in checker.watches
                and (checker.of_rows is None or not checker.of_rows.isdisjoint(rows))
            ]
        return found

    def finish(self, at_ms: int) -> None:
        """Run the final checks of all checkers."""
        for checker in self.checkers:
            checker.finish(at_ms)

    @property
    def found(self) -> list[Violation]:
        """All violations so far, sorted by time."""
        return sorted(self.violations, key=lambda v: v.at_ms)
