"""State transitions of a run, as pure functions.

docs/reference/states.md shows the allowed transitions.
"""

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.billing.metering.intervals import split_run_time
from intertie.model.run_conditions import FINAL_KINDS
from intertie.model.states import RunState, check_run
from intertie.model.token import Token
from regional.domain.runs.classify import Cause
from regional.domain.runs.run import PlacementHistory, RegionRank, RunPlacement


def transition(run: RegionRank, state: RunState, **changes: object) -> RegionRank:
    """Return the next revision of a live run, in a new state or in the same one."""
    check_run(run.state, state)
    assert run.is_live, "an ended run has no transitions"
    after = changed(run, state=state, revision=run.revision + 1, **changes)
    assert after.is_live == (after.result.outcome is None), "only an ended run has an outcome"
    return after if after.is_live and after.node == run.node else after.with_usage_closed()


def place(
    run: RegionRank,
    node: str,
    incarnation: str,
    devices: tuple[int, ...],
    now: Now,
    *,
    machine: str,
    metered_until_ms: int,
    rendezvous: str = "",
) -> RegionRank:
    """Return a queued rank placed on a node, with the next token.

    `metered_until_ms` is the end of the last interval of the runs that have left the node.
    """
    assert run.state is RunState.QUEUED, "only a queued run is placed"
    assert node not in run.attempts.excluded, (
        "the node is excluded (docs/internals/guarantees.md, I10)"
    )
    assert len(devices) == run.resources.devices, "a rank gets all of its devices"
    assert run.stop is None, "a stopping run is not placed"
    return transition(
        run,
        RunState.STAGING,
        token=Token(run.token.epoch, max(run.token.sub, run.restore.max_lost_sub)).next(),
        placement=RunPlacement(
            node=node,
            incarnation=incarnation,
            machine=machine,
            devices=devices,
            rendezvous=rendezvous,
            created_ms=now.utc_ms,
            created_boot_time=f"{_short_boot_id(now)}/{now.boot_ns}",
        ),
        attempts=changed(run.attempts, count=run.attempts.count + 1, awaited_node=""),
        billing=changed(
            run.billing, metered_until_ms=max(run.billing.metered_until_ms, metered_until_ms)
        ),
        cause=None,
        message="",
        redacted_message="",
        progress=None,
        wait=None,
    )


def requeue(run: RegionRank, cause: Cause, *, exclude: bool) -> RegionRank:
    """Return a placed rank back in the queue. Its work since the last checkpoint counts as lost.

    With `exclude`, the run is never placed on the same node again.
    """
    placement, billing = run.placement, run.billing
    assert run.node, "only a placed run is requeued"
    assert run.attempts.retries_left > 0, "no local retries are left"
    assert run.stop is None or run.stop.allows_retry, "a stopping run is not requeued"
    return transition(
        run,
        RunState.QUEUED,
        placement=changed(
            placement,
            node="",
            incarnation="",
            machine="",
            devices=(),
            started_ms=0,
            staging_ms=0,
            run_ms=0,
            overhead_ms=0,
            checkpointed_ms=0,
            unkillable=False,
            exited=False,
            is_end_deferred=False,
            delayed_stop=None,
            pinned=None,
            is_booked=False,
        ),
        attempts=changed(
            _exclude_node(run) if exclude else run.attempts,
            retries_left=run.attempts.retries_left - 1,
        ),
        billing=changed(
            billing.with_earlier(placement),
            first_started_ms=billing.first_started_ms or placement.started_ms,
            usage_lost=billing.usage_lost or (run.has_started and not placement.usage_complete),
        ),
        result=changed(run.result, exit_code=None, signal=0),
        stop=None,
        wait=None,
        cause=cause.cause,
        message=cause.message,
        redacted_message=cause.redacted_message,
        progress=None,
        conditions=(),
    )


def reinstate(queued: RegionRank, abandoned: RegionRank) -> RegionRank:
    """Undo the `requeue` of an abandoned placement, with its failure and its credit."""
    assert queued.token == abandoned.token, "a replaced placement never counts again (I4)"
    return transition(
        queued,
        RunState.RUNNING,
        placement=abandoned.placement,
        attempts=changed(abandoned.attempts, awaited_node=""),
        billing=changed(abandoned.billing, budget_ms=queued.billing.budget_ms),
        cause=None,
        message="",
        redacted_message="",
        progress=None,
        wait=None,
    )


def end(
    run: RegionRank, cause: Cause, now_ms: int, *, exclude: bool = False, caused_by_rank: int = -1
) -> RegionRank:
    """Return the ended rank, with its run time split into useful and lost.

    With `exclude`, later runs of the task avoid this node too. See docs/billing/run-costs.md.
    """
    time = split_run_time(
        run.placement.run_ms, run.placement.unsaved_ms, cause.outcome, cause.cause
    )
    useful_ms = run.billing.useful_ms + run.placement.useful_ms(time.lost_ms)
    lost_ms = run.billing.lost_ms + time.lost_ms
    reclaimed_ms = run.billing.reclaimed_ms + time.reclaimed_ms
    assert reclaimed_ms <= lost_ms <= run.run_ms, "reclaimed <= lost <= total run time"
    return transition(
        run,
        RunState.ENDED,
        result=changed(
            run.result,
            outcome=cause.outcome,
            ended_ms=now_ms,
            failure_class=cause.failure_class,
            caused_by_rank=caused_by_rank,
        ),
        attempts=_exclude_node(run) if exclude else run.attempts,
        billing=changed(
            run.billing, useful_ms=useful_ms, lost_ms=lost_ms, reclaimed_ms=reclaimed_ms
        ),
        cause=cause.cause,
        message=cause.message,
        redacted_message=cause.redacted_message,
        progress=None,
        conditions=tuple(each for each in run.conditions if each.kind in FINAL_KINDS),
        stop=None,
        wait=None,
    )


def placement_age_ms(run: RegionRank, now: Now) -> int:
    """Return the time since the current placement was made.

    This uses the boot clock, which is never adjusted. Only after a reboot of the region's host does
    it fall back to the wall clock.
    """
    assert run.attempts.count, "the run was never placed"
    boot_id, _, created_ns = run.placement.created_boot_time.partition("/")
    if created_ns and boot_id == _short_boot_id(now):
        return (now.boot_ns - int(created_ns)) // NS_PER_MS
    return max(0, now.utc_ms - run.placement.created_ms)


def _short_boot_id(now: Now) -> str:
    return now.boot_id[:8]


def _exclude_node(run: RegionRank) -> PlacementHistory:
    return changed(run.attempts, excluded=tuple(sorted({*run.attempts.excluded, run.node})))
