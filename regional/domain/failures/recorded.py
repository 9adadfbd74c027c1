"""A placement that failed or was lost, as the run remembers it and the federation is told of it.

Only the signature of its last words travels, never the words (`intertie.failure.signature`).
"""

from intertie.failure.signature import signature
from intertie.model.agent_session import AgentRunUpdate
from intertie.model.failure import Failure
from intertie.model.states import Outcome
from intertie.values import changed
from regional.domain.runs.classify import Cause
from regional.domain.runs.run import RegionRun

MAX_KEPT = 16
"""Failed placements that a run remembers: the newest."""
_RECORDED = frozenset({Outcome.FAILED, Outcome.LOST})


def recorded(run: RegionRun, cause: Cause, update: AgentRunUpdate | None) -> RegionRun:
    """The run that remembers how its present placement ended, if that was a failure.

    Args:
        run: as it was on its node.
        cause: what the end counts as.
        update: what the node said of it; None if it was lost without a word.
    """
    assert run.node, "a run that waits has no placement to fail"
    if cause.outcome not in _RECORDED:
        return run
    told = ""
    if update is not None and cause.outcome is Outcome.FAILED:
        tail = update.evidence.get("tail", "")
        told = signature(cause.failure_class, update.exit_code, update.signal, cause.message, tail)
    failure = Failure(
        node=run.node,
        outcome=cause.outcome,
        failure_class=cause.failure_class,
        signature=told,
        message=cause.message,
    )
    return changed(run, failures=(*run.failures, failure)[-MAX_KEPT:])
