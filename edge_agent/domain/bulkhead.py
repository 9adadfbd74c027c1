"""Fail only its own run if the core cannot apply a start command (`serverlib.runtime.bulkhead`)."""

from edge_agent.domain.events import Event, RegionMessage, RunKey, StartFailed
from serverlib.model.agent_session import StartRun
from serverlib.runtime.bulkhead import Origin


def origin_of(event: Event) -> Origin | None:
    """Return the origin of a start command. Other commands carry nothing from a tenant."""
    if not (isinstance(event, RegionMessage) and isinstance(command := event.message, StartRun)):
        return None
    project = command.task.partition("/tasks/")[0]
    return Origin(kind="StartRun", subject=(command.task, command.token), owner=project)


def replacement_for(event: RegionMessage) -> StartFailed:
    """Return the event that reports the run as failed."""
    assert isinstance(event.message, StartRun), "only start commands have an origin"
    return StartFailed(RunKey(event.message.task, event.message.token))
