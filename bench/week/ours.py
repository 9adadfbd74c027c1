"""Our router in the study: the product's own fleet, router and ranking, in virtual time.

What is the study's is only what stands between them and the regions: messages that take half a
round trip, offers and holds as the product makes them, the back-off of a class that got nothing.
Each replica learns from its own runs and starts with nothing known.
"""

import random
from dataclasses import dataclass, field
from functools import partial

from bench.week.place import Attempt
from bench.week.simulate import CHECKPOINT_S, REPLICAS, Week
from bench.week.world import EU, NODE_DEVICES, Job, Site, is_near, may_be
from federation.domain.regions.fleet import Fleet, Timing
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from federation.domain.routing.ranking import bearable, ranked
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.billing.prices import PriceList
from intertie.model.federation_session import Offer, RegionHello
from intertie.model.money import Money
from intertie.model.pool import NodeClass, Summary
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    DataItem,
    Kind,
    Latency,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import Run, Task
from intertie.model.token import Epoch, Token
from intertie.ports import Now
from intertie.residency import Policy, Zone
from intertie.values import changed

PROJECT = "study"
EPOCH_UTC_MS = 1_506_000_000_000
BACKOFF_S, BACKOFF_MOST_S = 0.2, 10.0
"""As in `federation.domain.routing.offers`."""
CPU, MEMORY = 4_000, 16 << 30
"""Per device; what bounds a job here is devices alone."""


@dataclass(slots=True)
class Round:
    """The offers that an attempt waits for: (offer, node that is held or -1) by region."""

    demand: SchedulingClass
    asked: int
    spared: int
    offers: dict[str, tuple[Offer, int]] = field(default_factory=dict)


class Ours:
    """See the module's text."""

    def __init__(self, week: Week) -> None:
        self._week = week
        self._timing = Timing(summary_max_age_ms=10**12)  # regions here speak when they change
        self._fleets: list[Fleet] = []
        self._routers: list[Router] = []
        self._specs: dict[int, TaskSpec] = {}
        self._runs: dict[int, tuple[Run, ...]] = {}
        self._revision = 0
        self._asleep: list[list[Attempt]] = [[] for _ in REPLICAS]
        for number in range(len(REPLICAS)):
            fleet = Fleet(self.now, self._timing)
            router = Router(fleet, self._timing, random.Random(number))
            router.policy = Policy(zones=(Zone("EU", EU),))
            router.latencies = _latencies(week)
            router.prices = _prices(week)
            for link, site in enumerate(week.world.sites.values(), start=1):
                fleet.attach(link, _hello(site), self.now)
            self._fleets.append(fleet)
            self._routers.append(router)

    @property
    def now(self) -> Now:
        """The instant as the product takes it."""
        week = self._week
        ms = round(week.now * 1000)
        return Now(ms * 1_000_000, "study", EPOCH_UTC_MS + ms)

    def heard(self, replica: int, name: str) -> None:
        """A new summary of a region."""
        fleet, now = self._fleets[replica], self.now
        self._revision += 1
        summary = _summary(self._week, name, self._revision)
        member = fleet.members[name]
        fleet.update(member, summary=summary, summary_ns=now.boot_ns, inflight=0)
        self._wake(replica, name)

    def _wake(self, replica: int, name: str) -> None:
        """Those that waited look again, as many as could fit.

        The product asks every ten seconds, whatever is heard; here the rounds that would find every
        region full are left out, and the next one comes at a random instant within the ten seconds.
        """
        week, place = self._week, self._week.places[name]
        left, still = place.blocks(), []
        for attempt in self._asleep[replica]:
            job = attempt.job
            block = min((b for b in left if b >= job.devices and left[b]), default=0)
            may = block and may_be(job, place.site) and is_near(job, place.site, week.world)
            if not may:
                still.append(attempt)
                continue
            left[block] -= 1
            rest = block - job.devices
            left[rest] = left.get(rest, 0) + 1
            week.after(week.rng.random() * BACKOFF_MOST_S, partial(self.route, attempt))
        self._asleep[replica] = still

    def route(self, attempt: Attempt) -> None:
        """Draw regions and ask them."""
        router = self._routers[attempt.replica]
        demand = router.classes.of_task(self._task(attempt))
        waited_ms = round(1000 * (self._week.now - attempt.since_s))
        drawn = router.draw(demand, self.now, waited_ms=waited_ms)
        if not drawn.regions:
            self._again(attempt)
            return
        current = Round(demand, len(drawn.regions), drawn.spared)
        for name in drawn.regions:
            delay = self._half(attempt, name)
            self._week.after(delay, partial(self._asked, attempt, name, current))

    def _asked(self, attempt: Attempt, name: str, current: Round) -> None:
        """A region makes an offer, and holds what it promises to start now."""
        place, devices = self._week.places[name], attempt.job.devices
        node = place.take(devices) if not place.queue else -1
        units = 1 if node >= 0 or place.has_queue_room(devices) else 0
        offer = Offer(
            id="o",
            units=units,
            units_now=int(node >= 0),
            expected_wait_ms=0 if node >= 0 else round(place.wait_s() * 1000),
            hold_ms=3_000,
            incarnation="i",
            variant=0 if units else -1,
            refusal="" if units else "its queue is full",
        )
        answered = partial(self._answered, attempt, name, current, offer, node)
        self._week.after(self._half(attempt, name), answered)

    def _answered(
        self, attempt: Attempt, name: str, current: Round, offer: Offer, node: int
    ) -> None:
        current.offers[name] = offer, node
        if len(current.offers) == current.asked:
            self._choose(attempt, current)

    def _choose(self, attempt: Attempt, current: Round) -> None:
        """The best lot is taken, the others are let go."""
        router, fleet = self._routers[attempt.replica], self._fleets[attempt.replica]
        demand, now = current.demand, self.now
        lots = [
            lot
            for name, (offer, _) in current.offers.items()
            for lot in router.lots(demand, fleet.members[name], offer, now)
        ]
        lots = bearable(lots, current.asked + current.spared)
        best = next(iter(ranked(lots, demand.objective, demand.work.ms)), None)
        for name, (offer, node) in current.offers.items():
            if best is not None and name == best.region:
                router.rejections.forgive(demand, name)
                continue
            if not offer.units_now:
                router.rejections.note(demand, name, now.boot_ns)
            if node >= 0:
                give = partial(self._week.give, name, node, attempt.job.devices)
                self._week.after(self._half(attempt, name), give)
        if best is None:
            self._again(attempt)
            return
        attempt.asked = 0
        member = fleet.members[best.region]
        fleet.update(member, inflight=member.inflight + 1)
        self._week.send(attempt, best.region, current.offers[best.region][1])

    def _again(self, attempt: Attempt) -> None:
        delay = min(BACKOFF_S * 2 ** min(attempt.asked, 10), BACKOFF_MOST_S)
        attempt.asked += 1
        if delay >= BACKOFF_MOST_S:
            self._asleep[attempt.replica].append(attempt)
            self._week.after(600.0, partial(self._look, attempt))
            return
        self._week.after(delay * (0.5 + self._week.rng.random()), partial(self.route, attempt))

    def _look(self, attempt: Attempt) -> None:
        """Look again though nothing was heard: meanwhile it may have waited long enough."""
        asleep = self._asleep[attempt.replica]
        if any(other is attempt for other in asleep):
            self._asleep[attempt.replica] = [other for other in asleep if other is not attempt]
            self.route(attempt)

    def ended(self, replica: int, attempt: Attempt, name: str, run_s: float, good: bool) -> None:
        """The router learns, as from any task."""
        router, now = self._routers[replica], self.now
        run = Run(
            n=attempt.tries,
            token=Token(Epoch(1, attempt.tries), 1),
            region=name,
            state=RunState.ENDED,
            outcome=Outcome.SUCCEEDED if good else Outcome.FAILED,
            failure_class=None if good else FailureClass.HARDWARE,
            started_ms=now.utc_ms - round(run_s * 1000),
            ended_ms=now.utc_ms,
        )
        number = attempt.job.number
        self._runs[number] = (*self._runs.get(number, ()), run)
        router.learned(self._task(attempt), now)

    def _task(self, attempt: Attempt) -> Task:
        """The attempt's job as the product would keep it."""
        job, runs = attempt.job, self._runs.get(attempt.job.number, ())
        spec = self._specs.get(job.number)
        if spec is None:
            spec = self._specs[job.number] = spec_of(job)
        return Task(project=PROJECT, id="00", spec=spec, runs=runs, attempts=attempt.tries)

    def _half(self, attempt: Attempt, name: str) -> float:
        return self._week.rtt_s(REPLICAS[attempt.replica], name) / 2


