"""I7: a task runs only where its residency constraints allow.

Other nodes must not even receive its start command, because the command contains the spec and
refers to the task's data and checkpoint.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.agent_session import StartRun
from intertie.model.spec import Residency, TaskSpec
from intertie.model.task import Task
from intertie.residency.paths import allowed
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Joined, Lived, Sent


class Places(Checker):
    """Checks start commands and started processes against the task's residency constraints."""

    invariants = ("I7",)
    of_rows = frozenset({TaskSpec, Task})

    def __init__(self) -> None:
        super().__init__()
        self._sites: dict[str, str] = {}
        self._bound: dict[str, Residency] = {}
        self._shared: dict[str, TaskSpec] = {}
        self._refs: dict[str, str] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Joined: self._joined,
            Committed: self._commit,
            StartRun: self._ordered,
            Lived: self._lived,
        }

    def _joined(self, entry: Joined) -> None:
        self._sites[entry.node] = entry.site

    def _commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if isinstance(value, TaskSpec):
                self._shared[key] = value
            elif kind == "task" and isinstance(value, Task):
                if value.spec is not None:
                    self._bound[str(value.name)] = value.spec.residency
                else:
                    self._refs[str(value.name)] = value.spec_ref

    def _lived(self, entry: Lived) -> None:
        if entry.what == "start":
            self._reached(entry.at_ms, entry.task, entry.node)

    def _ordered(self, entry: Sent) -> None:
        assert isinstance(entry.message, StartRun), "registered for StartRun only"
        self._reached(entry.at_ms, entry.message.task, entry.target)

    def _reached(self, at_ms: int, task: str, node: str) -> None:
        bound = self._bound.get(task)
        if bound is None and task in self._refs:
            bound = self._shared[self._refs[task]].residency
        if bound is None:
            return  # Native tasks have no residency constraints.
        site = self._sites[node]
        if not allowed(site, bound.within, bound.not_within).allowed:
            text = f"{task} is restricted to {bound.within}, excluding {bound.not_within},"
            self.fail("I7", at_ms, f"{text} but reached {site}")
