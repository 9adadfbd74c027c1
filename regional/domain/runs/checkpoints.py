"""Combine the snapshots of a run's ranks into one checkpoint (docs/reference/checkpoints.md).

A checkpoint must not mix one rank's new files with another rank's old ones. So it is committed only
when every rank has offered a snapshot, either all while running or all after their end. An agent
takes no further snapshot before it gets the verdict, which keeps the ranks in step.
"""

from collections.abc import Sequence
from typing import NamedTuple

from intertie.base.values import changed
from intertie.model.agent_session import CheckpointOffer
from intertie.model.manifest import EMPTY_MANIFEST
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef, SaveState, Snapshot
from regional.domain.runs.run import RegionRun

_MOST_OF_A_PERIOD = 3 / 4


class SnapshotChoice(NamedTuple):
    """The run's new checkpoint, and its newer files that are not restored. Either can be None."""

    checkpoint: CheckpointRef | None = None
    passed_over: CheckpointRef | None = None


def complete_round(ranks: Sequence[RegionRun], *, final: bool) -> list[CheckpointOffer]:
    """Return one offer per rank, or nothing while a rank's offer is missing."""
    offers = []
    for rank in ranks:
        if rank.placement.offer is None:
            return []
        is_current = rank.placement.offer_pending and rank.placement.offer.final == final
        if not is_current and rank.result.outcome is not Outcome.SUCCEEDED:
            return []
        offers.append(rank.placement.offer)
    return offers


def are_in_step(offers: Sequence[CheckpointOffer]) -> bool:
    """Return whether all ranks had the offered files at one instant.

    Otherwise a save fell between two snapshots, and one rank's index may name shards that the
    snapshot of another rank lacks. The nodes give their periods on the region's clock.
    """
    from_ms = max(offer.valid_from_ms for offer in offers)
    ends_ms = [offer.valid_until_ms for offer in offers if offer.valid_until_ms]
    return len(offers) == 1 or all(from_ms <= end_ms for end_ms in ends_ms)


def _is_a_save_behind(offers: Sequence[CheckpointOffer]) -> bool:
    """Return whether a rank was stopped before it began a save that another rank has finished."""
    periodic = [
        each for each in offers if each.final and each.save_period_ms and each.valid_from_ms
    ]
    for early in periodic:
        for late in periodic:
            short_ms, long_ms = sorted((early.save_period_ms, late.save_period_ms))
            gap_ms = late.valid_from_ms - early.valid_from_ms
            if short_ms >= _MOST_OF_A_PERIOD * long_ms and gap_ms > _MOST_OF_A_PERIOD * short_ms:
                return True
    return False


def choose_snapshot(
    run: RegionRun, offers: Sequence[CheckpointOffer], region: str, now_ms: int
) -> SnapshotChoice:
    """Combine one snapshot from each rank, and decide whether the task resumes from it.

    The current checkpoint stays if the files are from the middle of a save, if a gang has saved
    nothing new, or if a later run of the task wrote it. The last can happen after the region is
    restored from a backup.
    """
    old = run.checkpoint
    if all(offer.outputs_only for offer in offers) or (old is not None and old.token > run.token):
        return SnapshotChoice()
    step = max(offer.step for offer in offers)
    if old is not None and old.token == run.token:
        step = max(step, old.step + 1)
    states = {offer.state for offer in offers}
    is_torn = SaveState.INCOMPLETE in states or not are_in_step(offers) or _is_a_save_behind(offers)
    manifests = tuple(offer.manifest for offer in offers)
    new = CheckpointRef(
        step=step,
        manifest=manifests[0],
        other_ranks=manifests[1:],
        size=sum(offer.size for offer in offers),
        token=run.token,
        committed_ms=now_ms,
        is_doubtful=is_torn or SaveState.DOUBTFUL in states,
    )
    full = tuple(offer.full_manifest or offer.manifest for offer in offers)
    full_size = sum(offer.full_size if offer.full_manifest else offer.size for offer in offers)
    everything = changed(
        new, manifest=full[0], other_ranks=full[1:], size=full_size, is_doubtful=True
    )
    if is_torn and old is not None:
        return SnapshotChoice(None, everything if full != old.snapshots[0].manifests else None)
    passed_over = everything if full != manifests else None
    if set(manifests) == {EMPTY_MANIFEST} and (len(offers) > 1 or passed_over):
        return SnapshotChoice(None, passed_over)
    if old is None:
        return SnapshotChoice(new, passed_over)
    is_same = old.snapshots[0].manifests == manifests and old.is_doubtful <= new.is_doubtful
    if is_same and (len(offers) > 1 or passed_over):
        return SnapshotChoice(None, passed_over)
    previous = _restored_snapshot(old, run.placement.resumed_step)
    if is_local_checkpoint(run, region):
        previous = _fallback(run, old, new, logs_only=all(offer.logs_only for offer in offers))
    return SnapshotChoice(changed(new, previous=previous), passed_over)


