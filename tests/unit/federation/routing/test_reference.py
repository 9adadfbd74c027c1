"""Candidate sets, verdicts and the reference router agree on every region."""

import random
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from federation.domain.membership.fleet import Fleet
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.latency import Estimated, KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from federation.domain.routing.router import Router
from federation.domain.routing.vectorized.slices import BIT
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.pool import NodeClass, Summary
from intertie.model.spec import (
    Accelerators,
    Budget,
    DataItem,
    Estimate,
    Gang,
    Kind,
    Latency,
    MeasuredRtt,
    Placement,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
    Variant,
    When,
)
from intertie.model.states import RegionState
from serverlib.model.federation_session import RegionHello
from tests.support import reference_router
from tests.support.properties import examples
from tests.support.routers import unrestricted_router

NAMES = ("eu", "us", "cn", "edge")
PLACES = ("DE/DE-HE/fra1", "US/US-VA/iad1", "CN/CN-JS/suzhou-park", "CN/CN-GZ/guian")
AREAS = ("DE", "DE/DE-HE", "US", "CN", "CN/CN-JS", "CN/CN-JS/suzhou-park")
NOW = Now(10**13, "boot", 1_800_000_000_000)
GIB = 1 << 30
NO_PRICES = PriceList("none", "EUR", 2, {})

classes = st.builds(
    NodeClass,
    architecture=st.just("x86_64"),
    vendor=st.sampled_from(["nvidia", "huawei"]),
    model=st.sampled_from(["A100", "910B", ""]),
    nodes=st.integers(1, 4),
    max_cpu=st.sampled_from([2_000, 8_000]),
    max_memory=st.sampled_from([4 * GIB, 64 * GIB]),
    max_disk=st.sampled_from([1 * GIB, 100 * GIB]),
    max_devices=st.sampled_from([0, 2, 8]),
    device_memory=st.sampled_from([0, 40 * GIB, 80 * GIB]),
    free_cpu=st.integers(0, 32_000),
    free_memory=st.integers(0, 200 * GIB),
    free_disk=st.integers(0, 200 * GIB),
    free_blocks=st.dictionaries(st.sampled_from([1, 2, 4, 8]), st.integers(0, 3), max_size=3),
    software=st.sampled_from([{}, {"cuda": "12.4"}, {"cann": "8.0"}]),
)
places = st.permutations(PLACES)
resources = st.builds(
    Resources,
    cpu=st.sampled_from([500, 1_000, 4_000]),
    memory=st.sampled_from([GIB, 8 * GIB]),
    accelerators=st.builds(
        Accelerators,
        count=st.sampled_from([0, 1, 2, 4]),
        memory=st.sampled_from([0, 64 * GIB]),
        model=st.sampled_from([(), ("A100",)]),
    ).filter(lambda each: each.count or not each.memory),  # The reference knows no shares.
)
variants = st.lists(
    st.builds(
        Variant,
        gang=st.none() | st.builds(Gang, nodes=st.integers(1, 3), shared=st.just(())),
        speed=st.sampled_from([0, 500, 4000]),
        when=st.builds(
            When,
            vendor=st.sampled_from([(), ("huawei",)]),
            software=st.sampled_from([(), ("cuda>=12",), ("cann>=8",)]),
        ),
        command=st.just(("true",)),
        resources=st.none() | resources,
    ),
    max_size=2,
).map(tuple)
names = st.lists(st.sampled_from(NAMES), max_size=2, unique=True).map(tuple)
specs = st.builds(
    TaskSpec,
    run=st.builds(
        RunSpec,
        command=st.just(("true",)),
        variants=variants,
        timeout=st.sampled_from([0, 1_800_000]),
    ),
    resources=resources,
    gang=st.none() | st.builds(Gang, nodes=st.integers(1, 5), shared=st.just(())),
    placement=st.builds(Placement, only=names, never=names),
    residency=st.builds(
        Residency,
        within=st.lists(st.sampled_from(AREAS), max_size=2).map(tuple),
        not_within=st.lists(st.sampled_from(("US", "CN/CN-GZ")), max_size=1).map(tuple),
    ),
    latency=st.none()
    | st.builds(
        Latency,
        origin=st.just("edge"),
        max_rtt=st.sampled_from([20, 100]),
        allow_estimated=st.booleans(),
    )
    | st.builds(
        Latency,
        origin=st.just("here"),
        max_rtt=st.just(100),
        measured=st.sets(st.sampled_from(NAMES), min_size=1).map(
            lambda regions: tuple(MeasuredRtt(region=r, p95=40 * len(r)) for r in sorted(regions))
        ),
    ),
    data=st.lists(
        st.builds(
            DataItem,
            name=st.just("d"),
            uri=st.sampled_from(["", "s3://b/d"]),
            size=st.sampled_from([0, 10 * GIB]),
            at=names,
        ),
        max_size=1,
    ).map(tuple),
    budget=st.none()
    | st.builds(
        Budget,
        total=st.none() | st.sampled_from([Money("EUR", 1), Money("EUR", 50), Money("CNY", 50)]),
        per_hour=st.just(Money("EUR", 2)),
    ),
    estimate=st.just(Estimate(duration=7_200_000)),
    tolerance=st.builds(Tolerance, deadline=st.sampled_from([0, 7_000_000, 7_300_000, 20_000_000])),
)
regions = st.tuples(
    st.sampled_from([True, True, True, False]),  # active
    st.sampled_from([True, True, True, False]),  # connected
    st.sampled_from([0, 29_000, 31_000]),  # age
    st.integers(0, 5),  # in flight
    st.none() | st.lists(classes, max_size=3).map(tuple),
    st.sampled_from([True, True, False]),  # accepting
)
rtts = st.dictionaries(
    st.sampled_from(NAMES), st.tuples(st.sampled_from([5.0, 50.0, 500.0]), st.booleans())
)
prices = st.sampled_from(
    [
        NO_PRICES,
        PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 0, 50_000_000)}),
        PriceList("p2", "EUR", 2, {"accelerator.held_device_ms": Money("EUR", 1)}),
    ]
)


