"""The state changes of a run that resumes on its node during its last upload (ADR 61).

The new placement has a `PinnedSnapshot` until the node reports the end of the old one. It commits
that snapshot under its own token, and does not end before that unless its node is lost.
"""

from intertie.base.values import changed
from intertie.billing.metering.intervals import split_run_time
from regional.domain.runs import lifecycle
from regional.domain.runs.checkpoints import SnapshotChoice, with_choice
from regional.domain.runs.classify import stop_cause
from regional.domain.runs.run import PinnedSnapshot, RegionRank
from serverlib.model.agent_session import CheckpointOffer
from serverlib.model.pilots import is_pilot

MAX_RESUMES = 16
"""How often one run may resume in this way. A restored region skips as many tokens."""


def resumes_left(run: RegionRank) -> int:
    """Return how many more placements a run can get by resuming."""
    if run.native or run.resources.nodes > 1 or run.spec.workspace or run.spec.service:
        return 0
    return MAX_RESUMES - run.attempts.resumes


def may_resume(run: RegionRank) -> bool:
    """Return whether a run was stopped only to free its resources, and may be placed again."""
    stop = run.stop
    if stop is None or not stop.allows_resume or run.placement.pinned or is_pilot(run.node):
        return False
    # The grant of a run with a timeout covers only as many placements as it has attempts.
    if run.spec.run.timeout and not run.attempts.retries_left:
        return False
    return resumes_left(run) > 0


def requeued(run: RegionRank) -> RegionRank:
    """Return an interrupted run in the queue. It keeps its attempts, and gets its credit."""
    stop = run.stop
    assert stop is not None, "the run was interrupted"
    placement = run.placement
    time = split_run_time(placement.run_ms, placement.unsaved_ms, stop.outcome, stop.cause)
    credit_ms = min(time.reclaimed_ms, placement.run_ms * stop.credit_percent // 100)
    run = run.with_billing(reclaimed_ms=run.billing.reclaimed_ms + credit_ms)
    if not run.spec.run.timeout:
        run = run.with_attempts(retries_left=run.attempts.retries_left + 1)
    return lifecycle.requeue(changed(run, stop=None), stop_cause(stop), exclude=False)


def resumed(placed: RegionRank, pinned: PinnedSnapshot, reason: str) -> RegionRank:
    """Give a new placement its snapshot. `reason` says why the run was interrupted."""
    attempts = placed.attempts
    run = placed.with_attempts(count=attempts.count - 1, resumes=attempts.resumes + 1)
    text = f"{reason}; it restarts on {run.node} with its files while its last snapshot uploads"
    return changed(run.with_placement(pinned=pinned), message=text, redacted_message=text)


def with_commit(run: RegionRank, offer: CheckpointOffer, now_ms: int) -> RegionRank | None:
    """Commit the pinned snapshot, or return None if an offer of the old placement is another."""
    pinned = run.placement.pinned
    if pinned is None or pinned.checkpoint is None or not offer.final:
        return None
    if offer.is_partial or offer.is_torn or offer.has_cut_save:
        return None  # The upload has failed, or a power cut has changed the disk.
    if run.checkpoint is not None and run.checkpoint.token >= run.token:
        return None  # An older snapshot never replaces a newer one.
    ref = changed(pinned.checkpoint, manifest=offer.manifest, token=run.token, committed_ms=now_ms)
    after = with_choice(run, SnapshotChoice(ref))
    after = after.with_placement(pinned=PinnedSnapshot(token=pinned.token))
    return changed(after, message="", redacted_message="")


def without_pinned(run: RegionRank) -> tuple[RegionRank, str]:
    """Return a run that is losing its node, and what that means for its pinned snapshot."""
    pinned = run.placement.pinned
    if pinned is None:
        return run, ""
    billing = run.billing
    after = run.with_placement(pinned=None).with_billing(
        useful_ms=billing.useful_ms - pinned.useful_ms,
        lost_ms=billing.lost_ms + pinned.useful_ms,
        reclaimed_ms=billing.reclaimed_ms + pinned.useful_ms,
    )
    return after, not_stored(run)


def not_stored(run: RegionRank) -> str:
    """Say what a task has if its pinned snapshot is never committed. Empty if it was."""
    pinned = run.placement.pinned
    if pinned is None or pinned.checkpoint is None:
        return ""
    left = f"snapshot {run.checkpoint.step}" if run.checkpoint else "no checkpoint"
    return f"the upload of snapshot {pinned.checkpoint.step} did not finish, so the task has {left}"
