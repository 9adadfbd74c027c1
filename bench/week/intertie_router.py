"""Run the production fleet, router and ranking inside the week study, in virtual time.

This module simulates only the protocol around them: message delays, offers, holds and back-off.
Each replica starts without history and learns from its own runs.
"""

import random
from dataclasses import dataclass, field
from functools import partial

from bench.week.region import Attempt
from bench.week.simulate import CHECKPOINT_S, REPLICAS, Week
from bench.week.world import EU, NODE_DEVICES, Job, Site, is_allowed, is_near
from federation.domain.regions.fleet import Fleet
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from federation.domain.routing.ranking import drop_long_waits, rank
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.timing import Timing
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
BACKOFF_S, MAX_BACKOFF_S = 0.2, 10.0
"""As in `federation.domain.routing.offers`."""
CPU, MEMORY = 4_000, 16 << 30
"""CPU and memory per device. Only devices limit placement in this study."""


@dataclass(slots=True)
class Round:
    """The offers received for an attempt: (offer, held node or -1) by region."""

    scheduling_class: SchedulingClass
    asked: int
    spared: int
    offers: dict[str, tuple[Offer, int]] = field(default_factory=dict)


class IntertieRouter:
    """Adapts the production router to the study's `Router` interface."""

    def __init__(self, week: Week) -> None:
        self._week = week
        # Regions here send a summary only when it changes.
        self._timing = Timing(summary_max_age_ms=10**12)
        self._fleets: list[Fleet] = []
        self._routers: list[Router] = []
        self._specs: dict[int, TaskSpec] = {}
        self._runs: dict[int, tuple[Run, ...]] = {}
        self._revision = 0
        self._waiting: list[list[Attempt]] = [[] for _ in REPLICAS]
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
        """The current virtual time."""
        week = self._week
        ms = round(week.now * 1000)
        return Now(ms * 1_000_000, "study", EPOCH_UTC_MS + ms)

    def on_summary(self, replica: int, name: str) -> None:
        """Deliver a region's new summary to a replica."""
        fleet, now = self._fleets[replica], self.now
        self._revision += 1
        summary = _summary(self._week, name, self._revision)
        member = fleet.members[name]
        fleet.update(member, summary=summary, summary_ns=now.boot_ns, inflight=0)
        self._wake(replica, name)

    def _wake(self, replica: int, name: str) -> None:
        """Retry as many waiting attempts as could fit in this region.

        The production router retries every ten seconds. To save time, the study skips rounds that
        would find every region full, and retries at a random time within the next ten seconds.
        """
        week, region = self._week, self._week.places[name]
        left, still = region.blocks(), []
        for attempt in self._waiting[replica]:
            job = attempt.job
            block = min((b for b in left if b >= job.devices and left[b]), default=0)
            may = block and is_allowed(job, region.site) and is_near(job, region.site, week.world)
            if not may:
                still.append(attempt)
                continue
            left[block] -= 1
            rest = block - job.devices
            left[rest] = left.get(rest, 0) + 1
            week.after(week.rng.random() * MAX_BACKOFF_S, partial(self.route, attempt))
        self._waiting[replica] = still

    def route(self, attempt: Attempt) -> None:
        """Sample regions and request offers from them."""
        router = self._routers[attempt.replica]
        scheduling_class = router.classes.of_task(self._task(attempt))
        waited_ms = round(1000 * (self._week.now - attempt.since_s))
        sampled = router.sample(scheduling_class, self.now, waited_ms=waited_ms)
        if not sampled.regions:
            self._back_off(attempt)
            return
        current = Round(scheduling_class, len(sampled.regions), sampled.deferred)
        for name in sampled.regions:
            delay = self._half(attempt, name)
            self._week.after(delay, partial(self._make_offer, attempt, name, current))

    def _make_offer(self, attempt: Attempt, name: str, current: Round) -> None:
        """Make a region's offer, holding a node if the job can start now."""
        region, devices = self._week.places[name], attempt.job.devices
        node = region.take(devices) if not region.queue else -1
        units = 1 if node >= 0 or region.queue_accepts(devices) else 0
        offer = Offer(
            id="o",
            units=units,
            units_now=int(node >= 0),
            expected_wait_ms=0 if node >= 0 else round(region.wait_s() * 1000),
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
        """Accept the best offer and release the others."""
        router, fleet = self._routers[attempt.replica], self._fleets[attempt.replica]
        scheduling_class, now = current.scheduling_class, self.now
        lots = [
            lot
            for name, (offer, _) in current.offers.items()
            for lot in router.rate_offer(scheduling_class, fleet.members[name], offer, now)
        ]
        lots = drop_long_waits(lots, current.asked + current.spared)
        best = next(iter(rank(lots, scheduling_class.objective, scheduling_class.work.ms)), None)
        for name, (offer, node) in current.offers.items():
            if best is not None and name == best.region:
                router.rejections.clear(scheduling_class, name)
                continue
            if not offer.units_now:
                router.rejections.record(scheduling_class, name, now.boot_ns)
            if node >= 0:
                release = partial(self._week.release, name, node, attempt.job.devices)
                self._week.after(self._half(attempt, name), release)
        if best is None:
            self._back_off(attempt)
            return
        attempt.asked = 0
        member = fleet.members[best.region]
        fleet.update(member, inflight=member.inflight + 1)
        self._week.send(attempt, best.region, current.offers[best.region][1])

    def _back_off(self, attempt: Attempt) -> None:
        delay = min(BACKOFF_S * 2 ** min(attempt.asked, 10), MAX_BACKOFF_S)
        attempt.asked += 1
        if delay >= MAX_BACKOFF_S:
            self._waiting[attempt.replica].append(attempt)
            self._week.after(600.0, partial(self._retry, attempt))
            return
        self._week.after(delay * (0.5 + self._week.rng.random()), partial(self.route, attempt))

    def _retry(self, attempt: Attempt) -> None:
        """Retry without a new summary, because a longer wait can make more regions acceptable."""
        waiting = self._waiting[attempt.replica]
        if any(other is attempt for other in waiting):
            self._waiting[attempt.replica] = [other for other in waiting if other is not attempt]
            self.route(attempt)

    def on_run_ended(
        self, replica: int, attempt: Attempt, name: str, run_s: float, good: bool
    ) -> None:
        """Record the result of a run in the router's history."""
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
        router.record_run(self._task(attempt), now)

    def _task(self, attempt: Attempt) -> Task:
        """Return the attempt's job as a `Task`."""
        job, runs = attempt.job, self._runs.get(attempt.job.number, ())
        spec = self._specs.get(job.number)
        if spec is None:
            spec = self._specs[job.number] = spec_of(job)
        return Task(project=PROJECT, id="00", spec=spec, runs=runs, attempts=attempt.tries)

    def _half(self, attempt: Attempt, name: str) -> float:
        return self._week.rtt_s(REPLICAS[attempt.replica], name) / 2


def spec_of(job: Job) -> TaskSpec:
    """Return a job's spec. It has no estimate, but shares its name with similar jobs."""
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
    region = week.places[name]
    free, nodes = region.free_devices, region.site.nodes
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
        free_blocks=region.blocks(),
    )
    return Summary(
        region=name,
        incarnation="i",
        revision=revision,
        jurisdiction=region.site.country,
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
