"""Score the offers for one scheduling class (docs/reference/routing.md).

    score = wait + transfer + run + lost work + destroyed work + penalty - home bonus

Plans, offer rounds and runs that leave a queue all get their numbers here.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing import fitting
from federation.domain.routing.duration import TimeEstimate, at_scored_length
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.latency import round_trip
from federation.domain.routing.lending import is_home
from federation.domain.routing.quote import Quote, quote_class
from federation.domain.routing.ranking import REROUTE_MS, SATURATED_SLOWDOWN, WAIT_LIMIT_MS, rank
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.speeds import MAX_ESTIMATE_MS, on_model
from federation.domain.routing.variants import estimate_variant
from intertie.base.values import changed
from intertie.billing.pricing.prices import MAX_QUOTE_NANOS
from intertie.model.decision import OfferPart, Score
from intertie.model.spec import Objective
from intertie.model.task import Run
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.rules.scheduling.settings import RouterWeights
from serverlib.model.federation_session import Offer

HOME_BONUS_MS = 10 * MINUTE_MS
RESUBMIT_MS = 2 * HOUR_MS
"""What it costs if a task uses up its attempts, so that someone must submit it again."""
_REPEATED_FAILURE = 0.5
"""The assumed chance that a region fails the last attempt, after it has failed the one before."""

RegionOffer = tuple[str, Offer]
_Known = tuple[TimeEstimate, Quote]


class Scorer:
    """Scores offers at one moment. It keeps its estimates, so it must not outlive an event.

    `free_units` returns how many tasks fit into what a region has free, going by its summary.
    """

    def __init__(
        self,
        scheduling_class: SchedulingClass,
        members: Mapping[str, FleetMember],
        facts: RoutingInputs,
        weights: RouterWeights,
        free_units: Callable[[str], float] = lambda _: 0,
    ) -> None:
        self._class = scheduling_class
        self._members = members
        self._facts = facts
        self._weights = weights
        self._free_units = free_units
        self._can_move = scheduling_class.moves_for_speed and facts.timing.savings_delay_ms > 0
        self._known: dict[tuple[str, int], _Known] = {}

    def rank(self, offers: Iterable[RegionOffer], waited_ms: int = 0) -> list[OfferPart]:
        """Split offers into the units that start now and those that wait, and sort them.

        Args:
            offers: The offers with their regions. Those that name no start time are left out.
            waited_ms: How long the task has waited. An estimated wait counts as at least this long,
                so a region that keeps promising an early start cannot hold the task for ever.
        """
        # Among equal offers the region with most free resources wins, which spreads the load.
        useful = sorted(filter(_names_start, offers), key=self._by_free_units)
        parts = (part for each in useful for part in self._parts(*each, waited_ms))
        return rank(parts, self._class.objective)

    def staying(
        self, run: Run, wait_ms: int = 0, waited_ms: int = 0, transfer_ms: int | None = 0
    ) -> OfferPart:
        """Score a run where it is. `transfer_ms` is what it has left to copy, or None for all."""
        member = on_model(self._members[run.region], run.device_model)
        variant = max(run.variant, 0)
        _, estimate = estimate_variant(self._class, variant, member, self._facts)
        if transfer_ms is not None:
            estimate = changed(estimate, transfer_ms=transfer_ms, resume_ms=0)
        price = quote_class(self._class, variant, member, self._facts, estimate.run_ms)
        (part,) = self._parts(run.region, assumed_offer(variant, wait_ms), 0, (estimate, price))
        return (
            changed(part, wait_limit_ms=self._wait_limit_in_queue(waited_ms)) if wait_ms else part
        )

    def _by_free_units(self, region_offer: RegionOffer) -> tuple[float, str]:
        region, _ = region_offer
        return self._members[region].inflight - self._free_units(region), region

    def _look_up(self, region: str, variant: int) -> _Known:
        if (region, variant) not in self._known:
            member = self._members[region]
            _, estimate = estimate_variant(self._class, variant, member, self._facts)
            price = quote_class(self._class, variant, member, self._facts, estimate.run_ms)
            self._known[region, variant] = estimate, price
        return self._known[region, variant]

    def _parts(
        self, region: str, offer: Offer, waited_ms: int, known: _Known | None = None
    ) -> Iterator[OfferPart]:
        variant = max(offer.variant, 0)
        estimate, price = known or self._look_up(region, variant)
        base = self._base_part(region, offer, estimate, price)
        slowdown = SATURATED_SLOWDOWN if offer.saturated else 1.0
        estimate = at_scored_length(estimate, self._class, slowdown)
        left = next(
            (each for each in self._class.earlier.left_queues if each.region == region), None
        )
        before_ms = left.waited_ms if left is not None else 0
        # A queue can have emptied since the task left it, so a promise to start is believed once
        # more. The task's own home has no reason to lie.
        is_doubted = self._class.has_left_twice(region) and not base.is_home
        min_wait_ms = before_ms if is_doubted else 0
        units_now = min(offer.units_now, offer.units)
        if units_now:
            yield self._scored(changed(base, units=units_now), estimate, min_wait_ms, 0)
        if units_now and units_now == offer.units:
            return
        slots = fitting.capacity_units(self._class.requests[variant], self._members[region].classes)
        queued = changed(
            base,
            units=offer.units - units_now,
            wait_ms=offer.known_wait_ms or offer.expected_wait_ms or max(1, round(estimate.run_ms)),
            preempts=offer.preempts > 0,
            wait_limit_ms=self._wait_limit_in_queue(waited_ms),
            interval_ms=max(1, round(estimate.run_ms / max(1.0, slots))),
        )
        if queued.preempts:
            wait_ms = max(queued.wait_ms, min_wait_ms)
            yield self._scored(queued, estimate, wait_ms, offer.destroyed_ms)
        else:
            yield self._scored(queued, estimate, max(queued.wait_ms, before_ms + waited_ms), 0)

    def _wait_limit_in_queue(self, waited_ms: int) -> int | None:
        if self._class.has_outwaited_preference(waited_ms + REROUTE_MS):
            return 0
        return WAIT_LIMIT_MS if self._class.work.is_guess or self._can_move else None

    def _base_part(
        self, region: str, offer: Offer, estimate: TimeEstimate, price: Quote
    ) -> OfferPart:
        """Return what the units that start now have in common with those that wait."""
        scheduling_class = self._class
        origin, budget = scheduling_class.origin, scheduling_class.budget.total
        rtt = origin and round_trip(origin, region, self._facts.latencies)
        grid = price.grid_g_per_kwh
        hours = estimate.run_ms / HOUR_MS * scheduling_class.relative_size(offer.variant)
        pressure = self._members[region].pressure(devices=scheduling_class.uses_devices)
        is_preferred = region in scheduling_class.placement.prefer and not offer.saturated
        # The quote leaves out staging, but a run pays for the time of a long copy.
        billed_ms = max(0, estimate.transfer_ms - (offer.staging_allowance_ms or 0))
        staging_nanos = price.per_hour.total_nanos * billed_ms / HOUR_MS if price.per_hour else 0
        return OfferPart(
            region=region,
            variant=max(offer.variant, 0),
            units=0,
            wait_ms=0,
            cost_nanos=min(price.nanos + round(staging_nanos), MAX_QUOTE_NANOS),
            over_budget_nanos=max(0, price.nanos - budget.total_nanos) if budget else 0,
            saturated=bool(offer.saturated),
            saturation=pressure.saturation,
            carbon_g_per_kw=None if grid is None else grid * hours,
            rtt_ms=rtt.p95_ms if rtt else None,
            is_home=is_home(scheduling_class, region, self._members[region].terms),
            is_preferred=is_preferred and not scheduling_class.has_left_twice(region),
            is_speed_guessed=estimate.is_speed_guessed and not self._can_move,
            wait_limit_ms=WAIT_LIMIT_MS if scheduling_class.work.is_guess else None,
            has_checkpoint=region == scheduling_class.checkpoint_region,
        )

    def _scored(
        self, part: OfferPart, estimate: TimeEstimate, wait_ms: int, destroyed_ms: int
    ) -> OfferPart:
        scheduling_class, weights = self._class, self._weights
        failure = estimate.failure_probability
        if part.region == scheduling_class.earlier.failed_in:
            failure = max(failure, _REPEATED_FAILURE)
        gives_up = failure**scheduling_class.attempts
        # Only the score assumes hours for work of unknown length. A deadline is the user's own.
        plain, _ = self._look_up(part.region, part.variant)
        miss = plain.miss_probability(wait_ms, scheduling_class.deadline_ms)
        over_budget = part.over_budget_nanos / max(1, part.cost_nanos)
        penalty = weights.risk_penalty * miss + weights.budget_penalty * over_budget
        lost_ms = estimate.lost_ms
        if scheduling_class.objective is not Objective.TIME:
            lost_ms += gives_up * RESUBMIT_MS
        score = Score(
            wait_ms=min(wait_ms, MAX_ESTIMATE_MS),
            transfer_ms=round(estimate.transfer_ms + estimate.resume_ms),
            run_ms=math.ceil(estimate.run_ms * estimate.overhead),
            lost_ms=round(lost_ms),
            destroyed_ms=destroyed_ms,
            penalty_ms=round(penalty * scheduling_class.work.ms * estimate.run_ms / plain.run_ms),
            bonus_ms=HOME_BONUS_MS if part.is_home else 0,
            is_run_assumed=scheduling_class.work.is_guess,
        )
        return changed(
            part,
            score=score,
            expected_ms=min(score.finish_ms, MAX_ESTIMATE_MS),
            success=1.0 - failure,
            failure_probability=gives_up,
            deadline_miss_probability=miss,
        )


def _names_start(region_offer: RegionOffer) -> bool:
    """Return whether an offer has units, or says when the region could start one."""
    _, offer = region_offer
    return bool(offer.units or offer.expected_wait_ms or offer.known_wait_ms)


def assumed_offer(variant: int, wait_ms: int = 0) -> Offer:
    """Return an offer of one unit for a region that was not asked."""
    return Offer(
        id="",
        units=1,
        units_now=int(not wait_ms),
        expected_wait_ms=wait_ms,
        hold_ms=0,
        incarnation="",
        variant=variant,
    )
