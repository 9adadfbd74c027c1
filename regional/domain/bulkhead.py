"""Which events of the region come from outside, and what replaces one that the core cannot apply.

See `serverlib.runtime.bulkhead`.
"""

from intertie.base.values import changed
from intertie.model.partners import federation_of_task
from intertie.model.states import RunState
from regional.domain.events import (
    Assigned,
    AssignRefused,
    FederationMessage,
    NodeConnected,
    NodeMessage,
    PolicyReceived,
    RegionEvent,
    ReportFailed,
)
from serverlib.model.agent_session import (
    AgentRunUpdate,
    CheckpointOffer,
    Heartbeat,
    UsageSample,
)
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import Assignment
from serverlib.runtime.bulkhead import Origin

REPORT_FAILED = "the region could not apply a report of its node because of an internal error"
_FENCING_EVIDENCE = (Evidence.LOST, Evidence.UNKILLABLE)
"""The evidence that says whether the processes of an ended run are known to be dead."""


def origin_of(event: RegionEvent) -> Origin | None:
    """Return the origin of an assignment, or of a message of a node or a partner."""
    if isinstance(event, FederationMessage | PolicyReceived) and event.federation:
        return Origin(kind="partner's message", subject=event, owner=event.federation)
    if isinstance(event, Assigned):
        task = event.assignment.task
        assigned = (task, event.assignment.epoch, event.assignment.preparation)
        return Origin(kind="Assign", subject=assigned, owner=_project(task))
    if isinstance(event, NodeConnected):
        return Origin(kind="AgentHello", subject=event.hello.incarnation, peer=event.hello.node)
    if not isinstance(event, NodeMessage):
        return None
    message = event.message
    kind = type(message).__name__
    if isinstance(message, AgentRunUpdate):
        kind = f"{kind} {message.state}"
    if isinstance(message, (AgentRunUpdate, UsageSample, CheckpointOffer)):
        run = (message.task, message.token)
        return Origin(kind=kind, subject=run, owner=_project(message.task), peer=event.node)
    subject = None if isinstance(message, Heartbeat) else message
    return Origin(kind=kind, subject=subject, peer=event.node)


def replacement_for(event: RegionEvent) -> RegionEvent | None:
    """Return an event that fails only the run concerned, and makes the sender stop repeating."""
    if isinstance(event, Assigned):
        return internal_refusal(event.session_id, event.assignment)
    if not isinstance(event, NodeMessage):
        return None
    match message := event.message:
        case Heartbeat():
            return changed(event, message=Heartbeat(seq=message.seq))
        case AgentRunUpdate(state=RunState.ENDED):
            evidence = {name: "1" for name in _FENCING_EVIDENCE if message.evidence.get(name)}
            ended = AgentRunUpdate(
                task=message.task,
                token=message.token,
                state=RunState.ENDED,
                evidence={**evidence, Evidence.INTERNAL: REPORT_FAILED},
            )
            return changed(event, message=ended)
        case AgentRunUpdate() | UsageSample() | CheckpointOffer():
            return ReportFailed(session_id=event.session_id, node=event.node, report=message)
    return None


def internal_refusal(session_id: int, assignment: Assignment) -> AssignRefused:
    """Return the refusal of an assignment that has caused an internal error."""
    message = "the region could not accept the run because of an internal error"
    return AssignRefused(
        session_id=session_id, assignment=assignment, reason="INTERNAL", message=message
    )


def _project(task: str) -> str:
    """A partner can invent projects, so its errors count together."""
    return federation_of_task(task) or task.partition("/tasks/")[0]
