"""Simulate the week in virtual time: arrivals, queues, failures and retries.

Failures are the same for every router: they depend only on the job, the attempt number and the
region's failure rate. A failed job resumes from its last checkpoint, for at most `TRIES` runs.
"""

import heapq
import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Protocol

from bench.week.region import Attempt, SimulatedRegion
from bench.week.world import Job, World, is_allowed, is_near

TRIES = 4
CHECKPOINT_S = 3_600.0
START_S = 60.0
"""A run that fails at start does so after this long."""
PERIOD_S = 30.0
"""Minimum interval between the summaries of a region. Each region has a random phase."""
REPLICAS = ("westeurope", "eastus2", "southeastasia")
"""Router locations. A job goes to the one nearest to its origin."""
FAR_MS = 150.0
"""Round-trip time between sites for which none is published."""


@dataclass(frozen=True, slots=True)
class JobOutcome:
    """The outcome of a job. Durations are in seconds."""

    job: Job
    succeeded: bool
    took_s: float
    waited_s: float
    tries: int
    cost: float
    illegal: int
    too_far: int


class Router(Protocol):
    """Sends attempts to regions by calling `Week.send`, immediately or later."""

    def route(self, attempt: Attempt) -> None:
        """Choose a region for an attempt."""

    def on_summary(self, replica: int, name: str) -> None:
        """Handle a region's new summary at a replica."""

    def on_run_ended(
        self, replica: int, attempt: Attempt, name: str, run_s: float, good: bool
    ) -> None:
        """Handle the end of a run that a replica routed."""


class Week:
    """One run of the week under one router."""

    def __init__(self, world: World, make: Callable[["Week"], Router], seed: int = 2) -> None:
        self.world = world
        self.rng = random.Random(seed)
        self.places = {name: SimulatedRegion(site) for name, site in world.sites.items()}
        self.now = 0.0
        self.done: list[JobOutcome] = []
        self._phase = {name: self.rng.random() * PERIOD_S for name in self.places}
        self._summary_due: set[str] = set()
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._cost: dict[int, list[float]] = {}
        self.router = make(self)

    def run(self) -> list[JobOutcome]:
        """Run the week and return the outcomes in order of arrival."""
        for name in self.places:
            self.changed(name)
        for job in self.world.jobs:
            replica = min(range(len(REPLICAS)), key=lambda r: self.rtt_s(job.origin, REPLICAS[r]))
            attempt = Attempt(job, job.work_s, replica=replica, since_s=job.at_s)
            self._cost[job.number] = [0.0, 0, 0]
            heapq.heappush(
                self._events, (job.at_s, next(self._order), partial(self._submitted, attempt))
            )
        while self._events:
            self.now, _, act = heapq.heappop(self._events)
            act()
        return sorted(self.done, key=lambda ended: ended.job.number)

    def after(self, delay_s: float, act: Callable[[], None]) -> None:
        """Schedule `act` after `delay_s`."""
        heapq.heappush(self._events, (self.now + delay_s, next(self._order), act))

    def rtt_s(self, one: str, other: str) -> float:
        """Return the round-trip time between two sites."""
        return self.world.rtt_ms.get((one, other), FAR_MS) / 1000

    def send(self, attempt: Attempt, name: str, node: int = -1) -> None:
        """Send an attempt to a held node of a region, or to its queue."""
        delay = self.rtt_s(REPLICAS[attempt.replica], name) / 2
        self.after(delay, partial(self._arrived, attempt, name, node))

    def changed(self, name: str) -> None:
        """Schedule the next summary of a region whose state has changed."""
        if name in self._summary_due:
            return
        self._summary_due.add(name)
        next_s = self._phase[name] + PERIOD_S * math.ceil((self.now - self._phase[name]) / PERIOD_S)
        self.after(max(0.0, next_s - self.now), partial(self._publish, name))

    def release(self, name: str, node: int, devices: int) -> None:
        """Release devices and start queued attempts."""
        self.places[name].release(node, devices)
        self._start(name)

    # --- events ----------------------------------------------------------------------------------

    def _submitted(self, attempt: Attempt) -> None:
        job = attempt.job
        self.after(
            self.rtt_s(job.origin, REPLICAS[attempt.replica]) / 2,
            partial(self.router.route, attempt),
        )

    def _publish(self, name: str) -> None:
        self._summary_due.discard(name)
        for replica, at in enumerate(REPLICAS):
            self.after(self.rtt_s(at, name) / 2, partial(self.router.on_summary, replica, name))

    def _arrived(self, attempt: Attempt, name: str, node: int) -> None:
        region, totals = self.places[name], self._cost[attempt.job.number]
        totals[1] += not is_allowed(attempt.job, region.site)
        totals[2] += not is_near(attempt.job, region.site, self.world)
        self.changed(name)
        if node >= 0:
            self._run(attempt, name, node)
            return
        region.queue.append(attempt)
        self._start(name)

    def _start(self, name: str) -> None:
        region = self.places[name]
        self.changed(name)
        waiting: list[Attempt] = []
        for number, attempt in enumerate(region.queue):
            if not region.free_devices:
                waiting += region.queue[number:]
                break
            node = region.take(attempt.job.devices)
            if node < 0:
                waiting.append(attempt)
            else:
                self._run(attempt, name, node)
        region.queue = waiting

    def _run(self, attempt: Attempt, name: str, node: int) -> None:
        region, job = self.places[name], attempt.job
        site = region.site
        region.running += 1
        attempt.tries += 1
        attempt.waited_s += self.now - attempt.since_s
        transfer_s = 0.0 if name == job.origin else job.bytes / site.bandwidth
        rng = random.Random(job.number * 64 + attempt.tries)
        dies_at_start, fails_s = rng.random(), rng.expovariate(1.0) / site.failures_h * 3_600
        if dies_at_start < site.bad_start:
            fails_s = min(fails_s, START_S)
        good = fails_s >= attempt.left_s
        run_s = attempt.left_s if good else fails_s
        if not good:
            attempt.left_s -= run_s // CHECKPOINT_S * CHECKPOINT_S
        held_s = transfer_s + run_s
        self._cost[job.number][0] += (site.price or 0.0) * job.devices * held_s / 3_600
        self.after(held_s, partial(self._end, attempt, name, node, run_s, good))

    def _end(self, attempt: Attempt, name: str, node: int, run_s: float, good: bool) -> None:
        region = self.places[name]
        region.ended(run_s)
        self.release(name, node, attempt.job.devices)
        self.after(
            self.rtt_s(REPLICAS[attempt.replica], name) / 2,
            partial(self._report_end, attempt, name, run_s, good),
        )

    def _report_end(self, attempt: Attempt, name: str, run_s: float, good: bool) -> None:
        self.router.on_run_ended(attempt.replica, attempt, name, run_s, good)
        attempt.since_s = self.now
        if not good and attempt.tries < TRIES:
            self.router.route(attempt)
            return
        job, (cost, illegal, too_far) = attempt.job, self._cost[attempt.job.number]
        took_s, tries = self.now - job.at_s, attempt.tries
        ended = JobOutcome(
            job, good, took_s, attempt.waited_s, tries, cost, round(illegal), round(too_far)
        )
        self.done.append(ended)
