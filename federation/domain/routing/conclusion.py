"""Explain a choice of region: the score of each region, and one sentence on what has decided."""

from collections.abc import Mapping, Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.off_peak import best_regions
from federation.domain.routing.ranking import (
    MEASURES,
    REROUTE_MS,
    TIE,
    first_choice,
    is_equal,
    is_free_home,
    max_wait_ms,
    without_guess,
)
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import RegionOffer, Scorer, assumed_offer
from federation.domain.routing.variants import waits_for_best
from intertie.base.values import changed
from intertie.model.decision import OfferPart
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.spec import Objective
from intertie.model.task import Plan, Verdict
from intertie.model.units import format_estimate, format_millis

_MUCH_SLOWER = 2
_BEST_BY = {
    Objective.COST: "the cheapest",
    Objective.CARBON: "the greenest",
    Objective.LATENCY: "the nearest",
}


def with_scores(
    plan: Plan,
    scheduling_class: SchedulingClass,
    scorer: Scorer,
    offers: Sequence[RegionOffer],
    members: Mapping[str, FleetMember],
    facts: RoutingInputs,
    waited_ms: int = 0,
) -> Plan:
    """Add the scores, the region that an offer round would choose, and the reason to a plan."""
    ranked = scorer.rank(offers, waited_ms)
    feasible = {v.region: v for v in plan.verdicts if v.feasible}
    unknown = feasible.keys() - {part.region for part in ranked}
    stand_ins = [(r, assumed_offer(feasible[r].variant, UNKNOWN_WAIT_MS)) for r in sorted(unknown)]
    plan = with_parts(plan, [*ranked, *(scorer.rank([each])[0] for each in stand_ins)])
    if wanted := awaited_regions(scheduling_class, plan.verdicts, members, facts, waited_ms):
        idle = [part.region for part in ranked if not part.wait_ms]
        idle += [region for region in sorted(unknown) if feasible[region].units_now]
        others = [region for region in idle if region not in wanted]
        ranked = [part for part in ranked if part.region in wanted]
        if others and all(part.wait_ms for part in ranked):
            limit = format_millis(scheduling_class.placement.spill_after)
            return changed(
                plan,
                chosen=ranked[0].region if ranked else "",
                conclusion=f"It waits up to {limit} for {', '.join(sorted(wanted))}, because "
                "`placement.spill_after` asks for that.",
                remedy=f"{others[0]} could start it now. To start now, remove "
                "`placement.spill_after`.",
            )
    if not ranked:
        waits = "It waits, because no region can start it now." if feasible else ""
        return changed(plan, conclusion=waits)
    return changed(
        plan,
        chosen=first_choice(ranked).region,
        conclusion=conclusion(ranked, scheduling_class.objective),
        warnings=(*plan.warnings, *slow_device_advice(ranked, members)),
    )


def awaited_regions(
    scheduling_class: SchedulingClass,
    verdicts: Sequence[Verdict],
    members: Mapping[str, FleetMember],
    facts: RoutingInputs,
    waited_ms: int,
) -> set[str]:
    """Return the only regions that are asked until `spill_after` has passed, if there are such."""
    if waited_ms >= scheduling_class.placement.spill_after:
        return set()
    feasible = [v.region for v in verdicts if v.feasible]
    if waits_for_best(scheduling_class):
        return set(best_regions(scheduling_class, (members[each] for each in feasible), facts))
    return set(feasible) & set(scheduling_class.placement.prefer)


def slow_device_advice(
    ranked: Sequence[OfferPart], members: Mapping[str, FleetMember]
) -> list[str]:
    """Say how to ask for a fast device, if a task takes a much slower one so as not to wait."""
    chosen = first_choice(ranked)
    fast = min(ranked, key=lambda part: part.score.run_ms)
    slowdown = chosen.score.run_ms / max(1, fast.score.run_ms)
    is_passed_over = chosen.score.is_run_assumed and fast.score.wait_ms > max_wait_ms(fast, chosen)
    if slowdown < _MUCH_SLOWER or not is_passed_over or chosen.variant != fast.variant:
        return []
    if fast.region not in members:
        return []
    models = sorted({node.model for node in members[fast.region].classes if node.model})
    return [
        (
            f"it starts now in {chosen.region}, where it runs {slowdown:.2g} times as long as on "
            f"the {' or '.join(models)} of {fast.region}. To wait for a fast device, set "
            "`resources.accelerators.model`, or state a long `estimate.duration`."
        )
    ]


def with_parts(plan: Plan, ranked: Sequence[OfferPart]) -> Plan:
    """Give each verdict the score of its region's best offer part."""
    scores = {part.region: part.score for part in reversed(ranked)}
    verdicts = (changed(v, score=scores.get(v.region)) for v in plan.verdicts)
    return changed(plan, verdicts=tuple(verdicts))


def past_conclusion(ranked: Sequence[OfferPart], region: str, objective: Objective) -> str:
    """Say why a task went to a region, from the offer parts of the decision that sent it there."""
    ahead = ranked[: [part.region for part in ranked].index(region)]
    if ahead and first_choice(ranked).region != region:
        return f"It went to {region}, because earlier tasks took what {ahead[0].region} offered."
    return f"It went to {region}. The router's reason was: {_reason(ranked, objective)}."


