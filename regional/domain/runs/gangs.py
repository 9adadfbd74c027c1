"""Combine the ranks of a run into one view. The federation sees one run, whatever its size.

All ranks are placed together. If one is lost and retried, the others are stopped and requeued with
it. If one fails, the others end with the same outcome. If one succeeds, the others continue,
except with `gang.end_with_rank0`. A single-node run is a gang of one.
"""

from collections.abc import Container, Sequence

from intertie.base.values import changed
from intertie.model.move_cost import INTERRUPTED, RunInterruption
from intertie.model.outputs import missing_outputs
from intertie.model.report_limits import bounded_fetch_rates
from intertie.model.run_conditions import ConditionKind, RunCondition, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.task import manifests_of
from intertie.model.texts import abbreviated
from regional.domain.runs.checkpoints import last_disk_of, newest_checkpoint
from regional.domain.runs.classify import Cause
from regional.domain.runs.credits import UNPROVEN_FAULT_PERCENT
from regional.domain.runs.pin_encoding import encode_pins
from regional.domain.runs.run import RegionRank
from serverlib.model.federation_session import InventoryEntry

_PROGRAM_FAILURES = frozenset({FailureClass.USER, FailureClass.UNKNOWN, FailureClass.COMMUNICATION})
"""The failure classes of a program that exits or crashes because it lost a peer."""
_STATE_ORDER = (RunState.QUEUED, RunState.STAGING, RunState.STARTING, RunState.RUNNING)


def blame_unreachable_rank(
    ranks: Sequence[RegionRank], cause: Cause, unreachable: Container[str]
) -> Cause:
    """Turn a program failure into LOST if the node of another rank is unreachable."""
    if len(ranks) == 1 or cause.failure_class not in _PROGRAM_FAILURES:
        return cause
    peer = next((rank for rank in ranks if rank.node in unreachable), None)
    if peer is None:
        return cause
    message = (
        f"{cause.summary or 'it failed'} while {peer.node}, with rank {peer.rank}, was unreachable"
    )
    lost = Cause(Outcome.LOST, None, Party.REGION, message, credit_percent=UNPROVEN_FAULT_PERCENT)
    return changed(lost, detail=cause.detail)


def require_outputs(ranks: Sequence[RegionRank], run: RegionRank, cause: Cause) -> Cause:
    """Fail the last rank of a successful gang if no rank wrote one of the declared outputs.

    Each node matches the patterns against its own files. The core never evaluates them.
    """
    others = [other for other in ranks if other.rank != run.rank]
    if not others or {cause.outcome, *(other.result.outcome for other in others)} != {
        Outcome.SUCCEEDED
    }:
        return cause
    unmatched = set(run.result.unmatched_outputs)
    unmatched.intersection_update(*(other.result.unmatched_outputs for other in others))
    missing = [output.path or "*" for i, output in enumerate(run.spec.outputs) if i in unmatched]
    if not missing:
        return cause
    return Cause(Outcome.FAILED, FailureClass.USER, Party.TASK, "", detail=missing_outputs(missing))


def gang_state(ranks: Sequence[RegionRank]) -> RunState:
    """Return the state of the least advanced rank. A run ends when its last rank ends.

    A gang is STOPPING while some ranks are placed and others have failed or are requeued.
    """
    live = {run.state for run in ranks if run.is_live}
    if not live:
        return RunState.ENDED
    has_failed = any(run.result.outcome is Outcome.FAILED for run in ranks)
    if has_failed or RunState.STOPPING in live or (RunState.QUEUED in live and len(live) > 1):
        return RunState.STOPPING
    return min(live, key=_STATE_ORDER.index)


def gang_revision(ranks: Sequence[RegionRank]) -> int:
    """Return a number that increases with every change of any rank."""
    return sum(run.revision for run in ranks)


def inventory_entry(ranks: Sequence[RegionRank]) -> InventoryEntry:
    """Return the run's entry in the run inventory."""
    return InventoryEntry(
        task=ranks[0].task,
        token=max(run.token for run in ranks),
        state=gang_state(ranks),
        revision=gang_revision(ranks),
    )


