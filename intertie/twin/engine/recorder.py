"""Records the history of a simulation."""

from collections.abc import Callable, Sequence

from intertie.twin.engine.disk import Rows
from intertie.twin.engine.history import Committed, Entry
from intertie.twin.engine.loop import Loop


class Recorder:
    """Passes each history entry to `observe`, and provides the true time for timestamps."""

    def __init__(self, loop: Loop, see: Callable[[Entry], None]) -> None:
        self._loop = loop
        self.add = see
        """Appends an entry to the history."""

    @property
    def now_ms(self) -> int:
        """The true time."""
        return self._loop.now_ms

    def disk(self, store: str) -> Callable[[Rows, Sequence[object]], None]:
        """Return a callback that records the commits of a store."""

        def wrote(rows: Rows, events: Sequence[object]) -> None:
            self.add(Committed(self._loop.now_ms, store, rows, events))

        return wrote