def conclusion(ranked: Sequence[OfferPart], objective: Objective) -> str:
    """Return a sentence such as "It waits for home, because ...", or "" without any offer."""
    if not ranked:
        return ""
    chosen = first_choice(ranked)
    verb = "waits for" if chosen.wait_ms and not chosen.preempts else "goes to"
    place = f"its home {chosen.region}" if chosen.is_home else chosen.region
    return f"It {verb} {place}, because {_reason(ranked, objective)}."


def _reason(ranked: Sequence[OfferPart], objective: Objective) -> str:
    """Compare the chosen offer with the one that the reader would have expected."""
    best = first_choice(ranked)
    if best.region != ranked[0].region:
        return f"it keeps its rights there, and can still move when {ranked[0].region} is free"
    rival = _rival(best, ranked, objective)
    if rival is None and best.wait_ms and not best.preempts:
        return "no region can start it now"
    if rival is None:
        return "no other region can take it now"
    measure = MEASURES.get(objective)
    if best.is_preferred and not rival.is_preferred:
        return "its placement prefers that region"
    if measure is not None and measure(best) * (1 + TIE) < measure(rival):
        return f"that is {_BEST_BY[objective]} region that can take it"
    if rival.wait_ms and rival.is_preferred and not best.is_preferred:
        return f"the preferred region, {rival.region}, cannot start it now"
    if rival.wait_ms and measure is not None and measure(rival) < measure(best):
        return f"{_BEST_BY[objective]} region, {rival.region}, cannot start it now"
    return _score_reason(best, rival)


def _score_reason(best: OfferPart, rival: OfferPart) -> str:
    if best.score.total_ms > rival.score.total_ms and not is_equal(best, rival):
        if is_free_home(best) and without_guess(rival, best) != rival:
            return f"only a data sheet says that {rival.region} is faster"
        if best.score.destroyed_ms and rival.wait_ms:
            return f"{rival.region} cannot start it at once"
        if rival.score.wait_ms > max_wait_ms(rival, best):
            delay = format_estimate(rival.score.wait_ms + rival.score.transfer_ms)
            why = "its length is unknown" if best.score.is_run_assumed else "it can move later"
            why = why if rival.wait_limit_ms else "`placement.spill_after` has passed"
            return f"{why}, and a start in {rival.region} would take {delay}"
    is_sooner = best.score.delay_ms < rival.score.delay_ms - REROUTE_MS
    if is_equal(best, rival) and not (is_sooner and best.score.is_run_assumed):
        return _tie_reason(best, rival)
    return _largest_difference(best, rival)


def _rival(best: OfferPart, ranked: Sequence[OfferPart], objective: Objective) -> OfferPart | None:
    """Return the offer that the reader would have expected instead of `best`, if there is one."""
    others = [part for part in ranked if part.region != best.region]
    free = [part for part in others if not part.wait_ms]
    if best.wait_ms and not best.preempts:
        return next(iter(free), None)
    preferred = [part for part in others if part.is_preferred]
    if objective in MEASURES and not preferred:
        return min(others, key=MEASURES[objective], default=None)
    homes = [part for part in others if part.is_home]
    return next(iter(preferred or homes or free or others), None)


def _tie_reason(best: OfferPart, rival: OfferPart) -> str:
    same = f"{rival.region} would take about as long"
    if rival.preempts and not best.preempts and not rival.is_home:
        return f"{same}, and would have to stop other runs"
    if best.rtt_ms is not None and (rival.rtt_ms is None or best.rtt_ms < rival.rtt_ms):
        return f"{same}, and is farther from the task's origin"
    if best.has_checkpoint and not best.is_home:
        return f"{same}, and does not have its checkpoint"
    if best.cost_nanos < rival.cost_nanos and not best.is_home:
        return f"{same}, and costs more"
    return "no region is expected to finish it clearly sooner"


def _largest_difference(best: OfferPart, rival: OfferPart) -> str:
    own = best.score
    other = rival.score
    there = rival.region
    wait = f"it would wait {format_estimate(other.wait_ms)} in {there}"
    if other.wait_ms >= UNKNOWN_WAIT_MS:
        wait = f"{there} is full until a workspace or a service stops"
    elif other.wait_ms > rival.wait_ms:
        wait = f"it has already waited {format_estimate(other.wait_ms)} for {there}"
    run = f"it would run for {format_estimate(other.run_ms)} in {there}"
    run += f", instead of {format_estimate(own.run_ms)}"
    if rival.saturated and not best.saturated:
        run = f"the free nodes of {there} are saturated, which would slow it down"
    elif own.is_run_assumed:
        run = f"it would run {other.run_ms / max(1, own.run_ms):.2g} times as long in {there}"
    transfer = format_estimate(other.transfer_ms)
    lost = format_estimate(other.lost_ms)
    destroyed = format_estimate(other.destroyed_ms)
    reasons = {
        wait: other.wait_ms - own.wait_ms,
        f"a copy of its data to {there} would take {transfer}": other.transfer_ms - own.transfer_ms,
        run: other.run_ms - own.run_ms,
        f"failures and reclaims in {there} would cost it about {lost}": other.lost_ms - own.lost_ms,
        f"a start in {there} would destroy unsaved work of others, worth {destroyed} of this "
        "task's time": other.destroyed_ms - own.destroyed_ms,
        f"it could miss its deadline or its budget in {there}": other.penalty_ms - own.penalty_ms,
    }
    reason = max(reasons, key=reasons.__getitem__)
    if best.is_home and own.total_ms <= other.total_ms <= own.total_ms + own.bonus_ms:
        return f"{there} would finish it less than {format_estimate(own.bonus_ms)} sooner"
    return reason
