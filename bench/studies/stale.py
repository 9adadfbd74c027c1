"""Wait times when routers see stale summaries: `python -m bench.studies.stale [-o json]`.

The study runs in virtual time with 16 regions of 16 slots. Jobs need one slot and have exponential
durations with mean 1. They arrive at four routers as a Poisson process at load 0.9. Each router
sees summaries that are up to one period old. The policies are:

- best: the region that advertises the most free slots.
- random: any region.
- two: the better of two random regions.
- oracle: the region with the shortest actual queue, with no delay.
- intertie: the production weights and sampling. It requests offers from two regions, takes the
  better one and releases the other.

A message takes half a round trip. Round-trip times come from a public data set of cloud regions if
it is available, and are otherwise uniform from 20 to 250 ms. The wait is the time from arrival to
start, in thousandths of the mean job duration.
"""

import csv
import gzip
import heapq
import random
import sys
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count

import numpy as np

from bench.datasets import DATA, describe_missing
from bench.harness import Figure, Report, report
from federation.domain.routing import ranking, sampling, weights

REGIONS, SLOTS, ROUTERS = 16, 16, 4
LOAD = 0.9
SERVICE_S = 60.0
"""Mean job duration in seconds, used to convert round-trip times."""
BACKOFF_S = 0.2
"""The production router's first back-off delay after a round without offers."""
JOBS, WARM_UP = 60_000, 10_000
PERIODS = (0.1, 0.5, 2.0)
POLICIES = ("best", "random", "two", "oracle", "intertie")
ROUND_TRIPS = DATA / "regions" / "rtt_ms.csv.gz"


@dataclass(slots=True)
class Region:
    """A region's free slots, slots held for offers, and the arrival times of its queued jobs."""

    free: int = SLOTS
    held: int = 0
    queue: deque[float] = field(default_factory=deque)

    @property
    def now(self) -> int:
        """Slots that an offer may promise now."""
        return max(0, self.free - self.held - len(self.queue))

    @property
    def ahead(self) -> int:
        """Number of jobs ahead of a new one; negative if slots are free."""
        return len(self.queue) + self.held - self.free


class Study:
    """One run of one policy."""

    def __init__(
        self, policy: str, period: float, rtts: Sequence[Sequence[float]], seed: int
    ) -> None:
        self.rng = random.Random(seed)
        self.policy = policy
        self.period = period
        self.rtts = rtts
        self.regions = [Region() for _ in range(REGIONS)]
        self.seen = [[float(SLOTS)] * REGIONS for _ in range(ROUTERS)]
        self.inflight = [[0] * REGIONS for _ in range(ROUTERS)]
        self.waits: list[float] = []
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()

    def run(self) -> Sequence[float]:
        """Run the study and return the wait of each job after the warm-up."""
        for region in range(REGIONS):
            self.after(self.rng.random() * self.period, partial(self.publish, region))
        self.after(0.0, self.arrive)
        while len(self.waits) < JOBS:
            self.now, _, act = heapq.heappop(self._events)
            act()
        return self.waits[WARM_UP:]

    def after(self, delay: float, act: Callable[[], None]) -> None:
        """Schedule `act` after `delay`."""
        heapq.heappush(self._events, (self.now + delay, next(self._order), act))

    def publish(self, region: int) -> None:
        """Send a summary, which each router receives half a round trip later."""
        free = self.regions[region].now
        for router in range(ROUTERS):

            def deliver(router: int = router) -> None:
                self.seen[router][region] = free
                self.inflight[router][region] = 0

            self.after(self.rtts[router][region] / 2, deliver)
        self.after(self.period * (0.75 + self.rng.random() / 4), lambda: self.publish(region))

    def arrive(self) -> None:
        """Route a new job and schedule the next arrival."""
        self.after(self.rng.expovariate(LOAD * REGIONS * SLOTS), self.arrive)
        router, arrived = self.rng.randrange(ROUTERS), self.now
        match self.policy:
            case "oracle":
                shortest = min(range(REGIONS), key=lambda r: (self.regions[r].ahead, r))
                self.start_or_queue(shortest, arrived)
            case "intertie":
                self.request_offers(router, arrived)
            case _:
                self.send(router, self.choose(router), arrived)

    def choose(self, router: int) -> int:
        """Choose a region under a policy that uses no offers."""
        seen = self.seen[router]
        if self.policy == "best":
            return max(range(REGIONS), key=lambda r: (seen[r], -r))
        if self.policy == "two":
            return max(self.rng.sample(range(REGIONS), 2), key=lambda r: seen[r])
        return self.rng.randrange(REGIONS)

    def send(self, router: int, region: int, arrived: float) -> None:
        """Send a job to a region."""
        delay = self.rtts[router][region] / 2
        self.after(delay, lambda: self.start_or_queue(region, arrived))

    def start_or_queue(self, region: int, arrived: float) -> None:
        """Queue a job at its region and start it if possible."""
        state = self.regions[region]
        state.queue.append(arrived)
        self.start(region)

    def start(self, region: int) -> None:
        """Start queued jobs in the slots that no offer holds."""
        state = self.regions[region]
        while state.queue and state.free > state.held:
            self.run_job(region, state.queue.popleft())

    def run_job(self, region: int, arrived: float) -> None:
        """Run a job in a free slot."""
        self.regions[region].free -= 1
        self.waits.append(self.now - arrived)
        self.after(self.rng.expovariate(1.0), lambda: self.end(region))

    def end(self, region: int) -> None:
        """Free the slot of a finished job."""
        self.regions[region].free += 1
        self.start(region)

    # The production policy.

    def request_offers(self, router: int, arrived: float) -> None:
        """Sample two regions and request an offer from each."""
        free = np.array(self.seen[router])
        under_way = np.array(self.inflight[router], dtype=float)
        free_slots = weights.available_units(free, under_way, np.full(REGIONS, float(SLOTS)))
        sampled = sampling.sample(free_slots.tolist(), self.rng.getrandbits(sampling.SEED_BITS), 2)
        offers: dict[int, tuple[bool, int]] = {}
        for region in sampled:
            delay = self.rtts[router][region]
            act = partial(self.offer, region, router, arrived, offers, len(sampled))
            self.after(delay / 2, act)

    def offer(
        self,
        region: int,
        router: int,
        arrived: float,
        offers: dict[int, tuple[bool, int]],
        asked: int,
    ) -> None:
        """Hold a slot if the region has one, and send the offer."""
        state = self.regions[region]
        has_capacity, ahead = state.now > 0, state.ahead
        if has_capacity:
            state.held += 1

        def answered() -> None:
            offers[region] = (has_capacity, ahead)
            if len(offers) == asked:
                self.commit(router, arrived, offers)

        self.after(self.rtts[router][region] / 2, answered)

    def commit(self, router: int, arrived: float, offers: dict[int, tuple[bool, int]]) -> None:
        """Accept the better offer and release the other."""
        if not any(
            has_capacity for has_capacity, _ in offers.values()
        ) and not self.is_wait_acceptable(offers):
            self.after(BACKOFF_S / SERVICE_S, lambda: self.request_offers(router, arrived))
            return
        best = min(offers, key=lambda r: (not offers[r][0], offers[r][1], self.rtts[router][r]))
        self.inflight[router][best] += 1
        for region, (was_held, _) in offers.items():
            delay = self.rtts[router][region] / 2
            if region != best and was_held:
                self.after(delay, partial(self.release, region))
        held = offers[best][0]
        self.after(self.rtts[router][best] / 2, lambda: self.assigned(best, arrived, held=held))

    def is_wait_acceptable(self, offers: dict[int, tuple[bool, int]]) -> bool:
        """Return whether one of these queues is short enough to enter at once."""
        ahead = min(ahead for _, ahead in offers.values())
        return (1.0 + max(0, ahead) / SLOTS) * SERVICE_S * 1000 <= ranking.REROUTE_MS

    def release(self, region: int) -> None:
        """Release a held slot."""
        self.regions[region].held -= 1
        self.start(region)

    def assigned(self, region: int, arrived: float, *, held: bool) -> None:
        """Start a job in its held slot, or queue it."""
        if held:
            self.regions[region].held -= 1
            self.run_job(region, arrived)
        else:
            self.start_or_queue(region, arrived)


