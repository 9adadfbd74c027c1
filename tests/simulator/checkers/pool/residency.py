"""I7: a task runs only where its residency constraints allow.

Other nodes must not even receive its start command, because the command contains the spec and
refers to the task's data and checkpoint. Other regions must not be asked to copy its data.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.spec import Residency, TaskSpec
from intertie.model.task import Task
from intertie.rules.residency.paths import check_path_bounds
from serverlib.model.agent_session import PrepareRun, StartRun
from serverlib.model.copies import CopyRequest
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, MessageSent, NodeJoined, ProcessEvent
from tests.simulator.services.messages import VerifiedAssignment


class ResidencyChecker(Checker):
    """Checks start commands and started processes against the task's residency constraints."""

    invariants = ("I7",)
    row_types = frozenset({TaskSpec, Task})

    def __init__(self) -> None:
        super().__init__()
        self._sites: dict[str, str] = {}
        self._residencies: dict[str, Residency] = {}
        self._specs: dict[str, TaskSpec] = {}
        self._refs: dict[str, str] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Committed: self._on_commit,
            StartRun: self._on_start_command,
            PrepareRun: self._on_preparation,
            VerifiedAssignment: self._on_assignment,
            ProcessEvent: self._on_process,
            CopyRequest: self._on_copy_request,
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._sites[entry.node] = self._sites[entry.region] = entry.site

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if isinstance(value, TaskSpec):
                self._specs[key] = value
            elif kind == "task" and isinstance(value, Task):
                if value.spec is not None:
                    self._residencies[str(value.name)] = value.spec.residency
                else:
                    self._refs[str(value.name)] = value.spec_ref

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.kind == "start":
            self._check(entry.at_ms, entry.task, entry.node)

    def _on_start_command(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, StartRun), "registered for StartRun only"
        self._check(entry.at_ms, entry.message.task, entry.target)

    def _on_preparation(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, PrepareRun), "registered for PrepareRun only"
        self.occurrences["preparation"] += 1
        self._check(entry.at_ms, entry.message.command.task, entry.target)

    def _on_assignment(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, VerifiedAssignment), "registered for assignments only"
        self._check(entry.at_ms, entry.message.assignment.task, entry.target)

    def _on_copy_request(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, CopyRequest), "registered for CopyRequest only"
        self._check(entry.at_ms, entry.message.task, entry.target)

    def _check(self, at_ms: int, task: str, node: str) -> None:
        residency = self._residencies.get(task)
        if residency is None and task in self._refs:
            residency = self._specs[self._refs[task]].residency
        if residency is None:
            return  # Native tasks have no residency constraints.
        site = self._sites[node]
        if not check_path_bounds(site, residency.within, residency.not_within).allowed:
            text = f"{task} is restricted to {residency.within}, excluding {residency.not_within},"
            self.fail("I7", at_ms, f"{text} but reached {site}")
