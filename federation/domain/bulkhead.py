"""Which events of the federation come from outside, and what replaces one that fails in the core.

See `serverlib.runtime.bulkhead`.
"""

from federation.domain import events
from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, Outcome, Party, RunState
from serverlib.runtime.bulkhead import Origin
from serverlib.runtime.effects import Tick

REPORT_FAILED = "the federation could not apply the run's result because of an internal error"


def origin_of(event: events.Event | Tick) -> Origin | None:
    """Return the origin of a region's message, or of a request of a tenant or an operator."""
    if isinstance(event, events.SessionOpened):
        hello = event.hello
        return Origin(kind="RegionHello", subject=hello.incarnation, peer=hello.region)
    if isinstance(event, events.MessageReceived):
        message = event.message
        subject: object = message
        if isinstance(message, RunUpdate):
            subject = (message.task, message.token, message.state)
        return Origin(kind=type(message).__name__, subject=subject, peer=event.region)
    if (request := _owner_and_subject(event)) is None:
        return None
    return Origin(kind=type(event).__name__, owner=request[0], subject=request[1])


def _owner_and_subject(event: events.Event | Tick) -> tuple[str, object] | None:
    match event:
        case events.CreateTask() | events.PlanTask():
            return event.project, event.spec
        case events.TaskRequest():
            return event.project, event.id
        case events.DataLost():
            return event.region, event.task.id
        case events.SetMember():
            return event.member.project, event.member
        case events.SetProjectTrust():
            return event.id, event.trust
        case events.SetProjectHome():
            return event.id, (event.home, event.on_disconnect)
        case events.ChangeService():
            return event.path.partition("/")[0], changed(event, correlation_id=0)
        case events.ChangeSecrets() if secrets := (*filter(None, [event.put]), *event.remove):
            return secrets[0].project, secrets
        case events.DeleteTasks() if event.tasks:
            return event.tasks[0].project, [task.id for task in event.tasks]
        case (
            events.ChangeRegion()
            | events.CreateDrain()
            | events.CancelDrain()
            | events.PublishTariff()
        ):
            return event.region, changed(event, correlation_id=0)
    return None


def replacement_for(event: events.MessageReceived) -> events.MessageReceived | None:
    """Reduce the end of a run to a failure. Other messages are dropped, as if they were lost.

    A run that has not ended continues: each update has its full state, so the next one repairs it.
    """
    update = event.message
    if not isinstance(update, RunUpdate) or update.state is not RunState.ENDED:
        return None
    failed = RunUpdate(
        task=update.task,
        token=update.token,
        revision=update.revision,
        state=RunState.ENDED,
        outcome=Outcome.FAILED,
        failure_class=FailureClass.INTERNAL,
        cause=Party.TASK,
        message=REPORT_FAILED,
        started_ms=update.started_ms,
        run_ms=update.run_ms,  # It counts against the task's budget.
    )
    return changed(event, message=failed)
