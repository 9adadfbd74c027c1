"""Attributes failures to a task (docs/tasks/failures.md).

The same signature on different nodes points to the task. Runs that were lost or stopped externally
have no signature and do not count against it. `regional.domain.health` does this for nodes.
"""

from collections.abc import Iterable

from intertie.model.failure import EvidenceSource, Failure
from intertie.model.states import FailureClass
from serverlib.rules.failure.recovery import is_hardware_fault

NODES_FOR_BLAME = 2
"""Number of distinct nodes with the same signature needed to blame the task."""
NODE_FAILURE_CLASSES = frozenset(
    {
        FailureClass.HARDWARE,
        FailureClass.COMMUNICATION,
        FailureClass.IO,
        FailureClass.ENVIRONMENT,
        FailureClass.HANG,
        FailureClass.UNKNOWN,
    }
)
"""Failure classes that a node can cause."""


def repeated_signature(failures: Iterable[Failure]) -> str:
    """Return a signature that occurred on enough nodes to blame the task, or "".

    A task that has written a checkpoint between two failures makes progress, so they do not add up.
    """
    places: dict[tuple[str, int], set[tuple[str, str]]] = {}
    for failure in failures:
        if failure.signature and _may_blame_task(failure):
            seen = places.setdefault((failure.signature, failure.checkpoint_step), set())
            seen.add((failure.region, failure.node))
    blamed = [key[0] for key, nodes in places.items() if len(nodes) >= NODES_FOR_BLAME]
    return min(blamed, default="")


def _may_blame_task(failure: Failure) -> bool:
    """Exclude OOMs, which get more memory, faults of nodes, and outages of shared storage."""
    if failure.is_node_fault or failure.failure_class is FailureClass.DRIVER:
        return False
    if failure.failure_class is FailureClass.IO:
        return failure.diagnosis is None or failure.diagnosis.source is not EvidenceSource.LOG
    is_oom = failure.failure_class in (FailureClass.OOM_DEVICE, FailureClass.OOM_HOST)
    return not (is_oom or is_hardware_fault(failure))
