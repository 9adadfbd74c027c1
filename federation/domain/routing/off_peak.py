"""Find a cheaper or greener start time for a task that has a deadline (docs/billing/tariffs.md).

The cost of a run is piecewise linear in its start time. The best run therefore starts or ends when
a period of a tariff changes, and only those start times are compared.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import islice

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing import fitting
from federation.domain.routing.duration import estimate_time
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.latency import round_trip
from federation.domain.routing.quote import Quote, quote_class
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.speeds import expected_node, stated_run_ms
from federation.domain.routing.variants import best_variant
from intertie.base.values import Value
from intertie.model.days import day_of
from intertie.model.spec import Objective
from intertie.model.states import WaitReason
from intertie.model.task import Wait

NEAR_BEST = 1.05
"""Scores up to this multiple of the lowest count as equally good."""
SAFETY_FACTOR, SAFETY_MS = 1.5, 60_000
"""A task starts while this multiple of its expected time, plus this time, is still left."""
_HORIZON_MS = 7 * 24 * 3_600_000
"""Tariffs repeat weekly, so a longer wait gains nothing."""
_MAX_CHANGES = 48
"""Only the next changes of a tariff are compared. That is a day of half hours."""


class StartOption(Value, frozen=True):
    """A possible start of a run, with its quote, and the time before the deadline that it needs."""

    score: float
    at_ms: int
    region: str
    quote: Quote
    needed_ms: int


def may_wait(scheduling_class: SchedulingClass, facts: RoutingInputs) -> bool:
    """Return whether a class accepts a later start, and any tariff depends on the time."""
    is_flexible = scheduling_class.objective in (Objective.COST, Objective.CARBON)
    return is_flexible and bool(scheduling_class.deadline_ms) and facts.prices.has_periods


def possible_starts(
    scheduling_class: SchedulingClass,
    member: FleetMember,
    facts: RoutingInputs,
    horizon_ms: int = 0,
) -> Iterator[StartOption]:
    """Yield a region's start now, and the later ones that may be best. A lower score is better."""
    region, now_ms = member.hello.region, facts.now.utc_ms
    variant = 0
    if len(scheduling_class.requests) > 1:
        variant = best_variant(scheduling_class, member, facts).variant
    single = scheduling_class.of_variant(variant)
    node = fitting.first_fit(single.requests[0], member.classes)
    estimate = estimate_time(single, member, node and expected_node(single, member, facts), facts)
    # A guessed or learned speed must not use up the time that the user has said it needs.
    longest_ms = max(estimate.total_ms(0), stated_run_ms(single, node))
    needed_ms = round(SAFETY_FACTOR * longest_ms) + SAFETY_MS
    if scheduling_class.work.is_guess:
        unknown_ms = scheduling_class.total_timeout_ms or scheduling_class.deadline_ms // 2
        needed_ms = max(needed_ms, unknown_ms + SAFETY_MS)
    run_ms, times = round(estimate.run_ms), {now_ms}
    if horizon_ms:
        schedule = facts.prices.of(region, scheduling_class.price_epoch).schedule
        for shift_ms in (0, run_ms):  # The run starts at a change, or ends at one.
            first_ms = now_ms + shift_ms
            changes = schedule.split(first_ms, first_ms + horizon_ms + 1)
            times.update(change_ms - shift_ms for change_ms, _, _ in islice(changes, _MAX_CHANGES))
    for at_ms in sorted(times):
        quote = quote_class(scheduling_class, variant, member, facts, estimate.run_ms, at_ms)
        score: float = quote.nanos
        if scheduling_class.objective is Objective.CARBON:
            score = math.inf if quote.grid_g_per_kwh is None else quote.grid_g_per_kwh * run_ms
            score *= scheduling_class.relative_size(variant)
        elif scheduling_class.objective is Objective.LATENCY and scheduling_class.origin:
            rtt = round_trip(scheduling_class.origin, region, facts.latencies)
            score = rtt.p95_ms if rtt else math.inf
        elif scheduling_class.objective is not Objective.COST:
            score = estimate.total_ms(0)
        yield StartOption(score, at_ms, region, quote, needed_ms)


def best_regions(
    scheduling_class: SchedulingClass, members: Iterable[FleetMember], facts: RoutingInputs
) -> set[str]:
    """Return the regions in which a start now is about the best for the objective."""
    starts = [next(possible_starts(scheduling_class, member, facts)) for member in members]
    best = min((start.score for start in starts), default=0)
    return {start.region for start in starts if start.score <= best * NEAR_BEST}


class StartTimes:
    """The possible starts of a scheduling class at its feasible regions, `members`."""

    def __init__(
        self,
        scheduling_class: SchedulingClass,
        members: Iterable[FleetMember],
        facts: RoutingInputs,
    ) -> None:
        self._objective, self._now_ms = scheduling_class.objective, facts.now.utc_ms
        members = list(members)
        members = [
            m for m in members if m.hello.region in scheduling_class.placement.prefer
        ] or members
        horizon_ms = min(scheduling_class.deadline_ms, _HORIZON_MS)
        starts = [
            s for m in members for s in possible_starts(scheduling_class, m, facts, horizon_ms)
        ]
        starts.sort(key=lambda start: (start.score, start.at_ms, start.region))
        self._now = next((start for start in starts if start.at_ms == self._now_ms), None)
        score_now = self._now.score if self._now else 0
        self._later = [
            s for s in starts if s.at_ms > self._now_ms and s.score * NEAR_BEST < score_now
        ]

    def best(self, left_ms: int) -> StartOption | None:
        """Return the start to wait for, or None to start now. `left_ms` is until the deadline."""
        end_ms = self._now_ms + left_ms
        return next((s for s in self._later if s.at_ms + s.needed_ms <= end_ms), None)

    def wait_for(self, start: StartOption) -> Wait:
        """Describe the wait for a result of `best`."""
        assert self._now is not None, "a later start is compared with one now"
        hours = "cheaper"
        then = str(start.quote.total)
        now = str(self._now.quote.total)
        if self._objective is Objective.CARBON:
            factors = (each.quote.grid_g_per_kwh for each in (start, self._now))
            hours = "greener"
            then, now = ("unknown" if f is None else f"{f:.0f} g CO2e/kWh" for f in factors)
        hour, minute = divmod(start.at_ms // 60_000 % 1440, 60)
        when = f"{day_of(start.at_ms)} {hour:02}:{minute:02} UTC"
        return Wait(
            reason=WaitReason.OFF_PEAK,
            detail=f"waits for {hours} hours: {then} at {start.region} from {when}, instead of "
            f"{now} at {self._now.region} now",
            since_ms=self._now_ms,
            next="looks for a region",
            next_ms=start.at_ms,
        )