def round_trips(seed: int) -> tuple[Sequence[Sequence[float]], str]:
    """Return RTTs from each router to each region in mean job durations, and their source."""
    rng = random.Random(seed)
    if not ROUND_TRIPS.is_file():
        sampled = [[rng.uniform(20, 250) for _ in range(REGIONS)] for _ in range(ROUTERS)]
        return [[ms / 1000 / SERVICE_S for ms in row] for row in sampled], "uniform, 20-250 ms"
    table: dict[str, dict[str, float]] = {}
    with gzip.open(ROUND_TRIPS, "rt", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["cloud"] == "azure" and row["avg_or_p50_ms"]:
                table.setdefault(row["src"], {})[row["dst"]] = float(row["avg_or_p50_ms"])
    names = sorted(name for name in table if len(table[name]) >= REGIONS)
    rng.shuffle(names)
    regions, routers = names[:REGIONS], names[REGIONS : REGIONS + ROUTERS]
    measured = [[table[a].get(b, 150.0) for b in regions] for a in routers]
    return [[ms / 1000 / SERVICE_S for ms in row] for row in measured], "measured between clouds"


def waits(period: float, rtts: Sequence[Sequence[float]]) -> dict[str, tuple[float, float]]:
    """Return the mean and p99 wait of each policy, in mean job durations."""
    found: dict[str, tuple[float, float]] = {}
    for policy in POLICIES:
        waited = np.array(Study(policy, period, rtts, seed=7).run())
        found[policy] = float(waited.mean()), float(np.quantile(waited, 0.99))
    return found


def measure(out: Report) -> None:
    """Report every policy at every period."""
    rtts, source = round_trips(1)
    if not ROUND_TRIPS.is_file():
        print(f"Using synthetic round trips. {describe_missing(ROUND_TRIPS)}", file=sys.stderr)
    for period in PERIODS:
        found = waits(period, rtts)
        for policy, (mean, p99) in found.items():
            target = "<= 20" if policy == "intertie" else ""
            out.add(Figure(f"{policy}_wait_at_{period:g}", mean * 1000, "milli", target))
            out.add(Figure(f"{policy}_wait_at_{period:g}_p99", p99 * 1000, "milli"))
        worse = (found["intertie"][0] - found["two"][0]) * 1000
        out.add(Figure(f"intertie_over_two_at_{period:g}", worse, "1/1000", f"<= 0; RTT {source}"))


if __name__ == "__main__":
    measure(report("stale", __doc__ or ""))
    sys.exit(0)
