"""Build metering records from runs and usage samples (docs/billing/metering.md).

Billable meters count allocated resources over time, by the boot clock. The "used" meters are
informational. Samples are numbered, so a repeated sample is metered only once. Billable
quantities of a guest run are capped at what its grant allows.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence

from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.billing.metering.grant import resources_of
from intertie.billing.metering.intervals import INTERVAL_MS, RECORD_MINUTES
from intertie.billing.metering.observation import timeout_limit_ms, with_tolerance
from intertie.model.grid import GridData
from intertie.model.meters import (
    DEVICE_METER,
    EGRESS_METER,
    ENERGY_METER,
    LINK_METER,
    STORAGE_METER,
)
from intertie.model.names import TaskName
from intertie.model.partners import node_alias, unqualified_project
from intertie.model.pool import WHOLE, NodeCapability
from intertie.model.units import HOUR_MS, MIB, MINUTE_MS
from intertie.rules.residency import ResidencyDecision
from regional.domain import metering_records
from regional.domain.metering_records import Body, MeteredRunKey, Span
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import RegionRank, UsageInterval
from regional.domain.settings import Timing
from serverlib.model.agent_session import UsageSample
from serverlib.rules.capability.simulated import is_simulated_model

MAX_SAMPLE_MS = 3_600_000
"""Samples normally end at each UTC minute, but a suspended host can report a longer one."""
MAX_INSTANT_MS = 1 << 43
MAX_SKEW_MS = 600_000
"""The tolerated error of a node's wall clock. Usage verifiers allow the same."""
_USED_SLACK = 2
"""CPU time and run time have different resolutions, so the bound on CPU time is generous."""
_MAX_DEVICE_W = 10_000
NEVER_PLACED = "none"
"""The node name in the records of a run that ended in the queue."""


def _record_key(run: RegionRank, region: str) -> MeteredRunKey:
    """Return the fields that all records of the current placement share."""
    return MeteredRunKey(
        region=run.region_id(region),
        project=unqualified_project(run.project),
        payer=run.request.payer,
        principal=run.request.principal,
        task=TaskName.parse(run.task).id,
        run=str(run.token),
        rank=run.rank,
        node=node_alias(run.node, run.federation, region) if run.node else NEVER_PLACED,
        grant_sha256=run.billing.grant_sha256,
    )


def max_run_ms(run: RegionRank, now: Now, timing: Timing) -> int:
    """Return the longest possible run time of the current placement, by the region's clock.

    This limits what a node with a fast clock or a dishonest node can report.
    """
    return int(placement_age_ms(run, now) * (1 + 2 * timing.drift)) + timing.delta_ms


def covered_ms(run: RegionRank, written_ms: int, now: Now, timing: Timing) -> int:
    """Return the metered time that a snapshot covers, given the process's age when it saved."""
    if not written_ms:
        return 0
    return min(written_ms + run.placement.overhead_ms, max_run_ms(run, now, timing))