def hello(region: str, place: str) -> RegionHello:
    return RegionHello(
        region=region,
        incarnation="i",
        jurisdiction=place,
        software="0.1.0",
        protocol_min=1,
        protocol_max=1,
    )


def build(generated: Any, where: Any, known: Any, list_: PriceList) -> tuple[Any, Router]:
    """Build the same state for the reference router and the real one."""
    timing = Timing(summary_max_age_ms=30_000)
    fleet = Fleet(NOW, timing)
    reported = []
    for number, (region, place) in enumerate(zip(NAMES, where, strict=True)):
        active, connected, age_ms, inflight, has, accepting = generated[number]
        summary = None
        if has is not None:
            summary = Summary(
                region=region,
                incarnation="i",
                revision=1,
                jurisdiction=place,
                classes=has,
                accepting=accepting,
                health=0.5,
            )
        member = fleet.attach(number + 1, hello(region, place), NOW)
        fleet.update(
            member,
            summary=summary,
            summary_ns=NOW.boot_ns - age_ms * NS_PER_MS,
            inflight=inflight,
            session=number + 1 if connected else 0,
            state=RegionState.ACTIVE if active else RegionState.CORDONED,
        )
        reported.append(
            reference_router.Region(region, place, active, connected, age_ms, inflight, summary)
        )
    pairs = {("edge", r): Estimated(p) if e else Measured(p) for r, (p, e) in known.items()}
    router = unrestricted_router(fleet, timing, random.Random(1))
    router.latencies = KnownLatencies(pairs, {"us": 1e9})
    router.prices = Prices(list_)
    rtt = {("edge", region): value for region, value in known.items()}
    return reference_router.World(reported, rtt, {"us": 1e9}, list_), router


@settings(
    max_examples=examples(300),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    spec=specs,
    generated=st.lists(regions, min_size=4, max_size=4),
    where=places,
    known=rtts,
    excluded=names,
    list_=prices,
)
def test_candidate_sets_and_verdicts_match_reference_router(
    generated: Any, where: Any, spec: TaskSpec, known: Any, excluded: Any, list_: Any
) -> None:
    world, router = build(generated, where, known, list_)
    scheduling_class = router.classes.of(spec, excluded)
    result = router.candidate_set(scheduling_class, NOW)
    verdicts = {v.region: v for v in router.verdicts(scheduling_class, NOW)}
    for row, region in enumerate(router.regions):
        reported = next(r for r in world.regions if r.id == region)
        requested_spec = reference_router.failing(world, spec, reported, excluded)
        by_verdict = {c.name for c in verdicts[region].checks if not c.passed}
        by_column = {name for name, bit in BIT.items() if result.fails[row] & bit}
        assert by_verdict == requested_spec, region
        assert by_column == requested_spec, region
        assert verdicts[region].feasible == (not requested_spec)
        if not requested_spec:
            expected = reference_router.weight(world, spec, reported)
            assert abs(verdicts[region].weights[-1].value - expected) <= 1e-9 * max(1, expected)
            assert abs(float(result.weight[row]) - expected) <= 1e-9 * max(1, expected)


