"""The router's work in the offer rounds of `bench.routing`. It also runs on the last release."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from federation.domain.routing import score
from intertie.model.spec import TaskSpec

Offer: Any = vars(score)["Offer"]
"""The two versions define it in different modules, and both import it there."""


def route(setup: Any, batch: Sequence[TaskSpec], max_units: int) -> int:
    """Route a batch with a `bench.routing.Setup`. Return how many tasks had an eligible region.

    A round is for up to `max_units` tasks of one class. Each region that it asks offers them all.
    """
    router, fleet = setup.router, setup.fleet
    routable = 0
    for scheduling_class, count in Counter(map(router.classes.of, batch)).items():
        for first in range(0, count, max_units):
            units = min(max_units, count - first)
            offer = Offer(
                id="o1",
                units=units,
                units_now=units,
                expected_wait_ms=0,
                hold_ms=1000,
                incarnation="i1",
            )
            asked = router.sample(scheduling_class, setup.now).asked
            if asked:
                scorer = router.scorer(scheduling_class, router.facts(setup.now))
                best = scorer.rank([(region, offer) for region in asked])[0]
                member = fleet.members[best.region]
                fleet.update(member, inflight=member.inflight + units)
                routable += units
    return routable