def clamp_sample(
    run: RegionRank, reported: UsageSample, now: Now, timing: Timing, node: NodeCapability
) -> UsageSample:
    """Return the sample, limited to what is plausible.

    Its duration comes from the node's boot clock and is at most `max_run_ms` in total. Its usage is
    at most the node's capacity. Its start is shifted so that intervals of a run or node never
    overlap, and so that the clock error stays within `MAX_SKEW_MS`.
    """
    boot_ms = max(0, min(reported.boot_ms, max_run_ms(run, now, timing) - run.placement.run_ms))
    latest_ms = now.utc_ms + MAX_SKEW_MS - INTERVAL_MS - boot_ms
    floor_ms = max(run.billing.metered_until_ms, run.placement.created_ms - MAX_SKEW_MS)
    start_ms = _within_hour(max(min(reported.start_ms, latest_ms), floor_ms), boot_ms, floor_ms)
    assert start_ms >= floor_ms, "intervals never overlap (docs/internals/guarantees.md, I8)"
    return changed(
        reported,
        start_ms=start_ms,
        end_ms=start_ms + boot_ms,
        boot_ms=boot_ms,
        cpu_used_ms=min(reported.cpu_used_ms, _USED_SLACK * boot_ms * node.cpu // 1000),
        memory_peak=min(reported.memory_peak, node.memory),
        energy_mj=min(reported.energy_mj, _MAX_DEVICE_W * boot_ms * len(run.placement.devices)),
    )


def clamp_start_ms(run: RegionRank, reported_ms: int, now: Now) -> int:
    """Return a node's start time of a run, within `MAX_SKEW_MS` of the time since its placement."""
    return min(max(reported_ms, run.placement.created_ms - MAX_SKEW_MS), now.utc_ms + MAX_SKEW_MS)


def _within_hour(start_ms: int, boot_ms: int, floor_ms: int) -> int:
    """Shift an interval so that it does not cross a UTC hour, earlier if possible.

    Nodes split intervals at the hour, so only an interval that was already shifted can cross one.
    """
    assert start_ms >= floor_ms, "the interval starts after its predecessor"
    hour_ms = (start_ms + boot_ms - 1) // HOUR_MS * HOUR_MS
    if start_ms >= hour_ms or boot_ms > HOUR_MS:
        return start_ms
    return hour_ms - boot_ms if hour_ms - boot_ms >= floor_ms else hour_ms


def meter_sample(
    run: RegionRank, sample: UsageSample, now_ms: int, grid: GridData | None = None
) -> tuple[UsageInterval, Mapping[str, int]]:
    """Return a sample as the next interval, capped by the grant, and the new billed totals."""
    assert not sample_error(sample), "the server validates samples"
    last = run.placement.intervals if sample.token.sub else run.billing.overhead_intervals
    assert sample.interval == last + 1, "intervals are metered once and in order"
    allocated, billed = _within_limits(run, sample, now_ms)
    used = {
        "cpu.used_core_ms": sample.cpu_used_ms,
        "mem.used_mib_ms": sample.boot_ms * (sample.memory_peak // MIB),
        ENERGY_METER: sample.energy_mj * run.placement.share // WHOLE,
        LINK_METER: run.billing.link_bytes if sample.token.sub else 0,  # Overhead has no sub.
    }
    factor = grid.mean_factor(sample.start_ms, sample.end_ms) if grid and sample.boot_ms else None
    interval = UsageInterval(
        number=run.placement.usage.number + 1 if sample.token.sub else sample.interval,
        first_sample=sample.interval,
        start_ms=sample.start_ms,
        boot_ms=sample.boot_ms,
        quantities={meter: quantity for meter, quantity in (allocated | used).items() if quantity},
        grid_mg_per_kwh=None if factor is None else 1000 * factor,
    )
    return interval, billed


def merge_intervals(last: UsageInterval, new: UsageInterval) -> UsageInterval | None:
    """Return an open interval extended by the next one, or None if they need separate records."""
    factor, new_factor = last.grid_mg_per_kwh, new.grid_mg_per_kwh
    is_adjacent = new.start_ms == last.start_ms + last.boot_ms
    if not last.is_open or not is_adjacent or (factor is None) != (new_factor is None):
        return None
    sums = dict(Counter(last.quantities) + Counter(new.quantities))
    if factor is not None and new_factor is not None and ENERGY_METER in new.quantities:
        factor += (new_factor - factor) * new.quantities[ENERGY_METER] / sums[ENERGY_METER]
    boot_ms = last.boot_ms + new.boot_ms
    return changed(last, boot_ms=boot_ms, quantities=sums, grid_mg_per_kwh=factor)


def is_record_due(run: RegionRank) -> bool:
    """Return whether a run's open interval must be closed after its latest sample."""
    interval = run.placement.usage
    minute = interval.start_ms % HOUR_MS // MINUTE_MS
    edges = (*range(0, 61, RECORD_MINUTES), *run.billing.price_minutes)
    edge_ms = min(edge for edge in edges if edge > minute) * MINUTE_MS
    return (
        interval.start_ms % HOUR_MS + interval.boot_ms >= edge_ms
        or run.placement.intervals - interval.first_sample + 1 >= RECORD_MINUTES
        or run.placement.usage_complete
        or interval.number == 1  # Users see at once that the run has a cost.
        # Unrecorded time stays reserved at the highest price, which would stop the run too early.
        or 0 < run.billing.budget_ms < run.run_ms + RECORD_MINUTES * MINUTE_MS
    )


def usage_bodies(run: RegionRank, interval: UsageInterval, region: str) -> list[Body]:
    """Return one record per non-zero meter of the interval that ends with a run's latest sample."""
    key = _record_key(run, region)
    end_ms = interval.start_ms + interval.boot_ms
    # An interval without a duration can still have bytes, and verifiers refuse an empty span.
    span = Span(min(interval.start_ms, end_ms - 1), end_ms, interval.boot_ms)
    factor = interval.grid_mg_per_kwh
    grid_mg = {} if factor is None else {ENERGY_METER: round(factor)}
    empty = {"cpu.used_core_ms": 0} if interval.boot_ms else {}  # It avoids a gap in the log.
    return [
        metering_records.usage(
            key,
            span,
            meter=meter,
            interval=interval.number,
            quantity=quantity,
            model=run.placement.model if meter == DEVICE_METER else "",
            is_simulated=is_simulated_model(run.placement.model),
            grid_mg_per_kwh=grid_mg.get(meter),
            last_sample=run.placement.intervals if run.token.sub else 0,
        )
        for meter, quantity in (interval.quantities or empty).items()
    ]


def billing_limits(run: RegionRank, now_ms: int) -> dict[str, int]:
    """Return the largest net quantity of each meter that this rank may be billed.

    The time from acceptance to end lies within what the federation observes. Under a budget only
    metered time counts, because the federation releases the remaining money when the run ends.
    """
    if run.billing.budget_ms:
        limit_ms = min(run.run_ms, run.billing.budget_ms)
    else:
        limit_ms = max(
            run.run_ms, with_tolerance((run.result.ended_ms or now_ms) - run.request.queued_ms)
        )
    timeout_ms = timeout_limit_ms(run.spec.run.timeout, run.attempts.count + run.attempts.resumes)
    limit_ms = min(limit_ms, timeout_ms or limit_ms)
    caps = {meter: rate * limit_ms // 1000 for meter, rate in run.billing.caps.items()}
    return _allocated_quantities(run, limit_ms) | caps


def _allocated_quantities(run: RegionRank, duration_ms: int) -> dict[str, int]:
    request = run.resources
    if request.sharing and not request.fraction:
        # The grant allows a whole device, because only the placement decides the fraction.
        request = changed(request, fraction=run.placement.share)
    resources = resources_of(request, run.billing.compute_units).items()
    return {meter: rate // run.resources.nodes * duration_ms // 1000 for meter, rate in resources}


def _within_limits(
    run: RegionRank, sample: UsageSample, now_ms: int
) -> tuple[dict[str, int], Mapping[str, int]]:
    """Return the billable quantities of a sample, and the run's new billed totals."""
    allocated = _allocated_quantities(run, sample.boot_ms)
    if run.native:  # Native runs have no grant and no price.
        return allocated, run.billing.billed
    caps = billing_limits(run.with_placement(run_ms=run.placement.run_ms + sample.boot_ms), now_ms)
    billed, allowed = dict(run.billing.billed), dict[str, int]()
    if STORAGE_METER in caps:
        allocated[STORAGE_METER] = (
            min(sample.disk_bytes, run.resources.disk) * sample.boot_ms // MIB
        )
    if EGRESS_METER in caps:
        allocated[EGRESS_METER] = max(0, run.billing.egress_bytes - billed.get(EGRESS_METER, 0))
    for meter, quantity in allocated.items():
        before = billed.get(meter, 0)
        allowed[meter] = min(quantity, max(0, caps[meter] - before))
        if allowed[meter]:
            billed[meter] = before + allowed[meter]
    return allowed, billed


def sample_error(sample: UsageSample) -> str:
    """Return why a sample is invalid, or an empty string if it is valid."""
    if sample.interval < 1:
        return "interval: must be at least 1"
    if not 0 < sample.start_ms <= sample.end_ms < MAX_INSTANT_MS:
        return "end_ms: is before start_ms, or out of range"
    if not 0 <= sample.boot_ms <= MAX_SAMPLE_MS:
        return f"boot_ms: is not between 0 and {MAX_SAMPLE_MS}"
    if not 0 <= sample.cpu_used_ms <= MAX_SAMPLE_MS * 10_000 or sample.memory_peak < 0:
        return "cpu_used_ms, memory_peak: are out of range"
    if min(sample.disk_bytes, sample.egress_total_bytes, sample.energy_mj) < 0:
        return "disk_bytes, egress_total_bytes, energy_mj: must not be negative"
    if min(sample.memory, sample.device_memory or 0) < 0:
        return "memory, device_memory: must not be negative"
    if not 0 <= (sample.device_utilization or 0) <= 1:
        return "device_utilization: is not between 0 and 1"
    if sample.egress_total_bytes >= 1 << 53:
        return "egress_total_bytes: is too large for a usage record"
    return ""


def device_model(node: NodeCapability, devices: Sequence[int]) -> str:
    """Return the model of a placement's devices, with only characters that records allow."""
    model = next((device.model for device in node.devices if device.index in devices), "")
    return re.sub(r"[^ -~]", " ", model[:100])


def placement_body(
    run: RegionRank, region: str, jurisdiction: str, policy_sha256: str, decision: ResidencyDecision
) -> Body:
    """Return the record of a placement: its location, and the policy and rule that allowed it."""
    assert decision.allowed, "the residency policy must allow the placement"
    assert run.node, "the run is not placed"
    return metering_records.placement(
        _record_key(run, region),
        start_ms=run.placement.created_ms,
        jurisdiction=jurisdiction,
        policy_sha256=policy_sha256,
        verdict=f"allowed: {decision.rule}",
        relay=", ".join(run.request.relays),
    )


def run_end_body(run: RegionRank, region: str) -> Body:
    """Return the record of a run's end, with its useful, lost and staging time."""
    assert run.result.outcome is not None, "the run has not ended"
    assert run.cause is not None, "an ended run has a cause"
    assert 0 <= run.billing.lost_ms <= run.run_ms, "lost time is a part of run time"
    start_ms = run.billing.first_started_ms or run.placement.started_ms or run.result.ended_ms
    return metering_records.run_end(
        _record_key(run, region),
        Span(start_ms, max(run.result.ended_ms, start_ms), run.run_ms),
        outcome=run.result.outcome,
        time=run.metered_time,
        cause=run.cause,
        complete=(run.placement.usage_complete or not run.attempts.count)
        and not run.billing.usage_lost,
        failure_class=run.result.failure_class,
        checkpoint=run.checkpoint.manifest if run.checkpoint else "",
        credit=_credit_fields(run),
    )


def _credit_fields(run: RegionRank) -> Body:
    """Return what `intertie.billing.pricing.skus.credits_of` needs, if any time may be credited."""
    billing, placement = run.billing, run.placement
    last_ms = billing.reclaimed_ms + billing.mismatch_ms + billing.abandoned_ms
    if not last_ms and not billing.hardware_ms:
        return {}
    end_ms = billing.metered_until_ms if last_ms else billing.lost_end_ms
    # The grant already has the fraction, unless the placement decided it.
    share = 0 if run.resources.fraction else placement.share % WHOLE
    billed_ms = -(-1000 * billing.billed.get("cpu.held_core_ms", 0) // run.resources.cpu)
    return {
        "unbilled_ms": max(0, run.run_ms - billed_ms),
        "uncredited_ms": billing.uncredited_ms,
        "hardware_ms": billing.hardware_ms,
        **({"mismatch_ms": billing.mismatch_ms} if billing.mismatch_ms else {}),
        **({"abandoned_ms": billing.abandoned_ms} if billing.abandoned_ms else {}),
        "lost_end_ms": end_ms,
        "model": placement.model,
        "share": share,
    }
