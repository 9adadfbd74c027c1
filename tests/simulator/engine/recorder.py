"""Records the history of a simulation."""

from collections.abc import Callable, Sequence

from tests.simulator.engine.disk import Rows
from tests.simulator.engine.history import Committed, Entry
from tests.simulator.engine.loop import Loop


class Recorder:
    """Passes each history entry to `observe`, and provides the true time for timestamps."""

    def __init__(self, loop: Loop, observe: Callable[[Entry], None]) -> None:
        self._loop = loop
        self.add = observe
        """Appends an entry to the history."""

    @property
    def now_ms(self) -> int:
        """The true time."""
        return self._loop.now_ms

    def commit_observer(self, store: str) -> Callable[[Rows, Sequence[object]], None]:
        """Return a callback that records the commits of a store."""

        def on_commit(rows: Rows, events: Sequence[object]) -> None:
            self.add(Committed(self._loop.now_ms, store, rows, events))

        return on_commit
