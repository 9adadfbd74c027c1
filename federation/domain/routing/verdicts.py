"""Evaluate one region for one scheduling class: all filters, weight factors and estimates.

`plan` and `explain` print these verdicts. The vectorized candidate sets must agree with them.
"""

from collections.abc import Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing import fitting, weights
from federation.domain.routing.duration import at_scored_length
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import FILTERS, FilterInput, reason_of
from federation.domain.routing.latency import round_trip
from federation.domain.routing.scheduling_class import SchedulingClass, bytes_to_move, staging_ms
from federation.domain.routing.transfers import bandwidth_of
from federation.domain.routing.variants import (
    VariantOption,
    expected_choice,
    rank_variants,
    variant_verdict,
)
from intertie.base.values import changed
from intertie.model.spec import Objective
from intertie.model.states import WaitReason
from intertie.model.task import CheckReason, Verdict, Weight

_FORECASTS = {
    "saturation": "forecast: {:.0%} likely to saturate",
    "reclaim_risk": "forecast: {:.0%} risk that the owner reclaims it",
}


def verdict(
    scheduling_class: SchedulingClass, member: FleetMember, facts: RoutingInputs, offered: int = -1
) -> Verdict:
    """Return a region's verdict, for the variant that it has `offered` or is expected to."""
    classes = member.classes
    options = rank_variants(scheduling_class, member, facts)
    chosen = next((each for each in options if each.variant == offered), expected_choice(options))
    subject = FilterInput(scheduling_class.of_variant(chosen.variant), member, facts, chosen.node)
    checks = tuple(row.check(subject) for row in FILTERS)
    failed = {check.name for check in checks if not check.passed}
    factors = _factors(scheduling_class, subject, [o for o in options if o.feasible] or [chosen])
    estimate, price = chosen.estimate, chosen.price
    request = scheduling_class.requests[chosen.variant]
    listed = options if len(scheduling_class.names) > 1 else ()
    assumed = estimate.assumed
    if len(scheduling_class.variants) > facts.max_variants:
        assumed += (f"only the {facts.max_variants} fastest variants that fit are compared",)
    saturated = sum(c.saturated for c in classes if c.saturated and fitting.fits(request, c))
    rtt = None
    if scheduling_class.origin is not None:
        rtt = round_trip(scheduling_class.origin, subject.region, facts.latencies)
    return Verdict(
        region=subject.region,
        feasible=not failed,
        checks=checks,
        weights=factors,
        units_now=int(chosen.free),
        variant=chosen.variant if chosen.node is not None else -1,
        variants=tuple(variant_verdict(scheduling_class, option) for option in listed),
        reason=reason_of(failed) if failed else None,
        rtt_p95_ms=rtt.p95_ms if rtt is not None else None,
        assumed=assumed,
        is_duration_assumed=scheduling_class.work.is_guess,
        per_hour=price.per_hour,
        cost=None if scheduling_class.work.is_guess else price.total,
        grid_g_per_kwh=price.grid_g_per_kwh,
        grid_problem=_grid_problem(subject),
        success_ms=round(at_scored_length(estimate, scheduling_class).total_ms(0.0)),
        staging_ms=round(estimate.transfer_ms),
        saturated=fitting.format_count(saturated, "saturated node") if saturated else "",
        forecast="; ".join(
            _FORECASTS[f.name].format(f.value) for f in factors if f.value and f.name in _FORECASTS
        ),
    )


def _grid_problem(s: FilterInput) -> str:
    grid = s.member.grid
    if grid is None or s.scheduling_class.objective is not Objective.CARBON:
        return ""
    now_ms = s.facts.now.utc_ms
    return "" if grid.at(now_ms) else f"grid data {grid.describe(now_ms)}"


def _factors(
    scheduling_class: SchedulingClass, s: FilterInput, options: Sequence[VariantOption]
) -> tuple[Weight, ...]:
    facts = s.facts
    summary = s.member.summary
    free = max(option.free for option in options)
    requests = (scheduling_class.requests[option.variant] for option in options if option.node)
    capacity = max((fitting.capacity_units(r, s.member.classes) for r in requests), default=0.0)
    assert capacity >= 0 <= free, "unit counts cannot be negative"
    reliability = facts.history.reliability(s.region, scheduling_class.kind, facts.now.utc_ms)
    bandwidth, gravity_assumed = bandwidth_of(s.region, facts)
    transfer_bytes = bytes_to_move(scheduling_class.inputs, s.region)
    warm_ms = staging_ms(scheduling_class.inputs, s.region, bandwidth)
    uncached = tuple(changed(item, cached=()) for item in scheduling_class.inputs)
    saved_ms = staging_ms(uncached, s.region, bandwidth) - warm_ms
    gravity = float(weights.gravity(warm_ms, float(scheduling_class.work.ms)))
    health = summary.health if summary is not None else 0.0
    available = float(weights.available_units(free, float(s.member.inflight), capacity))
    pressure = s.member.pressure(devices=scheduling_class.uses_devices)
    factor = reliability.share * health * gravity * weights.headroom(pressure.saturation)
    return (
        Weight("free_units", free),
        Weight("in_flight", float(s.member.inflight)),
        Weight("capacity", capacity),
        Weight("success", reliability.share, not any(reliability)),
        Weight("health", health),
        Weight("gravity", gravity, gravity_assumed and transfer_bytes > 0),
        *([Weight("cache_saves", saved_ms / 1000)] if saved_ms else []),
        Weight("saturation", pressure.saturation),
        Weight("reclaim_risk", pressure.reclaim_risk),
        Weight("weight", available * factor),
    )


def why_waiting(verdicts: Sequence[Verdict]) -> tuple[WaitReason, str]:
    """Return the wait reason and message, from the region that is closest to feasible."""
    if not verdicts:
        return WaitReason.NO_MATCHING_REGION, "no region is connected"
    if any(v.feasible for v in verdicts):
        return WaitReason.NO_CAPACITY, "every region that can run it is full"
    best = min(verdicts, key=_distance)
    assert best.reason is not None, "an infeasible region has a reason"
    return best.reason, f"{best.region}: {describe(best)}"


_NEAREST_FIRST = (
    WaitReason.STALE,
    WaitReason.NO_CAPACITY,
    WaitReason.LATENCY,
    WaitReason.BUDGET,
    WaitReason.NO_MATCHING_REGION,
    WaitReason.RESIDENCY,
)


def _distance(v: Verdict) -> tuple[int, int, bool, bool, str]:
    """Return a sort key: the number of failed filters, then how hard the failure is to fix."""
    assert v.reason is not None, "an infeasible region has a reason"
    failed = [check.name for check in v.checks if not check.passed]
    # The user already knows why the task does not run in a region that its placement excludes.
    is_excluded = "placement" in failed
    is_lasting = all(check.reason is not CheckReason.UNAVAILABLE_NODES for check in v.checks)
    return len(failed), _NEAREST_FIRST.index(v.reason), is_excluded, is_lasting, v.region


def describe(v: Verdict) -> str:
    """Format the failed checks of a verdict."""
    return ", ".join(f"{c.name}: needs {c.need}, has {c.have}" for c in v.checks if not c.passed)