def spec_of(job: Job) -> TaskSpec:
    """The job as its owner would write it: no estimate, but a name that its group shares."""
    within = ("EU",) if job.allowed == EU else job.allowed
    data = ()
    if job.bytes:
        data = (DataItem(name="data", uri="s3://data", size=job.bytes, at=(job.origin,)),)
    return TaskSpec(
        name=f"g-{job.group}",
        kind=Kind.TRAINING,
        run=RunSpec(command=("train",)),
        resources=Resources(
            cpu=CPU * job.devices,
            memory=MEMORY * job.devices,
            accelerators=Accelerators(count=job.devices),
        ),
        data=data,
        residency=Residency(within=within, not_within=job.denied),
        latency=Latency(origin=job.origin, max_rtt=job.max_rtt_ms) if job.max_rtt_ms else None,
        checkpoint=CheckpointSpec(interval=round(CHECKPOINT_S * 1000)),
        tolerance=changed(Tolerance(), max_attempts=4),
    )


def _hello(site: Site) -> RegionHello:
    return RegionHello(
        region=site.name,
        incarnation="i",
        jurisdiction=site.country,
        software="0",
        protocol_min=1,
        protocol_max=1,
    )


def _summary(week: Week, name: str, revision: int) -> Summary:
    place = week.places[name]
    free, nodes = place.free_devices, place.site.nodes
    one = NodeClass(
        architecture="x86_64",
        vendor="nvidia",
        model="any",
        nodes=nodes,
        max_cpu=CPU * NODE_DEVICES,
        max_memory=MEMORY * NODE_DEVICES,
        max_disk=1 << 40,
        max_devices=NODE_DEVICES,
        device_memory=80 << 30,
        free_cpu=CPU * free,
        free_memory=MEMORY * free,
        free_blocks=place.blocks(),
    )
    return Summary(
        region=name,
        incarnation="i",
        revision=revision,
        jurisdiction=place.site.country,
        classes=(one,),
        health=1.0,
    )


def _latencies(week: Week) -> KnownLatencies:
    pairs = {pair: Measured(ms) for pair, ms in week.world.rtt_ms.items()}
    bandwidths = {name: site.bandwidth for name, site in week.world.sites.items()}
    return KnownLatencies(pairs, bandwidths)


def _prices(week: Week) -> Prices:
    lists = {
        name: PriceList(
            version=name,
            currency="USD",
            minor_digits=2,
            rates={"accelerator.held_device_ms": Money.of_nanos("USD", round(site.price * 1e9))},
        )
        for name, site in week.world.sites.items()
        if site.price is not None
    }
    return Prices(by_region=lists)
