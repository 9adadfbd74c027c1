"""Limit the lost time that is credited (docs/billing/tariffs.md, "Credits").

A task that never writes a checkpoint "loses" all of its time, although it may have sent its results
elsewhere. Without limits, it would compute for free by waiting for a reclaim or breaking its node.
"""

from intertie.model.units import HOUR_MS
from regional.domain.runs.run import RegionRank

MAX_CREDIT_MS = HOUR_MS
"""The most time that is credited to one rank of a run, over all of its placements."""
RUNS_WITH_ALLOWANCE = 3
"""Later runs of a task get almost no free staging, so that retries do not renew the allowance."""
RUNS_WITH_RECLAIM_ALLOWANCE = 100
"""Up to this run, a reclaim renews the allowance. A tenant may own a pool, so there is a limit."""
MAX_MISMATCH_MS = 600_000
"""A task can provoke a driver mismatch, so this bounds how long it can block devices for free."""
FREE_OUTAGE_MS = 600_000
"""A process that fails during an outage of its site gets this much of its time back in full."""
UNPROVEN_FAULT_PERCENT = 50
"""The percentage of the run time that may be credited for a fault that the task could have caused.

A task that has written a checkpoint in the second half of its run still gets all of its loss back.
"""


def has_allowance(run: RegionRank) -> bool:
    """Return whether a run is among the first of its task, apart from those that owners ended."""
    return run.token.epoch.n - run.request.uncounted_runs <= RUNS_WITH_ALLOWANCE


def with_fault_credit(run: RegionRank, percent: int) -> RegionRank:
    """Credit the time that a fault of the region cost the current placement."""
    billing = run.billing
    credit_ms = min(run.placement.unsaved_ms, _limit_ms(run, percent))
    if not credit_ms:
        return run
    return run.with_billing(
        hardware_ms=billing.hardware_ms + credit_ms, lost_end_ms=billing.metered_until_ms
    )


def site_outage_percent(run: RegionRank, build_ms: str, process_ms: int) -> int:
    """Return how much of a placement's billed time is credited after an outage of its site.

    `build_ms` is the node's evidence. Builds are never credited, because they run a tenant's code.
    If a process has run for `process_ms`, its staging had succeeded and is not credited.
    """
    billed_ms = run.placement.run_ms
    is_valid = build_ms.isdecimal() and len(build_ms) < 16
    if not (has_allowance(run) and billed_ms and is_valid):
        return 0
    if process_ms:
        limit_ms = max(FREE_OUTAGE_MS, process_ms * UNPROVEN_FAULT_PERCENT // 100)
        return 100 * min(process_ms, limit_ms, billed_ms) // billed_ms
    return 100 * max(0, billed_ms - int(build_ms)) // billed_ms


def with_mismatch_credit(run: RegionRank) -> RegionRank:
    """Credit the devices that an ended rank held until a node found that it cannot use them.

    The first mismatch sets the task's runtime, so retries do not renew the credit.
    """
    is_first = not run.variant_spec.resources.accelerators.runtime
    if run.placement.started_ms or not (is_first or has_allowance(run)):
        return run
    billing = run.billing
    uncredited_ms = billing.lost_ms - billing.hardware_ms - billing.reclaimed_ms
    credit_ms = min(run.placement.overhead_ms, uncredited_ms, MAX_MISMATCH_MS)
    return run.with_billing(mismatch_ms=credit_ms)


def with_abandoned_credit(run: RegionRank) -> RegionRank:
    """Credit the staging of an ended rank that has left for a better region before its start.

    A build runs the tenant's code during the copy, so a run that has one gets nothing.
    """
    spec = run.variant_spec.run
    if run.placement.started_ms or spec.build or spec.python or not has_allowance(run):
        return run
    billing = run.billing
    credit_ms = min(run.placement.overhead_ms, billing.lost_ms - billing.hardware_ms, MAX_CREDIT_MS)
    return run.with_billing(abandoned_ms=credit_ms, reclaimed_ms=0, uncredited_ms=0)


def with_reclaim_limit(run: RegionRank, percent: int, earlier_ms: int) -> RegionRank:
    """Mark the part of an ended rank's reclaimed time that is not credited.

    `earlier_ms` of that time belong to earlier placements, so `percent` does not apply to them.
    """
    left_ms = max(0, MAX_CREDIT_MS - run.billing.hardware_ms)
    excess_ms = run.billing.reclaimed_ms - min(left_ms, earlier_ms + _limit_ms(run, percent))
    return run.with_billing(uncredited_ms=excess_ms) if excess_ms > 0 else run


def _limit_ms(run: RegionRank, percent: int) -> int:
    left_ms = max(0, MAX_CREDIT_MS - run.billing.hardware_ms)
    return min(left_ms, run.placement.run_ms * percent // 100)
