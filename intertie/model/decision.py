"""A decision of the router as it is kept, so that anybody can make it again and compare.

What was drawn follows from the weights and the seed; what was chosen follows from the lots. Neither
needs the state of the world at that time, which is gone.
"""

from intertie.values import Value


class Candidate(Value, frozen=True, kw_only=True):
    """A region that could be drawn: its weight, and the revision of the summary behind it.

    Of a large federation only the drawn ones are kept apart; a candidate without a region stands
    for all between two of them.
    """

    region: str
    weight: float
    incarnation: str = ""
    revision: int = 0


class OfferPart(Value, frozen=True, kw_only=True):
    """A part of an offer: units that start now, or units that would wait there first.

    `expected_ms` is the expected time to success, `deadline_miss_probability` the probability that
    a deadline is missed, `failure_probability` that the task uses up its attempts there, `success`
    the share of runs that is expected to succeed, `cost_nanos` the quote. `assigned_units` units
    were assigned.
    """

    region: str
    units: int
    wait_ms: int
    expected_ms: int
    success: float
    deadline_miss_probability: float = 0.0
    failure_probability: float = 0.0
    cost_nanos: int = 0
    over_budget_nanos: int = 0
    assigned_units: int = 0


class Decision(Value, frozen=True, kw_only=True):
    """One round of offers: who could be drawn, who was, what they offered in the order of choice.

    `inputs` names the revisions of prices, latencies, history and policy that it rested on.
    """

    id: str
    at_ms: int
    seed: int
    count: int
    objective: str
    work_ms: int
    inputs: str
    candidates: tuple[Candidate, ...]
    sampled: tuple[str, ...]
    offer_parts: tuple[OfferPart, ...] = ()
    units: int = 0
