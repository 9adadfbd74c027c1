"""The order in which offers are taken: the expected time to success first, price only to break ties
(routing.md), unless the task's objective says otherwise.

    success   E / S + over budget + lost or late    S: share that is expected to succeed
    time      E     + over budget + lost or late
    cost      the quote, then E

An offer is ranked in two lots: what starts now, and what would wait there first. Values within two
percent of each other are a tie.
"""

import math
from collections.abc import Iterable

from intertie.model.decision import OfferPart
from intertie.model.spec import Objective

LAMBDA = 0.5
"""What a unit of cost over the budget weighs, as a share of the work's own time."""
MU = 10.0
"""What a lost task or a missed deadline weighs, if it is certain: multiples of the work's time."""
_STEP = math.log(1.02)

PATIENCE_MS = 10_000
"""Longest queue at a region that is better than to look again: about as long as the looking takes.
"""


def bearable(lots: Iterable[OfferPart], asked: int) -> list[OfferPart]:
    """The lots worth taking, of so many regions that were asked.

    A task that is bound to a long queue cannot take the room that comes free elsewhere first; one
    that waits at the federation can. What only one region can take may as well wait there.
    """
    assert asked >= 0, "regions are counted"
    return [lot for lot in lots if asked < 2 or lot.wait_ms <= PATIENCE_MS]


def ranked(lots: Iterable[OfferPart], objective: Objective, work_ms: int) -> list[OfferPart]:
    """The lots, the best first."""
    return sorted(lots, key=lambda lot: key_of(lot, objective, work_ms))


def key_of(lot: OfferPart, objective: Objective, work_ms: int) -> tuple[float, ...]:
    """What a lot is compared by; less is better. The last part makes the order total."""
    score = score_ms(lot, objective, work_ms)
    name = float(int.from_bytes(lot.region.encode()[:6].ljust(6, b"\0")))
    if objective is Objective.COST:
        return (float(lot.cost_nanos), _step(score), -float(lot.units), name)
    return (_step(score), float(lot.cost_nanos), -float(lot.units), name)


def score_ms(lot: OfferPart, objective: Objective, work_ms: int) -> float:
    """What a lot costs in time, with what is feared of it."""
    assert work_ms > 0, "work takes time"
    assert 0.0 <= lot.success <= 1.0, "a share of runs"
    assert 0.0 <= lot.deadline_miss_probability <= 1.0, "a probability"
    ahead = float(max(lot.expected_ms, 1))
    if objective is Objective.SUCCESS:
        ahead /= max(lot.success, 1e-3)
    over = (
        LAMBDA * work_ms * (lot.over_budget_nanos / lot.cost_nanos) if lot.cost_nanos > 0 else 0.0
    )
    return ahead + over + MU * work_ms * (lot.deadline_miss_probability + lot.failure_probability)


def _step(value: float) -> float:
    return float(round(math.log(max(value, 1.0)) / _STEP))
