"""Decide what a run's checkpoint means for a restart within the region.

The federation holds tasks and sends them back to a whole snapshot. A native task has no federation,
so it goes back here. See "An interruption within a save" in docs/reference/checkpoints.md.
"""

from collections.abc import Sequence

from intertie.model.sharing import UNEVEN_SAVES
from intertie.model.snapshot_choice import PROGRAM_FAILURES, max_going_back_ms
from intertie.model.states import Outcome
from intertie.model.validate.defaults import CHECKPOINT_INTERVAL_MS
from regional.domain.runs.classify import Cause
from regional.domain.runs.run import RegionRank

WENT_BACK = "the program failed on a cut save, so the task went back to before that save"


def reason_to_return(run: RegionRank, *, has_federation: bool) -> str:
    """Return why a requeued run must return to the federation instead of restarting, or ""."""
    saved = run.checkpoint
    if run.native or saved is None or saved.token.epoch != run.token.epoch:
        return ""
    if saved.has_uneven_saves:
        return UNEVEN_SAVES
    # A run keeps only two snapshots, so its next saves would displace the last whole one.
    if saved.is_torn and saved.previous is not None and has_federation:
        return "it continues as a new run, so that this one keeps its last whole snapshot"
    return ""


def should_go_back(rank: RegionRank, cause: Cause) -> bool:
    """Return whether a native rank has failed on a torn snapshot, and a whole one is recent."""
    ref = rank.checkpoint
    if not rank.native or ref is None or not rank.placement.resumed_step:
        return False
    if cause.outcome is not Outcome.FAILED or cause.failure_class not in PROGRAM_FAILURES:
        return False
    offer = rank.placement.offer
    has_failed_in_setup = offer is not None and offer.starts_clean
    if has_failed_in_setup or not (rank.result.exit_code or rank.result.signal):
        return False
    settings = rank.spec.checkpoint
    interval_ms = settings.interval if settings and settings.interval else CHECKPOINT_INTERVAL_MS
    is_on_trial = ref.is_on_trial if ref.token == rank.token else ref.is_torn
    return is_on_trial and ref.going_back_ms <= max_going_back_ms(interval_ms)


def with_snapshot_to_restore(rank: RegionRank, ranks: Sequence[RegionRank]) -> RegionRank:
    """Apply `should_go_back` when a run is placed, because all last snapshots have then arrived."""
    if not any(each.attempts.goes_back for each in ranks):
        return rank
    ref = rank.checkpoint
    if ref is not None and ref.is_torn:
        rank = rank.revised(checkpoint=ref.rolled_back(), last_disk=ref)
    return rank.with_attempts(goes_back=False)