def build_update(ranks: Sequence[RegionRank]) -> RunUpdate:
    """Return the full state of a run. The first rank that failed by itself decides the result."""
    assert [run.rank for run in ranks] == list(range(len(ranks))), "all ranks, in order"
    head, state = ranks[0], gang_state(ranks)
    assert state is not RunState.ENDED or all(run.result.outcome for run in ranks), (
        "an ended rank has an outcome"
    )
    failed = [
        r
        for r in ranks
        if r.result.outcome is not Outcome.SUCCEEDED and r.result.caused_by_rank < 0
    ]
    first = failed[0] if failed and state is RunState.ENDED else head
    all_started = all(run.placement.started_ms for run in ranks)
    longest = max(ranks, key=lambda run: run.run_ms)
    time = longest.metered_time
    unbilled_staging_ms = longest.billing.earlier_staging_ms + longest.placement.staging_ms
    is_gang = len(ranks) > 1
    has_one_model = all(run.placement.model == head.placement.model for run in ranks)
    is_interrupted = state is RunState.ENDED and first.result.outcome in INTERRUPTED
    return RunUpdate(
        task=head.task,
        token=max(run.token for run in ranks),
        revision=gang_revision(ranks),
        state=state,
        outcome=first.result.outcome if state is RunState.ENDED else None,
        node=first.node,
        placements=head.attempts.count,
        started_ms=max(run.placement.started_ms for run in ranks) if all_started else 0,
        ended_ms=max(run.result.ended_ms for run in ranks) if state is RunState.ENDED else 0,
        exit_code=first.result.exit_code,
        signal=first.result.signal,
        failure_class=first.result.failure_class,
        cause=first.stop.cause if first.stop and state is RunState.STOPPING else first.cause,
        message=_message(ranks, first) if is_gang else head.message,
        conditions=_conditions(ranks) if is_gang else head.conditions,
        progress=_progress(ranks),
        useful_ms=time.useful_ms if state is RunState.ENDED else 0,
        run_ms=longest.run_ms,
        update_number=0 if any(run.awaits_time_limit for run in ranks) else head.update.number,
        update_refusal=head.update.refusal,
        lost_ms=time.lost_ms,
        save_warning=head.placement.save_warning,
        interruption=_interruption(ranks) if is_interrupted and all_started else None,
        reclaimed_ms=time.reclaimed_ms,
        staging_ms=unbilled_staging_ms + time.staging_ms,
        billed_staging_ms=time.staging_ms,
        device_model=head.placement.model if has_one_model else "",
        fetch_rates=bounded_fetch_rates(
            {name: rate for run in ranks for name, rate in run.placement.fetch_rates.items()}
        ),
        resumed_step=head.placement.resumed_step,
        image_digest=head.image_digest,
        pins=encode_pins(head.spec, (run.pins for run in ranks)),
        placement_reasons=tuple(
            f"{r.node}: {r.placement.reason}" for r in ranks if r.placement.reason
        ),
        checkpoint=newest_checkpoint(ranks),
        last_disk=last_disk_of(ranks),
        outputs=tuple(changed(file, rank=run.rank) for run in ranks for file in run.result.outputs),
        logs=head.result.logs,
        excluded=excluded_nodes(ranks),
        failures=tuple(failure for run in ranks for failure in run.attempts.failures),
        attestation=next(
            (run.attempts.attestation for run in ranks if run.attempts.attestation), None
        ),
        wait=next((run.wait for run in ranks if run.wait), None),
        nodes=tuple(run.node for run in ranks) if is_gang and any(r.node for r in ranks) else (),
    )


def _interruption(ranks: Sequence[RegionRank]) -> RunInterruption:
    """A run ends only after its upload, so the end of its program comes from the metered time."""
    longest = max(ranks, key=lambda run: run.placement.run_ms)
    placement = longest.placement
    process_ms = placement.run_ms - placement.overhead_ms
    saved = manifests_of(newest_checkpoint(ranks))
    # A save that is not restored counts as unsaved work instead.
    offers = [offer for run in ranks if (offer := run.placement.offer) and offer.manifest in saved]
    save_ms = max((offer.final_save_ms for offer in offers), default=0)
    return RunInterruption(
        at_ms=min(placement.started_ms + max(0, process_ms - save_ms), longest.result.ended_ms),
        unsaved_ms=min(placement.unsaved_ms, process_ms),
        old_saves_bytes=sum(offer.old_saves_bytes for offer in offers),
    )


def excluded_nodes(ranks: Sequence[RegionRank]) -> tuple[str, ...]:
    """Return the nodes that any rank of the run excludes."""
    if len(ranks) == 1:
        return ranks[0].attempts.excluded
    return tuple(sorted({node for run in ranks for node in run.attempts.excluded}))


def _message(ranks: Sequence[RegionRank], first: RegionRank) -> str:
    """Return the status message of a gang, prefixed with the rank that it comes from."""
    running = [run.rank for run in ranks if run.state is RunState.RUNNING]
    if running and ranks[0].result.outcome is Outcome.SUCCEEDED:
        return (
            f"rank 0 has succeeded, and rank {running[0]} still runs; to stop the others when "
            "rank 0 ends, set gang.end_with_rank0"
        )
    if all(run.result.outcome is Outcome.SUCCEEDED for run in ranks):
        # The warning of one rank must not hide a different one of another.
        warned: dict[str, RegionRank] = {}
        for run in ranks:
            if run.message:
                warned.setdefault(run.message, run)
        return abbreviated([_rank_message(run) for run in warned.values()])
    source = first if first.message else next((run for run in ranks if run.message), first)
    return _rank_message(source)


def _rank_message(run: RegionRank) -> str:
    if not run.message or not run.node:
        return run.message
    return f"rank {run.rank} on {run.node}: {run.message}"


def _conditions(ranks: Sequence[RegionRank]) -> tuple[RunCondition, ...]:
    """Return the conditions of all ranks of a gang, and name the first rank that delays it."""
    conditions = [changed(each, rank=run.rank) for run in ranks for each in run.conditions]
    saved = newest_checkpoint(ranks)
    is_running = gang_state(ranks) is RunState.RUNNING
    if is_running and saved and saved.has_uneven_saves and not saved.is_inherited:
        conditions.append(
            RunCondition(kind=ConditionKind.UNEVEN_SAVES, since_ms=ranks[0].placement.started_ms)
        )
    staging = [run for run in ranks if run.state is RunState.STAGING]
    late = [run for run in staging if not run.placement.awaits_launch]
    if 0 < len(late) < len(staging):
        delay = RunCondition(kind=ConditionKind.DELAYS_GANG, since_ms=late[0].placement.created_ms)
        conditions.append(changed(delay, rank=late[0].rank))
    return tuple(conditions)


def is_fetching(ranks: Sequence[RegionRank]) -> bool:
    """Return whether a run has never had a process, and one of its ranks is in a download."""
    if any(run.has_started or run.billing.first_started_ms for run in ranks):
        return False
    staging = (run.progress for run in ranks if run.state is RunState.STAGING)
    return any(progress is not None and progress.bytes_per_s for progress in staging)


def _progress(ranks: Sequence[RegionRank]) -> StagingProgress | None:
    """Return the progress of the first rank that has any. A queued gang shares its progress."""
    for run in ranks:
        if run.progress is not None:
            return changed(run.progress, rank=run.rank if len(ranks) > 1 and run.node else None)
    return None
