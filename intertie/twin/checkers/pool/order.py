"""I11: who comes later by class passes nobody whom the same place would have suited.

The owner's own work goes first, then guaranteed, normal and opportunistic tasks. One that does not
fit lets others pass, so whoever waits still after a commit in which a lower class got a place must
not have fitted into that place.
"""

from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.model.states import RunState
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, PutBack
from intertie.values import changed
from regional.domain.runs.run import RegionRun


class Order(Checker):
    """See the module's text. Gangs have turns of their own and are not looked at."""

    invariants = ("I11",)
    of_rows = frozenset({RegionRun, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._waiting: dict[str, dict[str, RegionRun]] = {}
        self._tokens: dict[tuple[str, str], object] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        """Commits."""
        return {Committed: self._commit, PutBack: self._put_back}

    def _put_back(self, entry: PutBack) -> None:
        self._waiting.pop(entry.host, None)
        self._commit(entry.as_commit)

    def _commit(self, entry: Committed) -> None:
        rows = [(key, run) for kind, key, run in entry.rows if kind == "run"]
        if not rows:
            return
        waiting = self._waiting.setdefault(entry.store, {})
        before, placed = dict(waiting), []
        for key, run in rows:
            waiting.pop(key, None)
            if not isinstance(run, RegionRun) or run.resources.nodes > 1:
                continue
            if run.state is RunState.QUEUED and not run.node and not run.in_doubt:
                waiting[key] = run
            elif run.node and self._tokens.get((entry.store, key)) != run.token:
                placed.append(run)
                self._tokens[entry.store, key] = run.token
        for run in placed:
            for key in before.keys() & waiting.keys():
                if not run.is_replayed and _passes(run, waiting[key]):
                    text = f"{run.key} got {run.node} before {key}, which is of a higher class"
                    self.fail("I11", entry.at_ms, text)


def _passes(run: RegionRun, other: RegionRun) -> bool:
    """Whether a run got a place that another one of a higher class could have had."""
    if other.priority >= run.priority or run.node in other.excluded:
        return False
    if other.is_move and not run.is_move:  # it may wait for a lease to live on
        return False
    if not other.native and other.token.epoch.generation < run.token.epoch.generation:
        return False  # it may wait for a restored federation to know of its successors
    if not other.native and other.project != run.project:  # projects have shares of a pool
        return False
    wants, got = other.resources, run.resources
    is_smaller = wants.cpu <= got.cpu and wants.memory <= got.memory and wants.disk <= got.disk
    return is_smaller and got == changed(wants, cpu=got.cpu, memory=got.memory, disk=got.disk)
