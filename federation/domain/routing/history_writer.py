"""Feed ended runs into the routing history, and store the changed rows every ten seconds.

A crash loses the most recent changes. That is acceptable, because the history is only an estimate.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.routing.router import Router
from intertie.base.interfaces import NS_PER_MS
from intertie.model.task import Task

HISTORY = "history"
"""Row kind of the history, in the global shard."""
FLUSH_INTERVAL_MS = 10_000


class HistoryWriter:
    """Updates and stores the router's history."""

    def __init__(self, effects: EffectBuffer, router: Router) -> None:
        self._effects = effects
        self._router = router
        self.deadline: int | None = None
        """When the changed rows are stored next (boot_ns)."""

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Record the outcome if the change has ended a run."""
        if before is None:
            return
        run, previous = after.run, before.run
        had_ended = previous is not None and previous.outcome is not None
        if run is None or run.outcome is None or had_ended:
            return
        now = self._effects.now
        with self._router.errors.contain():
            self._router.record_run(after, now)
        if self.deadline is None and self._router.history.has_changes:
            self.deadline = now.boot_ns + FLUSH_INTERVAL_MS * NS_PER_MS

    def tick(self) -> None:
        """Store the changed rows if that is due."""
        if self.deadline is None or self._effects.now.boot_ns < self.deadline:
            return
        self.deadline = None
        for key, record in self._router.history.take_changed().items():
            if record is None:
                self._effects.erase_global(HISTORY, key)
            else:
                self._effects.write_global(HISTORY, key, record)
