"""I18: a guest is preempted for another guest only as docs/tasks/scheduling.md allows.

The victim is interruptible or opportunistic. Within a priority class it has run for the quantum,
and the project that holds the least per weight loses nothing to other projects. The rule that
applies is inferred from the runs that wait. A preemption, move or reclaim uses no attempt.

Work at home stops only guests that have accepted that, and no guest stops a run at home.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import NoneType
from typing import Any

from federation.domain.task_state.lifecycle import MAX_RUNS
from intertie.model.partners import tenant_of
from intertie.model.project import Project
from intertie.model.reservations import NodeReservation
from intertie.model.spec import Priority
from intertie.model.states import Outcome, Party, RunState
from intertie.model.task import Run, Task
from intertie.rules.scheduling.order import service_rate
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.pool.reservations import StoredReservations
from tests.simulator.engine.history import Committed, FaultEvent, StoreRestored
from tests.simulator.services.region import QUEUE

_INTERRUPTIONS = (Outcome.PREEMPTED, Outcome.EVICTED, Outcome.RECLAIMED)
_SLACK_MS = 50


class PreemptionChecker(Checker):
    """Compares each preemption with the runs of its region before and after the commit."""

    invariants = ("I18",)
    row_types = frozenset({RegionRank, Task, Project, NodeReservation, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._runs: defaultdict[str, dict[str, RegionRank]] = defaultdict(dict)
        self._reservations = StoredReservations()
        self._placed_ms: dict[str, int] = {}
        self._weights: defaultdict[str, set[int]] = defaultdict(set)
        """Each weight that a project has had. A region may not know the newest."""
        self._slow_stores: set[str] = set()
        """The hosts whose commits can be much later than their decisions."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._update(entry.as_commit),
            FaultEvent: self._on_fault,
        }

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind in ("slow_disk", "pause", "suspend"):
            self._slow_stores.add(entry.target)

    def _update(self, entry: Committed) -> None:
        self._reservations.update(entry)
        for kind, key, row in entry.rows:
            if isinstance(row, Project):
                self._weights[key].add(row.weight)
            elif kind == "run" and isinstance(row, RegionRank):
                if row.federation:
                    self._weights[tenant_of(row.project)] = {1}
                self._runs[entry.store][key] = row
                if row.node:
                    self._placed_ms.setdefault(row.placement_id, entry.at_ms)
            elif kind == "run":
                self._runs[entry.store].pop(key, None)

    def _on_commit(self, entry: Committed) -> None:
        before = dict(self._runs[entry.store])
        self._update(entry)
        for kind, key, row in entry.rows:
            if isinstance(row, Task):
                self._check_attempts(entry.at_ms, row)
            elif kind == "run" and isinstance(row, RegionRank) and _is_preempted(row):
                was_stopping = key in before and before[key].stop is not None
                if not was_stopping and not self._is_for_reservation(entry, row, before):
                    self._check_victim(entry, row, before)

    def _is_for_reservation(
        self, entry: Committed, victim: RegionRank, before: Mapping[str, RegionRank]
    ) -> bool:
        """Return whether the owner stops a run that is on reserved nodes, or whose booking ends."""
        if victim.stop is None or victim.stop.cause is not Party.OWNER:
            return False
        was_booked = victim.key in before and before[victim.key].placement.is_booked
        if was_booked and victim.is_guest and not victim.placement.is_booked:
            return True
        ranks = (run for run in self._runs[entry.store].values() if run.task == victim.task)
        return any(self._reservations.is_reserved_for_others(r.node, r.project) for r in ranks)

    def _check_attempts(self, at_ms: int, task: Task) -> None:
        runs = [run for run in task.runs if run.n > task.retried_run]
        used = sum(max(1, run.placements) - _was_interrupted(run) for run in runs)
        if task.attempts > used and len(task.runs) < MAX_RUNS and _may_run_again(task):
            self.fail("I18", at_ms, f"{task.id} has {task.attempts} attempts, but used {used}")

    def _check_victim(
        self, entry: Committed, victim: RegionRank, before: Mapping[str, RegionRank]
    ) -> None:
        def fail(problem: str) -> None:
            self.fail("I18", entry.at_ms, f"{victim.key} was preempted, but {problem}")

        spec = victim.spec
        is_preemptible = spec.tolerance.interruptible or spec.priority is Priority.OPPORTUNISTIC
        after = self._runs[entry.store]
        waiting = [
            run
            for key, run in {**before, **after}.items()
            if key not in before or RunState.QUEUED in (run.state, before[key].state)
        ]
        holders = victim.placement.backfill_for
        is_home_waiting = any(run.request.at_home for run in waiting)
        if victim.stop is not None and victim.stop.cause is Party.OWNER:
            if not any(run.native for run in waiting):
                self.occurrences["preemption for home"] += 1
                has_accepted = victim.request.reclaimable or is_preemptible or holders
                if not (is_home_waiting and victim.is_guest and has_accepted):
                    fail("no waiting run has the owner's rights against it")
            return
        if not is_preemptible:
            fail("it is not interruptible")
        if victim.request.at_home and not is_home_waiting:
            fail("it is at home, and only guests wait")
        if any(run.priority < victim.priority or run.key in holders for run in waiting):
            return
        rivals = {tenant_of(run.project) for run in waiting if run.priority == victim.priority}
        age_ms = entry.at_ms - self._placed_ms[victim.placement_id]
        is_age_known = entry.store not in self._slow_stores and not victim.is_replayed
        if not rivals:
            fail("no run of its class or a higher one waits")
        elif is_age_known and age_ms + _SLACK_MS < QUEUE.quantum_ms:
            fail(f"it was placed only {age_ms} ms ago")
        elif tenant_of(victim.project) not in rivals:
            self.occurrences["preemption for fair share"] += 1
            peers = [r for r in before.values() if r.priority == victim.priority and r.is_live]
            if self._holds_least(tenant_of(victim.project), rivals, peers, after):
                fail("its project holds the least per weight")

    def _holds_least(
        self,
        project: str,
        rivals: set[str],
        peers: Sequence[RegionRank],
        after: Mapping[str, RegionRank],
    ) -> bool:
        """Return whether a project held no more than any other throughout a commit."""
        own = _held(project, peers) / min(self._weights[project])
        # A run that was placed again in this commit held nothing in between.
        placements = {run.placement_id for run in peers if run.node}
        kept = [run for run in after.values() if run.placement_id in placements]
        others = (rivals | {tenant_of(run.project) for run in peers}) - {project}
        return all(own <= _held(other, kept) / max(self._weights[other]) for other in others)


