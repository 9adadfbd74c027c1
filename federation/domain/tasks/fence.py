"""Somebody vouches that no process of a run lives: then it may be placed again (safety.md).

The way out for runs that never move by silence, when their region does not come back. The word is
kept with the run for ever, with who gave it and how they know. It is refused while anything says
that the run may live: an attached region stops or fences its runs itself.
"""

from typing import TYPE_CHECKING

from federation.domain.regions.fleet import MS
from federation.domain.tasks import lifecycle
from intertie.errors import IntertieError, Reason, error
from intertie.model.failure import Attestation
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.runtime.effects import Fail, Reply
from intertie.values import Value

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


class FenceRun(Value, frozen=True, kw_only=True):
    """`actor` vouches that no process of a task's newest run lives; `reason`: how they know."""

    correlation_id: int
    id: str
    project: str
    reason: str
    actor: str
    request_id: str
    request_digest: str
    etag: str = ""


def fence(core: "FederationCore", event: FenceRun) -> None:
    """Carry it out; durable with its request_id."""
    task = core.asked_for(event)
    if task is None:
        return
    refused = _refusal(core, task)
    if refused is not None:
        core.emit(Fail(event.correlation_id, refused))
        return
    core.reserve(event, task)
    word = Attestation(by=event.actor, at_ms=core.now.utc_ms, reason=event.reason)
    message = f"{event.actor} vouches that it is dead: {event.reason}"
    after = lifecycle.lose_run(task, core.now.utc_ms, message, word)
    assert any(run.attestation == word for run in after.runs), "the word is kept with the run"
    assert after.is_final or after.region != task.region, "a run that is lost holds no region"
    core.change(task, after, "FENCED", event.actor, event.reason)
    core.emit(Reply(event.correlation_id, after))


def _refusal(core: "FederationCore", task: Task) -> IntertieError | None:
    """Why nobody may vouch for a task's run: there is none, or something says that it may live."""
    run = task.run
    if not task.region or run is None or run.state is RunState.ENDED:
        return error(
            Reason.WRONG_STATE,
            f"{task.name} is {task.state.value}: it holds no run.",
            remedy="There is nothing to fence.",
            metadata={"resource": str(task.name), "state": task.state.value},
        )
    if core.regions.is_missed(task):
        return None  # its region can neither stop nor fence what it has forgotten
    lost_ns = core.fleet.unreachable_since(task.region)
    if lost_ns is None:
        return error(
            Reason.WRONG_STATE,
            f"{task.region} is attached: it knows whether run {run.n} lives, and can stop it.",
            remedy="Cancel the task, or have the region's operator fence the run there "
            "(intertie run fence).",
            metadata={"resource": str(task.name), "region": task.region},
        )
    silent_ms = (core.now.boot_ns - lost_ns) // MS
    if silent_ms < core.timing.unknown_after_ms:
        return error(
            Reason.WRONG_STATE,
            f"{task.region} was heard {silent_ms / 1000:.0f} s ago: run {run.n} may well live.",
            remedy=f"Wait until {task.region} is UNKNOWN; it may come back by itself.",
            metadata={"resource": str(task.name), "region": task.region},
        )
    return None
