"""Rank offers by the task's objective (docs/reference/routing.md).

    success   E / S + penalties, then the quote     E: expected time; S: success rate
    time      E + penalties, then the quote
    cost      the quote, then E + penalties
    carbon    the emissions for each kW (unknown last), then as for cost

The penalties are for exceeding the budget, missing the deadline and losing the task. An offer has
two parts that are ranked separately: units that start now, and units that would be queued. Scores
within 2% of each other are equal.
"""

import math
from collections.abc import Iterable

from intertie.model.decision import OfferPart
from intertie.model.spec import Objective
from intertie.rules.scheduling.settings import DEFAULT_WEIGHTS, RouterWeights

_STEP = math.log(1.02)

REROUTE_MS = 10_000
"""About how long it takes to route a task again. A run that will wait longer may be moved."""


def drop_long_waits(
    parts: Iterable[OfferPart], region_count: int, weights: RouterWeights = DEFAULT_WEIGHTS
) -> list[OfferPart]:
    """Drop the offer parts with a long wait, unless there is only one possible region.

    A task in a region's queue cannot use resources that become free elsewhere, but a task in the
    federation's queue can. A task that preempts waits only for a grace period.
    """
    assert region_count >= 0, "the number of regions cannot be negative"
    return [
        part
        for part in parts
        if region_count < 2 or part.wait_ms <= weights.max_queue_wait_ms or part.preempts
    ]


def rank(
    parts: Iterable[OfferPart],
    objective: Objective,
    work_ms: int,
    weights: RouterWeights = DEFAULT_WEIGHTS,
) -> list[OfferPart]:
    """Sort offer parts, best first. Saturated nodes come last."""
    ranked = sorted(
        parts, key=lambda part: (part.saturated, sort_key(part, objective, work_ms, weights))
    )
    if any(part.preempts for part in ranked):
        # Free resources cost nobody work, and a grace period is enforced, unlike an estimate.
        ranked.sort(key=lambda part: (part.wait_ms > 0, not part.preempts))
    return ranked


def sort_key(
    part: OfferPart, objective: Objective, work_ms: int, weights: RouterWeights
) -> tuple[float, ...]:
    """Return the sort key of an offer part. Lower is better. In a tie, free units go first."""
    score = score_ms(part, objective, work_ms, weights)
    name = float(int.from_bytes(part.region.encode()[:6].ljust(6, b"\0")))
    ties = (float(part.wait_ms > 0), part.saturation, -float(part.units), name)
    if objective is Objective.CARBON:
        carbon = math.inf if part.carbon_g_per_kw is None else part.carbon_g_per_kw
        return (carbon, float(part.cost_nanos), _step(score), *ties)
    if objective is Objective.COST:
        return (float(part.cost_nanos), _step(score), *ties)
    return (_step(score), float(part.cost_nanos), *ties)


def score_ms(part: OfferPart, objective: Objective, work_ms: int, weights: RouterWeights) -> float:
    """Return the expected time of an offer part, including penalties."""
    assert work_ms > 0, "the duration must be positive"
    assert 0.0 <= part.success <= 1.0, "the success rate must be between 0 and 1"
    assert 0.0 <= part.deadline_miss_probability <= 1.0, "a probability must be between 0 and 1"
    time_ms = float(max(part.expected_ms, 1))
    if objective is Objective.SUCCESS:
        time_ms /= max(part.success, 1e-3)
    budget_penalty = (
        weights.budget_penalty * work_ms * (part.over_budget_nanos / part.cost_nanos)
        if part.cost_nanos > 0
        else 0.0
    )
    return (
        time_ms
        + budget_penalty
        + weights.risk_penalty
        * work_ms
        * (part.deadline_miss_probability + part.failure_probability)
    )


def _step(value: float) -> float:
    return float(round(math.log(max(value, 1.0)) / _STEP))
