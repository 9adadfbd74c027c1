"""The operator vouches that no process of one run lives: then it may be placed again (safety.md).

As `nodes.removal`, but for one run: its node is expected back. What the placement took stays taken
until the node has reported its death; who vouched, when and how they know stays with the run. It is
refused while the node answers or was heard of late, for then it can stop the run itself.
"""

from typing import TYPE_CHECKING

from intertie.errors import IntertieError, Reason, error
from intertie.model.failure import Attestation
from intertie.model.states import RunState
from intertie.runtime.effects import Fail, Record, Reply
from intertie.values import changed
from regional.domain.events import FenceRun
from regional.domain.runs.run import RegionRun

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

SHARD = 0
MS = 1_000_000


def fence(core: "RegionCore", event: FenceRun) -> None:
    """Carry it out; durable with its request_id."""
    head = core.run_of(event.task)
    ranks = core.ranks(head) if head is not None else ()
    refusals = [_refusal(core, event.task, rank) for rank in ranks]
    silent = [rank.key for rank, refused in zip(ranks, refusals, strict=True) if refused is None]
    if not silent:
        refused = refusals[0] if refusals else _refusal(core, event.task, None)
        assert refused is not None, "what is not vouched for has a reason"
        core.emit(Fail(event.correlation_id, refused))
        return
    for key in silent:
        after = _vouched(core, event, core.runs[key])
    core.reserve(event.request_id, event.request_digest, after.key)
    core.emit(Reply(event.correlation_id, after))


def _vouched(core: "RegionCore", event: FenceRun, run: RegionRun) -> RegionRun:
    """One rank, whose node is silent, is taken for dead."""
    word = Attestation(by=event.actor, at_ms=core.now.utc_ms, reason=event.reason)
    vouched = changed(run, attestation=word)
    core.change(run, changed(vouched, revision=run.revision + 1))
    vouched = core.runs[run.key]
    message = f"{event.actor} vouches that it is dead: {event.reason}"
    after = core.ends.lost(vouched, message)
    core.fencing.keep(vouched)  # for the case that it is not
    fact = {"fenced": str(run.token), "node": run.node, "by": event.actor, "reason": event.reason}
    core.emit(Record(SHARD, run.key, run.project, fact))
    assert after.node != run.node or not after.is_live, "a fenced placement is given up"
    return after


def _refusal(core: "RegionCore", task: str, run: RegionRun | None) -> IntertieError | None:
    if run is None or not run.is_live:
        return error(Reason.NOT_FOUND, f"{task} has no live run here.", remedy="List the runs.")
    if run.state is RunState.QUEUED:
        return error(
            Reason.WRONG_STATE,
            f"{task} waits for a node: nothing of it runs.",
            remedy="There is nothing to fence.",
        )
    node = core.nodes.get(run.node)
    if node is not None and node.session_id:
        return error(
            Reason.WRONG_STATE,
            f"{run.node} is attached: it knows whether the run lives, and can stop it.",
            remedy=f"Evict the run (intertie run evict), or start {run.node} again.",
            metadata={"node": run.node},
        )
    silent_ms = (core.now.boot_ns - (node.lost_ns if node else core.started_ns)) // MS
    if silent_ms < core.timing.unknown_after_ms:
        return error(
            Reason.WRONG_STATE,
            f"{run.node} was heard {silent_ms / 1000:.0f} s ago: the run may well live.",
            remedy=f"Wait until {run.node} is UNKNOWN; it may come back by itself.",
            metadata={"node": run.node},
        )
    return None
