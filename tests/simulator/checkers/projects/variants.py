"""I19: a run executes one variant, on hardware that the variant allows (docs/tasks/variants.md).

Only the variant that wrote a checkpoint resumes from it, unless the task declares it portable.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.pool import NodeCapability
from intertie.model.spec import Gang, TaskSpec, Variant
from intertie.model.token import Epoch
from serverlib.model.agent_session import StartRun
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import MessageSent, NodeJoined
from tests.simulator.services.messages import VerifiedAssignment


class VariantChecker(Checker):
    """Compares each start command with the variant that the federation assigned."""

    invariants = ("I19",)

    def __init__(self) -> None:
        super().__init__()
        self._nodes: dict[str, NodeCapability] = {}
        self._assigned: dict[tuple[str, Epoch], tuple[TaskSpec, Variant]] = {}
        self._resumed: set[tuple[str, Epoch]] = set()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            VerifiedAssignment: self._on_assignment,
            StartRun: self._on_start,
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._nodes[entry.node] = entry.capability

    def _on_assignment(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, VerifiedAssignment), "registered for assignments only"
        assignment = entry.message.assignment
        spec = entry.message.spec
        if spec.run.variants and not assignment.preparation:
            variant = spec.run.variants[max(assignment.variant, 0)]
            self._assigned.setdefault((assignment.task, assignment.epoch), (spec, variant))

    def _on_start(self, entry: MessageSent) -> None:
        start = entry.message
        assert isinstance(start, StartRun), "registered for StartRun only"
        run = (start.task, start.token.epoch)
        if run not in self._assigned:
            return
        spec, variant = self._assigned[run]
        name = f"{start.task}@{start.token} ({variant.name})"
        if not _matches(start, spec, variant, self._nodes[entry.target]):
            self.fail("I19", entry.at_ms, f"{name} starts as another variant on {entry.target}")
        if start.checkpoint is None or run in self._resumed:
            return
        self._resumed.add(run)
        _, writer = self._assigned[start.task, start.checkpoint.token.epoch]
        if writer.name == variant.name:
            self.occurrences["resume as the same variant"] += 1
        elif spec.checkpoint is not None and spec.checkpoint.portable:
            self.occurrences["resume as another variant"] += 1
        else:
            self.fail("I19", entry.at_ms, f"{name} resumes from a checkpoint of {writer.name}")


def _matches(start: StartRun, spec: TaskSpec, variant: Variant, node: NodeCapability) -> bool:
    resources = variant.resources or spec.resources
    vendors = {node.devices[index].vendor for index in start.devices}
    return (
        start.execution.command == (variant.command or spec.run.command)
        and start.nodes == (variant.gang or spec.gang or Gang()).nodes
        and start.cpu == resources.filled().cpu
        and len(start.devices) == resources.accelerators.count
        and vendors.issubset(variant.when.vendor or vendors)
    )