def _fallback(
    run: RegionRun, old: CheckpointRef, new: CheckpointRef, *, logs_only: bool
) -> Snapshot | None:
    """Return the snapshot of `old` that stays as the previous one."""
    older = old.previous
    if older is not None and old.token != run.token and older.step == run.placement.resumed_step:
        return older  # The newer one could not be restored.
    if older is not None and old.is_doubtful and not older.is_doubtful:
        return older
    # A node compares with its last offer, which is not the checkpoint if it was passed over.
    last = run.passed_over
    follows_old = last is None or (last.token, last.step) <= (old.token, old.step)
    if logs_only and follows_old and new.is_doubtful <= old.is_doubtful:
        return older
    return old.snapshots[0]


def with_choice(rank: RegionRun, choice: SnapshotChoice) -> RegionRun:
    """Return the next revision of a rank. What an earlier placement left unfinished stays."""
    kept = rank.passed_over
    if kept is not None and kept.token == rank.token:
        kept = None
    return rank.revised(
        checkpoint=choice.checkpoint or rank.checkpoint, passed_over=choice.passed_over or kept
    )


def passed_over_of(ranks: Sequence[RegionRun]) -> CheckpointRef | None:
    """Return the run's passed-over snapshot. The row of a rank that ended early is out of date."""
    return max(ranks, key=lambda rank: (rank.is_live, rank.result.ended_ms)).passed_over


def has_saved_since(ranks: Sequence[RegionRun], since_ms: int) -> bool:
    """Return whether a running run has committed files that it wrote after a UTC time."""
    written_ms = 0
    for rank in ranks:
        offer = rank.placement.offer
        ref = rank.checkpoint
        if rank.state is not RunState.RUNNING or offer is None or ref is None:
            return False
        if offer.manifest not in ref.snapshots[0].manifests:
            return False
        if not offer.logs_only and offer.manifest != EMPTY_MANIFEST:
            written_ms = max(written_ms, offer.valid_from_ms)
    return written_ms >= since_ms


def is_local_checkpoint(run: RegionRun, region: str) -> bool:
    """Return whether a run's checkpoint was committed in this region, so it can be trusted."""
    assert run.checkpoint is not None, "the run has no checkpoint"
    origin = run.request.checkpoint_origin
    is_own = run.checkpoint.token.epoch == run.token.epoch
    return is_own or (origin is not None and origin.region == region)


def needs_import(ranks: Sequence[RegionRun], region: str) -> bool:
    """Return whether a run cannot start before its checkpoint is fetched from another region."""
    origin = ranks[0].request.checkpoint_origin
    if origin is None or origin.in_s3:
        return False
    return any(
        rank.checkpoint and not rank.imported and not is_local_checkpoint(rank, region)
        for rank in ranks
    )


def _restored_snapshot(ref: CheckpointRef, resumed_step: int) -> Snapshot | None:
    """Of another region's snapshots, only the restored one is known to belong to the task."""
    matches = [snapshot for snapshot in ref.snapshots if snapshot.step == resumed_step]
    return matches[0] if resumed_step and len(matches) == 1 else None


def newest_checkpoint(ranks: Sequence[RegionRun]) -> CheckpointRef | None:
    """Return the run's checkpoint. The row of a rank that ended early holds an older one."""
    refs = (rank.checkpoint for rank in ranks if rank.checkpoint is not None)
    return max(refs, key=lambda ref: (ref.token, ref.step), default=None)
