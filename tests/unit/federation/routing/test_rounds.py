"""Routing end to end: preferences, prices, history, request limits and decision replay."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import PlanTask
from federation.domain.membership.what_if import WhatIf
from federation.domain.routing.decisions import DECISION, replay_differences
from federation.domain.routing.history import HistoryRecord, RunHistory
from federation.domain.routing.latency import Estimated, KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.decision import Decision
from intertie.model.lending import WhatIfReclaim
from intertie.model.money import Money
from intertie.model.pool import LendingTerms
from intertie.model.spec import (
    Accelerators,
    Budget,
    Estimate,
    Kind,
    Latency,
    Objective,
    Placement,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Variant,
    When,
)
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import Plan, Run
from intertie.model.token import Epoch, Token
from serverlib.model.federation_session import OfferRequest
from serverlib.runtime.effects import Fail, Reply, Write
from tests.support.federation import (
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
)

EDGE_FIRST = Placement(prefer=("edge",), spill_after=20_000)


def offer_requests(harness: CoreHarness, seconds: float) -> list[tuple[str, OfferRequest]]:
    result: list[tuple[str, OfferRequest]] = messages(harness.advance(seconds), OfferRequest)
    return result


def prices(version: str, euros: int) -> PriceList:
    return PriceList(version, "EUR", 2, {"cpu.held_core_ms": Money("EUR", euros)})


def plan(harness: CoreHarness, spec: TaskSpec, **more: Any) -> Plan:
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec, **more))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region)
    result = one(effects, Reply).value
    assert isinstance(result, Plan)
    return result


def taken_back(**amount: int) -> WhatIf:
    return WhatIf(reclaims=(WhatIfReclaim(region="eu", **amount),))


def test_preferred_region_is_asked_first(harness: CoreHarness) -> None:
    harness.connect("edge")
    harness.connect("core", classes=())
    harness.connect("core")
    task = harness.submit(make_spec(placement=EDGE_FIRST))
    requested = offer_requests(harness, 0.001)
    assert [region for region, _ in requested] == ["edge"]
    harness.offer(requested[0][1], "edge")
    assert harness.task(task).region == "edge"


def test_task_spills_from_preferred_region_after_timeout(
    harness: CoreHarness,
) -> None:
    harness.connect("edge")
    harness.connect("core")
    task = harness.submit(make_spec(placement=EDGE_FIRST))
    started = harness.clock.now().boot_ns
    while True:
        harness.send_summary("edge")
        harness.send_summary("core")
        requested = offer_requests(harness, 0.2)
        waited_s = (harness.clock.now().boot_ns - started) / 1e9
        if any(region == "core" for region, _ in requested):
            break
        assert waited_s < 25, "it never spills"
        for region, request in requested:
            harness.offer(request, region, units=1, units_now=0, expected_wait_ms=60_000)
    assert waited_s >= 20
    for region, request in requested:
        units = 1 if region == "core" else 0
        harness.offer(request, region, units=units, units_now=units)
    assert harness.task(task).region == "core"


def test_price_only_breaks_ties(harness: CoreHarness) -> None:
    harness.connect("dear")
    harness.connect("cheap")
    harness.core.router.prices = Prices(prices("p1", 1), {"dear": prices("p2", 5)})
    task = harness.submit()
    for region, request in offer_requests(harness, 0.001):
        harness.offer(request, region)
    assert harness.task(task).region == "cheap"
    other = harness.submit()
    for region, request in offer_requests(harness, 0.001):
        wait_ms = 600_000 if region == "cheap" else 0
        now = 0 if region == "cheap" else 1
        harness.offer(request, region, units_now=now, expected_wait_ms=wait_ms)
    assert harness.task(other).region == "dear"


def test_task_avoids_long_regional_queue(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("us")
    task = harness.submit()
    for region, request in offer_requests(harness, 0.001):
        harness.offer(request, region, units_now=0, expected_wait_ms=3_600_000)
    assert harness.task(task).state is TaskState.PENDING
    for region, request in offer_requests(harness, 0.5):
        harness.offer(request, region, units_now=int(region == "us"), expected_wait_ms=3_600_000)
    assert harness.task(task).region == "us"


def test_task_accepts_long_queue_of_only_region(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    task = harness.submit()
    for region, request in offer_requests(harness, 0.001):
        harness.offer(request, region, units_now=0, expected_wait_ms=3_600_000)
    assert harness.task(task).region == "eu"


def test_cost_objective_chooses_cheapest_region(harness: CoreHarness) -> None:
    harness.connect("dear", classes=())
    harness.connect("dear")
    harness.connect("west", jurisdiction="CN/CN-GZ/guian")
    harness.core.router.prices = Prices(prices("p1", 5), {"west": prices("p2", 1)})
    for _ in range(5):
        task = harness.submit(make_spec(objective=Objective.COST))
        for region, request in offer_requests(harness, 0.001):
            harness.offer(request, region)
        assert harness.task(task).region == "west"
    sent = all_of(harness.effects, SendAssignment)
    assert b'"price_version":"p2"' in sent[-1].grant.replace(b" ", b"")


def test_budget_filter_uses_quote(harness: CoreHarness) -> None:
    harness.connect()
    harness.core.router.prices = Prices(prices("p1", 3))
    requested = make_spec(
        budget=Budget(total=Money("EUR", 5)), estimate=Estimate(duration=2 * 3_600_000)
    )
    (verdict,) = plan(harness, requested).verdicts
    assert verdict.reason is WaitReason.BUDGET
    assert verdict.per_hour == Money("EUR", 3)
    other = make_spec(budget=Budget(total=Money("CNY", 500)), estimate=Estimate(duration=1_000))
    assert not plan(harness, other).verdicts[0].feasible


def test_a_task_with_a_budget_starts_where_there_are_no_prices(harness: CoreHarness) -> None:
    harness.connect()
    spec = make_spec(budget=Budget(total=Money("EUR", 5), per_hour=Money("EUR", 1)))
    assert plan(harness, spec).chosen == "eu"
    assert harness.state(harness.run_task(spec)) is TaskState.RUNNING


def test_latency_filter_requires_measurement(harness: CoreHarness) -> None:
    harness.connect()
    harness.connect("us", jurisdiction="US")
    requested_spec = make_spec(latency=Latency(origin="us", max_rtt=50))
    verdict, other = plan(harness, requested_spec).verdicts
    assert verdict.reason is other.reason is WaitReason.LATENCY, "an unmeasured pair fails"
    harness.core.router.latencies = KnownLatencies({("us", "eu"): Measured(20.0)}, {}, 1)
    verdict, _ = plan(harness, requested_spec).verdicts
    assert verdict.feasible
    assert verdict.rtt_p95_ms == 20.0


def test_region_lending_to_other_projects_is_not_asked(harness: CoreHarness) -> None:
    harness.connect(lending=LendingTerms(projects=("theirs",), left_cpu=8_000, left_memory=1 << 36))
    harness.submit(make_spec())
    assert not offer_requests(harness, 1)
    harness.send_summary(
        lending=LendingTerms(projects=("demo",), left_cpu=8_000, left_memory=1 << 36)
    )
    assert offer_requests(harness, 1)


def test_lending_time_limit_requires_task_timeout(
    harness: CoreHarness,
) -> None:
    """The region applies the same rule and would reject the other tasks."""
    lent = LendingTerms(longest_run_ms=3_600_000, left_cpu=8_000, left_memory=1 << 36)
    harness.connect(lending=lent)
    for timeout, fits in ((0, False), (7_200_000, False), (3_600_000, True)):
        (verdict,) = plan(
            harness, make_spec(run=RunSpec(command=("true",), timeout=timeout))
        ).verdicts
        assert verdict.feasible is fits, timeout


@pytest.mark.parametrize("estimate", [None, Estimate(duration=600_000)])
def test_timeout_caps_expected_duration(harness: CoreHarness, estimate: Estimate | None) -> None:
    harness.core.router.prices = Prices(prices("p1", 1))
    harness.connect()
    minute = Budget(total=Money("EUR", 0, 20_000_000))
    for timeout, fits in ((0, False), (60_000, True)):
        run = RunSpec(command=("true",), timeout=timeout)
        (verdict,) = plan(harness, make_spec(run=run, budget=minute, estimate=estimate)).verdicts
        assert verdict.feasible is (fits or estimate is None), verdict.checks
    assert verdict.success_ms is not None
    assert verdict.success_ms < 61_000


def test_lent_models_restrict_variants(harness: CoreHarness) -> None:
    lent = LendingTerms(models=("910B",), left_cpu=8_000, left_memory=1 << 36, left_devices=8)
    kind = {"vendor": "huawei", "model": "910B", "max_devices": 8, "device_memory": 64 << 30}
    harness.connect(lending=lent, classes=(make_node_class(**kind, free_blocks={8: 1}),))
    a100 = Resources(accelerators=Accelerators(count=1, model=("A100",)))
    b910 = Resources(accelerators=Accelerators(count=1, model=("910B",)))
    both = tuple(Variant(when=When(), command=("x",), resources=r) for r in (a100, b910))
    (verdict,) = plan(harness, make_spec(run=RunSpec(variants=both))).verdicts
    assert verdict.feasible
    (verdict,) = plan(harness, make_spec(run=RunSpec(variants=both[:1]))).verdicts
    assert "lending" in {check.name for check in verdict.checks if not check.passed}


def test_rejection_penalty_decays(harness: CoreHarness) -> None:
    harness.connect()
    harness.submit()
    ((region, request),) = offer_requests(harness, 0.001)
    harness.offer(request, region, units=0, units_now=0, refusal="full")
    task = next(iter(harness.core.tasks.live.values()))
    scheduling_class = harness.core.router.classes.of_task(task)
    memory = harness.core.router.penalties
    assert memory.factors(scheduling_class, harness.clock.now().boot_ns)[region] < 0.2
    assert not memory.factors(scheduling_class, harness.clock.now().boot_ns + 100 * 10**9)


def test_stored_decision_replays_identically(harness: CoreHarness) -> None:
    for region in ("eu", "us", "cn"):
        harness.connect(region)
    task = harness.submit()
    for region, request in offer_requests(harness, 0.001):
        harness.offer(request, region)
    run = harness.task(task).run
    (row,) = [w for w in all_of(harness.effects, Write) if w.kind == DECISION]
    assert (row.key, row.shard) == (present(run).decision, 1)
    decision = row.value
    assert isinstance(decision, Decision)
    assert len(decision.sampled) == 3
    assert len(decision.candidates) == 3
    assert replay_differences(decision) == ()
    reported = harness.core.explainer.explain_decision(harness.task(task), decision)
    assert (reported.chosen, reported.differences) == (present(run).region, ())
    harness.send_summary(present(run).region)
    reported = harness.core.explainer.explain_decision(harness.task(task), decision)
    assert any(present(run).region in text for text in reported.changed_inputs)


@pytest.mark.parametrize("change", ["seed", "weights", "lots"])
def test_replay_detects_tampered_decision(harness: CoreHarness, change: str) -> None:
    for region in ("eu", "us", "cn"):
        harness.connect(region)
    harness.submit()
    for region, request in offer_requests(harness, 0.001):
        wait_ms = 0 if region == "us" else 6_000
        harness.offer(request, region, units_now=0, expected_wait_ms=wait_ms + 1_000)
    (row,) = [w for w in all_of(harness.effects, Write) if w.kind == DECISION]
    decision = row.value
    assert isinstance(decision, Decision)
    match change:
        case "seed":
            tampered = [changed(decision, seed=seed) for seed in range(20)]
        case "weights":
            without = [
                changed(c, weight=c.weight * (c.region not in decision.sampled))
                for c in decision.candidates
            ]
            tampered = [changed(decision, candidates=tuple(without))]
        case _:
            tampered = [changed(decision, offer_parts=decision.offer_parts[::-1])]
    assert any(replay_differences(one) for one in tampered)


def test_reliability_ignores_user_errors(
    harness: CoreHarness,
) -> None:
    def seen(history: RunHistory, outcome: Outcome, failure: FailureClass | None) -> float:
        run = Run(
            n=1,
            token=Token(Epoch(1, 1), 1),
            region="eu",
            state=RunState.ENDED,
            outcome=outcome,
            failure_class=failure,
            started_ms=1_000,
            ended_ms=61_000,
        )
        for _ in range(5):
            history.record_run(run, kind=Kind.TRAINING, now_ms=61_000)
        return history.reliability("eu", Kind.TRAINING, 61_000).share

    good = seen(RunHistory(), Outcome.SUCCEEDED, None)
    bad = seen(RunHistory(), Outcome.FAILED, FailureClass.HARDWARE)
    users = seen(RunHistory(), Outcome.FAILED, FailureClass.USER)
    assert bad < users == 0.5 < good


def test_history_halves_in_seven_days() -> None:
    record = HistoryRecord(key="keeps/eu/generic", at_ms=0, good=8.0, bad=4.0)
    week_ms = 7 * 24 * 3_600_000
    aged = record.decayed(week_ms)
    assert (aged.good, aged.bad) == (4.0, 2.0)
    history = RunHistory()
    history.load(changed(record, hours=1_000.0))
    rate = [
        history.reliability("eu", Kind.GENERIC, weeks * week_ms).rate(10) for weeks in (0, 1, 60)
    ]
    assert rate[1] == pytest.approx((2.7e-4 * 72 + 2) / (72 + 500)), "failures and hours alike"
    assert rate[2] == pytest.approx(2.7e-4), "only the prior remains"


@pytest.mark.parametrize(
    ("failure", "is_penalized"), [(FailureClass.HARDWARE, True), (FailureClass.USER, False)]
)
def test_infrastructure_failure_penalizes_region(
    harness: CoreHarness, failure: FailureClass, is_penalized: bool
) -> None:
    task = harness.run_task(make_spec(name="resnet"))
    router = harness.core.router
    harness.end(task, Outcome.FAILED, failure)
    ended = harness.task(task)
    scheduling_class = router.classes.of_task(ended)
    factors = router.penalties.factors(scheduling_class, harness.clock.now().boot_ns)
    assert (factors.get("eu", 1.0) < 0.2) is is_penalized


def test_history_survives_restart(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(name="resnet"))
    now_ms = harness.clock.now().utc_ms
    harness.end(task, started_ms=now_ms - 60_000, ended_ms=now_ms)
    assert harness.state(task) is TaskState.SUCCEEDED
    harness.advance(11)
    harness.restart()
    scheduling_class = harness.core.router.classes.of(make_spec(name="resnet"), (), task.project)
    assert scheduling_class.work.source == "history"
    assert 54_000 < scheduling_class.work.ms < 66_000
    others = harness.core.router.classes.of(make_spec(name="resnet"), (), "other")
    assert others.work.source == "assumed", "history is per project"


def test_what_if_reclaims_devices(harness: CoreHarness) -> None:
    gpus = make_node_class(model="A100", max_devices=8, free_blocks={4: 1}, device_memory=80 << 30)
    harness.connect(classes=(gpus,))
    requested_spec = make_spec(resources=Resources(accelerators=Accelerators(count=4)))
    assert plan(harness, requested_spec).chosen == "eu"
    what_if_plan = plan(harness, requested_spec, what_if=taken_back(devices=3))
    assert not what_if_plan.chosen
    assert "has 1: ask for `count: 1`, or wait" in what_if_plan.remedy
    down = plan(harness, requested_spec, what_if=WhatIf(regions_down=frozenset({"eu"})))
    assert not down.verdicts[0].feasible
    unknown = harness.handle(
        PlanTask(
            correlation_id=1, spec=requested_spec, what_if=WhatIf(regions_down=frozenset({"mars"}))
        )
    )
    assert "mars" in str(one(unknown, Fail).error)


@pytest.mark.parametrize("lending", [None, LendingTerms(left_cpu=6_000, left_memory=64 << 30)])
def test_what_if_reclaims_cores(harness: CoreHarness, lending: LendingTerms | None) -> None:
    plain = make_node_class(max_cpu=8_000, free_cpu=6_000)
    gpus = make_node_class(
        model="A100", max_devices=8, free_blocks={8: 1}, max_cpu=8_000, free_cpu=0
    )
    harness.connect(classes=(gpus, plain), lending=lending)
    requested_spec = make_spec(resources=Resources(cpu=4_000))
    for cores, chosen in ((2, "eu"), (3, ""), (600, "")):
        what_if_plan = plan(harness, requested_spec, what_if=taken_back(cpu=1_000 * cores))
        assert (what_if_plan.chosen, what_if_plan.verdicts[0].feasible) == (chosen, True)
    assert plan(harness, requested_spec).chosen == "eu", "nothing real has changed"


def test_what_if_rejects_reclaim_of_absent_devices(
    harness: CoreHarness,
) -> None:
    harness.connect()
    effects = harness.handle(
        PlanTask(correlation_id=1, spec=make_spec(), what_if=taken_back(devices=1))
    )
    assert "eu has no devices: this changes nothing" in str(one(effects, Fail).error)


def test_estimated_latency_check_names_allow_estimated(harness: CoreHarness) -> None:
    harness.connect()
    harness.connect("us", jurisdiction="US")
    harness.core.router.latencies = KnownLatencies({("us", "eu"): Estimated(0.9)}, {}, 1)
    for allowed, has in (
        (False, "0.9 ms (estimated; requires `latency.allow_estimated`)"),
        (True, "0.9 ms (estimated)"),
    ):
        near = make_spec(latency=Latency(origin="us", max_rtt=50, allow_estimated=allowed))
        verdict = plan(harness, near).verdicts[0]
        check = next(check for check in verdict.checks if check.name == "latency")
        assert (check.have, check.passed) == (has, allowed)


def test_plan_lists_assumptions(harness: CoreHarness) -> None:
    harness.connect()
    (verdict,) = plan(harness, make_spec()).verdicts
    assert verdict.is_duration_assumed
    assert any(factor.name == "success" and factor.assumed for factor in verdict.weights)
    reported = make_spec(estimate=Estimate(duration=60_000), residency=Residency(within=("DE",)))
    (verdict,) = plan(harness, reported).verdicts
    assert not verdict.is_duration_assumed
