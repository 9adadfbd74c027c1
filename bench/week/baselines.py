"""Baseline routers, each of which applies one rule to the same summaries as Intertie's router.

They use no offers and no history. A compliant baseline applies the residency and latency filters
first. A blind one ignores them.
"""

from collections.abc import Callable

from bench.week.region import Attempt
from bench.week.simulate import REPLICAS, Week
from bench.week.world import is_allowed, is_near


class BaselineRouter:
    """Sends each attempt to the region with the lowest score under one rule."""

    def __init__(self, week: Week, rule: str, *, compliant: bool) -> None:
        self._week = week
        self._rule: Callable[[Attempt, str], float] = getattr(self, f"_{rule}")
        self._lawful = compliant
        places = week.places
        self._free = [{n: float(places[n].devices) for n in places} for _ in REPLICAS]
        self._load = [dict.fromkeys(places, 0.0) for _ in REPLICAS]

    def route(self, attempt: Attempt) -> None:
        """Send an attempt to the region with the lowest score."""
        week, job = self._week, attempt.job
        names = [
            name
            for name, site in week.world.sites.items()
            if not self._lawful or (is_allowed(job, site) and is_near(job, site, week.world))
        ]
        if names:
            week.send(attempt, min(names, key=lambda name: (self._rule(attempt, name), name)))
        else:
            week.after(3_600.0, lambda: self.route(attempt))

    def on_summary(self, replica: int, name: str) -> None:
        """Record a region's free devices and load."""
        region = self._week.places[name]
        waiting = sum(attempt.job.devices for attempt in region.queue)
        self._free[replica][name] = float(region.free_devices)
        self._load[replica][name] = (
            region.devices - region.free_devices + waiting
        ) / region.devices

    def on_run_ended(
        self, replica: int, attempt: Attempt, name: str, run_s: float, good: bool
    ) -> None:
        """Do nothing; baselines keep no history."""

    def _random(self, _attempt: Attempt, _name: str) -> float:
        return self._week.rng.random()

    def _nearest(self, attempt: Attempt, name: str) -> float:
        return self._week.rtt_s(attempt.job.origin, name)

    def _cheapest(self, _attempt: Attempt, name: str) -> float:
        price = self._week.world.sites[name].price
        return price if price is not None else float("inf")

    def _least_loaded(self, attempt: Attempt, name: str) -> float:
        return self._load[attempt.replica][name]

    def _best_advertised(self, attempt: Attempt, name: str) -> float:
        return -self._free[attempt.replica][name]
