"""The whole verdict of one region for one demand: every filter, every factor, what is expected.

What plan and explain print, and what the columns of `candidates` must agree with.
"""

from collections.abc import Iterator, Sequence

from federation.domain.regions.fleet import Member
from federation.domain.routing import fitting, weights
from federation.domain.routing.duration import Expected, bandwidth_of, closes_ms, expected
from federation.domain.routing.facts import Facts
from federation.domain.routing.filters import FILTERS, Subject, reason_of
from federation.domain.routing.latency import round_trip
from federation.domain.routing.lending import left_units
from federation.domain.routing.loss import lost_at
from federation.domain.routing.quote import Quote, quote
from federation.domain.routing.scheduling_class import SchedulingClass, bytes_to_move
from intertie.model.states import WaitReason
from intertie.model.task import Verdict, Weight


def verdict(scheduling_class: SchedulingClass, member: Member, facts: Facts) -> Verdict:
    """All filters and factors of one region for one demand."""
    summary = member.summary
    classes = summary.classes if summary is not None else ()
    variant, node = fitting.chosen(scheduling_class.shapes, classes)
    subject = Subject(scheduling_class, member, facts, variant, node)
    checks = tuple(row.check(subject) for row in FILTERS)
    failed = {check.name for check in checks if not check.passed}
    factors = _factors(subject)
    ahead = expected(scheduling_class, subject.region, node, facts, closes_ms(summary))
    price = _quote(subject, ahead)
    known = None
    if scheduling_class.latency is not None:
        known = round_trip(scheduling_class.latency, subject.region, facts.latencies)
    return Verdict(
        region=subject.region,
        feasible=not failed,
        checks=checks,
        weights=factors,
        units_now=int(factors[0].value),
        variant=variant,
        reason=reason_of(failed) if failed else None,
        rtt_p95_ms=known.p95_ms if known is not None else None,
        assumed=(*ahead.assumed, *_assumptions(factors)),
        per_hour=price.per_hour,
        cost=price.total,
        success_ms=round(ahead.total_ms(0.0)),
    )


def _quote(subject: Subject, ahead: Expected) -> Quote:
    shape = subject.scheduling_class.shapes[max(subject.variant, 0)]
    return quote(shape, subject.facts.prices.of(subject.region), ahead.run_ms)


def _factors(s: Subject) -> tuple[Weight, ...]:
    scheduling_class, facts, summary = s.scheduling_class, s.facts, s.member.summary
    free = capacity = 0.0
    if s.node is not None and summary is not None:
        shape = scheduling_class.shapes[s.variant]
        free = fitting.free_units(shape, summary.classes)
        if summary.lending is not None:
            free = min(free, left_units(shape, summary.lending))
        capacity = fitting.capacity_units(shape, summary.classes)
    assert capacity >= 0 <= free, "room is counted from nothing up"
    keeps = facts.history.keeps(s.region, scheduling_class.kind, facts.now.utc_ms)
    near, near_assumed = _near(s)
    bandwidth, pull_assumed = bandwidth_of(s.region, facts)
    moved = bytes_to_move(scheduling_class.inputs, s.region)
    pull = float(weights.gravity(float(moved), bandwidth, float(scheduling_class.work.ms)))
    health = summary.health if summary is not None else 0.0
    room = float(weights.room(free, float(s.member.inflight), capacity))
    return (
        Weight("free_units", free),
        Weight("in_flight", float(s.member.inflight)),
        Weight("capacity", capacity),
        Weight("success", keeps.low, keeps.assumed),
        Weight("health", health),
        Weight("nearness", near, near_assumed),
        Weight("gravity", pull, pull_assumed and moved > 0),
        Weight("lost", lost_at(keeps, scheduling_class), keeps.assumed),
        Weight("weight", room * float(weights.factor(keeps.low, health, near, pull))),
    )


def _near(s: Subject) -> tuple[float, bool]:
    bound = s.scheduling_class.latency
    if bound is None:
        return 1.0, False
    known = round_trip(bound, s.region, s.facts.latencies)
    if known is None:
        return weights.L_LEAST, True
    return float(weights.nearness(known.p95_ms, float(bound.max_rtt))), False


def _assumptions(factors: Sequence[Weight]) -> Iterator[str]:
    """What is assumed, in words; `lost` rests on what `success` does."""
    for factor in factors:
        if factor.assumed and factor.name != "lost":
            why = ", for no such run has ended there" if factor.name == "success" else ""
            yield f"{factor.name} {factor.value:.3g}{why}"


def why_waiting(verdicts: Sequence[Verdict]) -> tuple[WaitReason, str]:
    """Why nothing can take a task: what keeps it from the region that is nearest to taking it."""
    if not verdicts:
        return WaitReason.NO_MATCHING_REGION, "no region is connected"
    if any(v.feasible for v in verdicts):
        return WaitReason.NO_CAPACITY, "every region that may and can run it is full"
    best = min(verdicts, key=_distance)
    assert best.reason is not None, "a region that cannot has a reason"
    return best.reason, f"{best.region}: {describe(best)}"


_NEAREST_FIRST = (
    WaitReason.STALE,
    WaitReason.NO_CAPACITY,
    WaitReason.LATENCY,
    WaitReason.BUDGET,
    WaitReason.NO_MATCHING_REGION,
    WaitReason.RESIDENCY,
)


def _distance(v: Verdict) -> tuple[int, int, str]:
    """How far a region is from taking a task: by how many filters keep it out, then by which."""
    assert v.reason is not None, "a region that cannot has a reason"
    failed = sum(not check.passed for check in v.checks)
    return failed, _NEAREST_FIRST.index(v.reason), v.region


def describe(v: Verdict) -> str:
    """The checks that fail, for people."""
    return ", ".join(f"{c.name}: needs {c.need}, has {c.have}" for c in v.checks if not c.passed)
