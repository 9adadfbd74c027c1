"""Decide how much a failed run counts against its nodes.

A task can print any text and exit in any way. Such evidence lowers a score by a limited amount, and
never quarantines a node.
"""

import hashlib
from collections.abc import Sequence

from intertie.model.failure import Failure
from intertie.model.partners import tenant_of
from intertie.model.units import HOUR_MS
from regional.domain.health.score import Incident
from regional.domain.runs.run import RegionRank
from serverlib.rules.failure.recovery import is_hardware_fault
from serverlib.scheduling.blame import NODE_FAILURE_CLASSES

TASKS_FOR_QUARANTINE, PROJECTS_FOR_QUARANTINE = 3, 2
WINDOW_MS = HOUR_MS
"""Only failures within this time of each other are compared."""
_MAX_FORGEABLE_WEIGHT = 0.25
"""A task's own bug is the likelier cause of a hang or a logged error, unless the gang is large."""


def attribute(run: RegionRank, failure: Failure, now_ms: int) -> tuple[Incident, bool] | None:
    """Return the incident of a failed rank, and whether all nodes of its gang share it.

    Returns None for a user error, and for a device error, which the node reports separately.
    """
    diagnosis, failure_class = failure.diagnosis, failure.failure_class
    if failure_class is None or failure_class not in NODE_FAILURE_CLASSES or not failure.signature:
        return None
    proven = is_hardware_fault(failure)
    if diagnosis is not None and proven and diagnosis.device:
        return None
    is_forgeable = diagnosis is not None and not diagnosis.is_verified
    nodes = 1 if proven or not run.has_started else run.resources.nodes
    what = f"a {nodes}-node run" if nodes > 1 else "a run"
    detail = f": {diagnosis.summary}" if diagnosis is not None else ""
    task = f"{run.project}/{run.spec.name}/{run.variant_spec.run.command!r}"
    incident = Incident(
        at_ms=now_ms,
        reason=f"{what} of project {run.project} failed with {failure_class.value}{detail}",
        weight=min(1 / nodes, _MAX_FORGEABLE_WEIGHT if is_forgeable else 1),
        proven=proven,
        project="" if run.native or proven else tenant_of(run.project),
        source=run.placement_id,
        task=hashlib.sha256(task.encode()).hexdigest()[:16],
        signature=failure.signature,
        blames_node=nodes == 1 and not is_forgeable,
    )
    return incident, nodes > 1


def is_same_failure(new: Incident, other: Incident) -> bool:
    """Return whether one task failed in the same way twice. On two nodes, that blames the task."""
    is_same = (new.task, new.signature) == (other.task, other.signature)
    return is_same and not other.proven and new.at_ms - other.at_ms < WINDOW_MS


def quarantine_reason(incidents: Sequence[Incident], now_ms: int) -> str:
    """Return why the failures since a node's last success justify its quarantine, or ""."""
    recent = [i for i in incidents if i.blames_node and now_ms - i.at_ms < WINDOW_MS]
    tasks, projects = {i.task for i in recent}, {i.project for i in recent}
    is_confirmed = "" in projects or len(projects) >= PROJECTS_FOR_QUARANTINE
    if len(tasks) < TASKS_FOR_QUARANTINE or not is_confirmed:
        return ""
    signatures = ", ".join(sorted({incident.signature for incident in recent}))
    return f"{len(tasks)} different tasks failed on it in a row: {signatures}"
