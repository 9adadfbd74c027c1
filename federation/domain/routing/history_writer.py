"""Feed ended runs into the routing history, and store the changed rows every ten seconds.

A crash loses the most recent changes. That is acceptable, because the history is only an estimate.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.routing.leaving import MIN_GAIN
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import Input, source_of
from federation.domain.routing.transfers import input_rate, measured_copy
from intertie.base.interfaces import NS_PER_MS
from intertie.model.checkpoint_rates import bounded_rate
from intertie.model.inputs import items_of
from intertie.model.task import Run, Task

HISTORY = "history"
"""Row kind of the history, in the global shard."""
FLUSH_INTERVAL_MS = 10_000


class HistoryWriter:
    """Updates and stores the router's history."""

    def __init__(self, effects: EffectBuffer, fleet: Fleet, router: Router) -> None:
        self._fleet = fleet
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
        self._record_slow_copy(after)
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

    def _record_slow_copy(self, task: Task) -> None:
        """Record a copy that is slower than expected at once, or its task would come back."""
        copy, member = measured_copy(task), self._fleet.members.get(task.region)
        if copy is None or member is None or not (source := source_of(copy.item)):
            return
        facts, history = self._router.facts(self._effects.now), self._router.history
        item = Input(copy.item.name, copy.item.size, copy.item.at, source=source)
        expected, _ = input_rate(task.project, item, member, facts)
        if copy.rate < (1 - MIN_GAIN) * expected:
            now_ms = facts.now.utc_ms
            history.record_fetch(task.project, source, task.region, copy.rate, now_ms, alone=True)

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
