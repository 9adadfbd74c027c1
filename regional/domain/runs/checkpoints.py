"""Combine the snapshots of a run's ranks into one checkpoint (docs/reference/checkpoints.md).

A checkpoint must not mix one rank's new files with another rank's old ones. So it is committed only
when every rank has offered a snapshot, either all while running or all after their end. An agent
takes no further snapshot before it gets the verdict, which keeps the ranks in step.
"""

from collections.abc import Sequence
from typing import NamedTuple

from intertie.base.values import changed
from intertie.model.manifest import EMPTY_MANIFEST
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef, Snapshot
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import CheckpointOffer


class SnapshotChoice(NamedTuple):
    """The run's new checkpoint, and its newer files that are not restored. Either can be None."""

    checkpoint: CheckpointRef | None = None
    last_disk: CheckpointRef | None = None


def complete_round(ranks: Sequence[RegionRank], *, final: bool) -> list[CheckpointOffer]:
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
    """Return whether the running ranks took their snapshots at one instant."""
    return len({offer.instant_ms for offer in offers if not offer.final}) <= 1


def choose_snapshot(
    run: RegionRank, offers: Sequence[CheckpointOffer], region: str, now_ms: int
) -> SnapshotChoice:
    """Combine one snapshot from each rank, and decide whether the task resumes from it.

    The current checkpoint stays if any rank asks to skip a torn snapshot, if a gang has saved
    nothing new, or if a later run of the task wrote it. The last can happen after the region is
    restored from a backup.
    """
    old = run.checkpoint
    if old is not None and old.token > run.token:
        return SnapshotChoice()
    step = max(offer.step for offer in offers)
    if old is not None and old.token == run.token:
        step = max(step, old.step + 1)
    manifests = tuple(offer.manifest for offer in offers)
    starts_clean = all(offer.starts_clean for offer in offers)
    is_partial = any(offer.is_partial for offer in offers)
    is_skipped = any(offer.is_torn for offer in offers)
    is_on_trial = all(offer.is_on_trial for offer in offers)
    is_torn = is_skipped or is_on_trial or any(offer.has_cut_save for offer in offers)
    # A rank that never saves does not notice that its gang has made progress.
    combine = max if is_torn else min
    save_times_ms = (max(offer.write_ms, offer.final_save_ms) for offer in offers)
    has_shared_save = any(offer.has_shared_save for offer in offers)
    own_saves_differ = len({offer.own_saves_checksum for offer in offers}) > 1
    new = CheckpointRef(
        step=step,
        manifest=manifests[0],
        other_ranks=manifests[1:],
        size=sum(offer.size for offer in offers),
        token=run.token,
        committed_ms=now_ms,
        has_uneven_saves=own_saves_differ and not has_shared_save,
        is_torn=is_torn and not (starts_clean or is_partial),
        is_on_trial=is_on_trial,
        going_back_ms=min(combine(offer.going_back_ms for offer in offers), now_ms),
        has_failed_early=any(offer.has_failed_early for offer in offers),
        is_partial=is_partial,
        write_ms=min(max(run.longest_save_ms, *save_times_ms), now_ms),
    )
    if old is not None and old.snapshots[0].manifests == manifests and len(offers) > 1:
        return SnapshotChoice()
    if is_skipped or is_partial or starts_clean:
        return SnapshotChoice(None, None if set(manifests) == {EMPTY_MANIFEST} else new)
    if old is None:
        return SnapshotChoice(new)
    previous = _restored_snapshot(old, run.placement.resumed_step)
    if old.is_torn and previous != old.previous:
        previous = None  # The other region keeps the last whole snapshot.
    if is_local_checkpoint(run, region):
        previous = _fallback(run, old, new, logs_only=all(offer.logs_only for offer in offers))
    return SnapshotChoice(changed(new, previous=previous))


def _fallback(
    run: RegionRank, old: CheckpointRef, new: CheckpointRef, *, logs_only: bool
) -> Snapshot | None:
    """Return the snapshot of `old` that stays as the previous one."""
    older = old.previous
    if old.is_torn:
        return older
    if older is None:
        return old.snapshots[0]
    has_restored_older = older.step == run.placement.resumed_step
    if has_restored_older and old.token != run.token:
        return older  # The newer one could not be restored.
    if new.is_torn:
        return old.snapshots[0]
    # A failing program may have destroyed its saves, so what it began with must outlast retries.
    if new.has_failed_early and (old.has_failed_early or has_restored_older):
        return older
    return older if logs_only else old.snapshots[0]


def may_drop_previous(ranks: Sequence[RegionRank]) -> bool:
    """Return whether a run has two snapshots, and no known reason to go back to the older one.

    The run must have written the newer one, or have restored it.
    """
    ref = newest_checkpoint(ranks)
    if ref is None or ref.previous is None:
        return False
    if ref.is_torn or ref.is_partial or ref.has_failed_early:
        return False
    return all(
        rank.token == ref.token or rank.placement.resumed_step == ref.step != ref.previous.step
        for rank in ranks
    )


def with_choice(rank: RegionRank, choice: SnapshotChoice) -> RegionRank:
    """Return the next revision of a rank. A new checkpoint replaces a torn snapshot."""
    kept = None if choice.checkpoint else rank.last_disk
    return rank.revised(
        checkpoint=choice.checkpoint or rank.checkpoint, last_disk=choice.last_disk or kept
    )


def last_disk_of(ranks: Sequence[RegionRank]) -> CheckpointRef | None:
    """Return the run's last disk. The row of a rank that ended early is out of date."""
    return max(ranks, key=lambda rank: (rank.is_live, rank.result.ended_ms)).last_disk


def has_saved_since(ranks: Sequence[RegionRank], since_ms: int) -> bool:
    """Return whether a running run has committed files that it wrote after a UTC time."""
    written_ms = 0
    for rank in ranks:
        offer = rank.placement.offer
        ref = rank.checkpoint
        if rank.state is not RunState.RUNNING or offer is None or ref is None:
            return False
        if ref.is_torn or offer.manifest not in ref.snapshots[0].manifests:
            return False
        if not offer.logs_only and offer.manifest != EMPTY_MANIFEST:
            written_ms = max(written_ms, rank.placement.started_ms + offer.written_boot_ms)
    return written_ms >= since_ms


def is_local_checkpoint(run: RegionRank, region: str) -> bool:
    """Return whether a run's checkpoint was committed in this region, so it can be trusted."""
    assert run.checkpoint is not None, "the run has no checkpoint"
    origin = run.request.checkpoint_origin
    is_own = run.checkpoint.token.epoch == run.token.epoch
    return is_own or (origin is not None and origin.region == run.region_id(region))


def needs_import(ranks: Sequence[RegionRank], region: str) -> bool:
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


def newest_checkpoint(ranks: Sequence[RegionRank]) -> CheckpointRef | None:
    """Return the run's checkpoint. The row of a rank that ended early holds an older one."""
    refs = (rank.checkpoint for rank in ranks if rank.checkpoint is not None)
    return max(refs, key=lambda ref: (ref.token, ref.step, not ref.previous), default=None)
