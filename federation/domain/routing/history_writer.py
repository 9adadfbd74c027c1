"""Feed ended runs into the routing history, and store the changed rows every ten seconds.

A crash loses the most recent changes. That is acceptable, because the history is only an estimate.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import source_of
from intertie.base.interfaces import NS_PER_MS
from intertie.model.checkpoint_rates import bounded_rate
from intertie.model.inputs import items_of
from intertie.model.task import Run, Task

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
        """Record the downloads that a run has reported, and its outcome once it has ended."""
        if before is None:
            return
        run, previous = after.run, before.run
        if run is None or (previous is not None and previous.outcome is not None):
            return
        now = self._effects.now
        if run.fetch_rates and not (previous and previous.fetch_rates):
            self._record_downloads(after, run)
        if run.outcome is not None:
            with self._router.errors.contain():
                self._router.record_run(after, now)
        if self.deadline is None and self._router.history.has_changes:
            self.deadline = now.boot_ns + FLUSH_INTERVAL_MS * NS_PER_MS

    def _record_downloads(self, task: Task, run: Run) -> None:
        now_ms = self._effects.now.utc_ms
        for path, item in items_of(task.spec) if task.spec is not None else ():
            source = source_of(item)
            if source and (rate := bounded_rate(run.fetch_rates.get(path, 0))):
                self._router.history.record_fetch(task.project, source, run.region, rate, now_ms)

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