def _may_run_again(task: Task) -> bool:
    """The attempt of a cancelled task or a stopped workspace is not given back."""
    return not task.cancel_reason and not (task.is_workspace and task.held) and not task.is_final


def _is_preempted(run: RegionRank) -> bool:
    """Return whether this is the first rank of a run that is stopped for another run."""
    if run.stop is None or run.rank or not run.node:
        return False
    # An owner also preempts by ending a node, which the scheduler does not decide.
    is_scheduled = run.stop.cause is Party.REGION or run.stop.reason.startswith(
        "preempted, because"
    )
    return run.stop.outcome is Outcome.PREEMPTED and is_scheduled


def _held(project: str, ranks: Iterable[RegionRank]) -> float:
    """Return what the runs of a project occupy and are not giving up, in devices."""
    rates = {
        rank.placement_id: rank.placement.occupied_rate or service_rate(rank.resources)
        for rank in ranks
        if tenant_of(rank.project) == project and rank.node and rank.is_live and rank.stop is None
    }
    return sum(rates.values())


def _was_interrupted(run: Run) -> bool:
    """A run that leaves the queue after its last placement was lost has used that attempt."""
    lost = {each.placement for each in run.failures if each.outcome is Outcome.LOST}
    return run.outcome in _INTERRUPTIONS and run.placements not in lost