@settings(
    max_examples=examples(100),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    specs_=st.lists(specs, min_size=1, max_size=3),
    generated=st.lists(regions, min_size=4, max_size=4),
    changes=st.lists(st.tuples(st.integers(0, 3), regions, st.booleans()), max_size=6),
    known=rtts,
)
def test_incremental_candidate_set_equals_rebuilt_one(
    specs_: Any, generated: Any, changes: Any, known: Any
) -> None:
    _, router = build(generated, PLACES, known, NO_PRICES)
    scheduling_classes = [router.classes.of(spec) for spec in specs_]
    for number, (_, _, age_ms, inflight, has, accepting), only_load in changes:
        fleet = router._fleet
        member = fleet.members[NAMES[number]]
        if only_load or has is None or member.summary is None:
            fleet.update(member, inflight=inflight)
        else:
            summary = Summary(
                region=NAMES[number],
                incarnation="i",
                revision=2,
                jurisdiction=PLACES[number],
                classes=has,
                accepting=accepting,
            )
            summary_ns = NOW.boot_ns - age_ms * NS_PER_MS
            fleet.update(member, summary=summary, summary_ns=summary_ns, inflight=inflight)
        for scheduling_class in scheduling_classes:
            followed = router.candidate_set(scheduling_class, NOW)
            again = unrestricted_router(fleet, router._timing, random.Random(1))
            again.latencies = router.latencies
            for region in fleet.members:
                fleet.mark_changed(region)
            rebuilt = again.candidate_set(scheduling_class, NOW)
            by_region = dict(zip(again.regions, rebuilt.weight.tolist(), strict=True))
            now_ = dict(zip(router.regions, followed.weight.tolist(), strict=True))
            assert now_ == by_region


def test_unused_node_kinds_are_dropped() -> None:
    had = (NodeClass(architecture="x86_64", nodes=1, max_cpu=8_000, max_memory=GIB, max_disk=GIB),)
    generated = [(True, True, 0, 0, had, True)] * 4
    _, router = build(generated, PLACES, {}, NO_PRICES)
    requested = Resources(cpu=1_000, memory=GIB, disk=GIB)
    scheduling_class = router.classes.of(
        TaskSpec(run=RunSpec(command=("true",)), resources=requested)
    )
    for revision in range(500):
        member = router._fleet.members[NAMES[0]]
        assert member.summary is not None
        other = changed(
            had[0], free_cpu=3_000, free_memory=GIB, free_disk=GIB, tags={"build": str(revision)}
        )
        router._fleet.update(member, summary=changed(member.summary, classes=(other,)))
        free = router.candidate_set(scheduling_class, NOW).free
        assert free[router.regions.index(NAMES[0])] == 1
    assert len(router._columns.kinds) < 100


def test_unchanged_summary_causes_no_reevaluation() -> None:
    had = (NodeClass(architecture="x86_64", nodes=1, max_cpu=8_000, max_memory=GIB, max_disk=GIB),)
    _, router = build([(True, True, 0, 0, had, True)] * 4, PLACES, {}, NO_PRICES)
    scheduling_class = router.classes.of(TaskSpec(run=RunSpec(command=("true",))))
    now, misses = NOW, []
    for _ in range(100):
        now = changed(now, boot_ns=now.boot_ns + 500 * NS_PER_MS)
        for member in list(router._fleet.members.values()):
            assert member.summary is not None
            summary = changed(member.summary, revision=member.summary.revision + 1)
            router._fleet.update(member, summary=summary, summary_ns=now.boot_ns)
        result = router.candidate_set(scheduling_class, now)
        misses.append(router.candidates.lookups - router.candidates.hits)
        assert not result.fails.any(), "no summary grows old"
    assert misses[-1] == misses[0]


def test_old_failures_decay_despite_unchanged_summaries() -> None:
    week_ms = 7 * 24 * 3_600_000
    fleet = Fleet(NOW, Timing(summary_max_age_ms=10 * week_ms))
    router = unrestricted_router(fleet, fleet._timing, random.Random(1))
    failed = HistoryRecord(key=f"keeps/eu/{Kind.GENERIC}", at_ms=NOW.utc_ms, bad=20.0, hours=1.0)
    router.history.load(failed)
    has = NodeClass(
        architecture="x86_64",
        nodes=1,
        max_cpu=8_000,
        max_memory=GIB,
        max_disk=GIB,
        free_cpu=8_000,
        free_memory=GIB,
        free_disk=GIB,
    )
    summary = Summary(region="eu", incarnation="i", revision=1, jurisdiction="DE", classes=(has,))
    member = fleet.attach(1, hello("eu", "DE"), NOW)
    fleet.update(member, summary=summary, summary_ns=NOW.boot_ns)
    requested = Resources(cpu=1_000, memory=GIB, disk=GIB)
    scheduling_class = router.classes.of(
        TaskSpec(run=RunSpec(command=("true",)), resources=requested)
    )
    before = float(router.candidate_set(scheduling_class, NOW).weight[0])
    later = Now(NOW.boot_ns + 4 * week_ms * NS_PER_MS, NOW.boot_id, NOW.utc_ms + 4 * week_ms)
    fleet.update(
        fleet.members["eu"], summary=changed(summary, revision=2), summary_ns=later.boot_ns
    )
    assert float(router.candidate_set(scheduling_class, later).weight[0]) > 4 * before
