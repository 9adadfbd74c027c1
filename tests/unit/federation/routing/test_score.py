"""The rules of the score, each on both sides of its limit, and what a lying region can gain."""

from typing import Any

import pytest

from federation.domain.events import PlanTask, SetProjectHome
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from federation.domain.timing import Timing
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.errors import IntertieError
from intertie.model.money import Money
from intertie.model.pool import LendingTerms
from intertie.model.spec import (
    Accelerators,
    DataItem,
    Estimate,
    Kind,
    Latency,
    Objective,
    Resources,
    TaskSpec,
)
from intertie.model.states import Outcome, Party, RunState, TaskState
from intertie.model.task import Plan
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.model.validate import validate
from serverlib.model.federation_session import CancelRun, OfferRequest
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    make_gpu_class,
    make_spec,
    messages,
    present,
    reply,
)

GPU = Resources(accelerators=Accelerators(count=1))
V100, H100, K80 = "V100-SXM2-16GB", "H100 80GB HBM3", "K80"
OfferFields = dict[str, Any]


def federation(**models: str) -> CoreHarness:
    """Return regions with one model each. The one named `home` is the project's home."""
    harness = CoreHarness(timing=Timing(summary_max_age_ms=1_000 * HOUR_MS))
    for region, model in models.items():
        terms = LendingTerms(home_projects=(PROJECT,)) if region == "home" else None
        harness.connect(region, classes=(changed(make_gpu_class(), model=model),), lending=terms)
    if "home" in models:
        harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="home"))
    return harness


def job(hours: float = 0, on: str = "", **fields: Any) -> TaskSpec:
    estimate = Estimate(duration=round(hours * HOUR_MS), on=on) if hours else None
    return make_spec(resources=GPU, estimate=estimate, **fields)


def waits(minutes: float) -> OfferFields:
    return {"units_now": 0, "expected_wait_ms": round(minutes * MINUTE_MS), "position": 1}


def destroys(hours: float) -> OfferFields:
    return waits(1) | {"preempts": 1, "destroyed_ms": round(hours * HOUR_MS)}


def answer(harness: CoreHarness, seconds: float, offers: dict[str, OfferFields]) -> None:
    for region, request in messages(harness.advance(seconds), OfferRequest):
        harness.offer(request, region, **offers.get(region, {}))


def choose(harness: CoreHarness, spec: TaskSpec, **offers: OfferFields) -> Plan:
    """Return the plan of a task, after checking that the task itself goes where that says."""
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec, project=PROJECT))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region, **offers.get(region, {}))
    plan: Plan = reply(effects, Plan)
    task = harness.submit(spec)
    for _ in range(2):
        answer(harness, 0.5, offers)
    assert harness.task(task).region == plan.chosen
    return plan


@pytest.mark.parametrize(
    ("hours", "wait_min", "chosen"),
    [(0, 9, "home"), (0, 11, "away"), (0.1, 9, "home"), (0.1, 11, "away"), (50, 60, "home")],
)
def test_home_has_a_bonus_and_wins_ties(hours: float, wait_min: int, chosen: str) -> None:
    harness = federation(home=V100, away=V100)
    assert choose(harness, job(hours), home=waits(wait_min)).chosen == chosen


def test_a_task_waits_for_its_data_and_says_so() -> None:
    harness = federation(home=V100, away=V100)
    corpus = DataItem(name="corpus", uri="s3://lab/corpus", size=2 * 10**12, at=("home",))
    harness.core.router.latencies = KnownLatencies({}, {"away": 12.5e6})
    plan = choose(harness, job(4, data=(corpus,)), home=waits(120))
    reason = "It waits for its home home, because a copy of its data to away would take 44 h."
    assert plan.conclusion == reason

    answer(harness, 0.001, {"home": waits(120)})
    (task,) = harness.core.tasks.live.values()
    assert harness.core.explainer.explain(task, harness.clock.now()).conclusion == reason


@pytest.mark.parametrize(("home", "chosen"), [({}, "home"), (waits(11), "fast")])
def test_a_guessed_speed_draws_no_task_from_a_free_home(home: OfferFields, chosen: str) -> None:
    harness = federation(home=V100, away=V100, fast=H100)
    assert choose(harness, job(10), home=home).chosen == chosen


@pytest.mark.parametrize(
    ("away_model", "away", "destroyed_h", "chosen"),
    [
        (V100, {}, 0.1, "home"),
        (V100, {}, 40, "away"),
        (V100, waits(5), 40, "home"),
        (K80, {}, 40, "home"),
    ],
)
def test_a_task_spares_guests_only_if_it_starts_at_once_and_loses_under_an_hour(
    away_model: str, away: OfferFields, destroyed_h: float, chosen: str
) -> None:
    harness = federation(home=V100, away=away_model)
    assert choose(harness, job(2), home=destroys(destroyed_h), away=away).chosen == chosen


@pytest.mark.parametrize(
    ("reclaims", "hours", "wait_min", "chosen"),
    [(1, 10, 30, "away"), (4, 10, 300, "home"), (4, 0, 9, "home"), (4, 0, 11, "away")],
)
def test_only_repeated_reclaims_are_worth_a_wait_and_only_for_work_of_known_length(
    reclaims: int, hours: float, wait_min: int, chosen: str
) -> None:
    harness = federation(home=V100, away=V100)
    record = HistoryRecord(key="lends/away", at_ms=harness.clock.now().utc_ms, bad=reclaims)
    harness.core.router.history.load(record)
    assert choose(harness, job(hours), home=waits(wait_min)).chosen == chosen


def with_origin(harness: CoreHarness) -> Latency:
    """Make `near` the origin, and `far` a little cheaper."""
    router = harness.core.router
    trips = {("near", "near"): Measured(0.2), ("near", "far"): Measured(204.0)}
    router.latencies = KnownLatencies(trips, {})
    dear, cheap = (
        PriceList(f"p{n}", "EUR", 2, {"cpu.held_core_ms": Money("EUR", n)}) for n in (9, 8)
    )
    router.prices = Prices(dear, {"far": cheap})
    return Latency(origin="near", max_rtt=500)


@pytest.mark.parametrize(
    ("far_model", "fields", "near", "chosen"),
    [
        (V100, {}, {}, "near"),
        (V100, {"objective": Objective.COST}, {}, "far"),
        (H100, {}, {}, "far"),
        (H100, {"objective": Objective.LATENCY}, {}, "near"),
        (H100, {"objective": Objective.LATENCY}, waits(60), "far"),
    ],
)
def test_latency_breaks_ties_or_ranks_first(
    far_model: str, fields: dict[str, Any], near: OfferFields, chosen: str
) -> None:
    harness = federation(near=V100, far=far_model)
    spec = job(4, latency=with_origin(harness), **fields)
    assert choose(harness, spec, near=near).chosen == chosen


def test_a_service_with_an_origin_takes_the_nearest_region() -> None:
    classes = federation().core.router.classes
    spec = job(kind=Kind.SERVICE, latency=Latency(origin="near", max_rtt=500))
    assert classes.of(spec).objective is Objective.LATENCY


def test_the_latency_objective_needs_an_origin_but_no_limit() -> None:
    validate(job(objective=Objective.LATENCY, latency=Latency(origin="near")))
    with pytest.raises(IntertieError, match=r"latency\.origin"):
        validate(job(objective=Objective.LATENCY))


def test_among_many_regions_the_best_are_always_asked() -> None:
    harness = federation(**{f"r{n}": V100 for n in range(100)}, fast=H100)
    harness.core.router.latencies = KnownLatencies({("r1", "r1"): Measured(0.2)}, {})
    corpus = DataItem(name="corpus", uri="s3://lab/corpus", size=10**9, at=("r2",))
    harness.submit(job(data=(corpus,), objective=Objective.LATENCY, latency=Latency(origin="r1")))
    asked = dict(messages(harness.advance(0.001), OfferRequest))
    assert {"fast", "r1", "r2"} <= asked.keys()
    assert len(asked) <= 8


def test_only_the_tasks_far_back_in_a_queue_take_a_slow_device() -> None:
    harness = federation(home=V100, away="P100-PCIE-16GB")
    harness.send_summary(
        "home",
        classes=(changed(make_gpu_class(), model=V100, nodes=1, max_devices=1),),
        lending=LendingTerms(home_projects=(PROJECT,)),
    )
    tasks = [harness.submit(job(10)) for _ in range(6)]
    answer(harness, 0.001, {"home": waits(30)})
    regions = [harness.task(task).region for task in tasks]
    assert (regions[0], regions[-1]) == ("", "away")
    assert regions == sorted(regions)


@pytest.mark.parametrize("promise", [{}, waits(0.1), destroys(0)])
def test_regions_that_never_keep_their_promise_cannot_hold_a_task(promise: OfferFields) -> None:
    harness = federation(liar=H100, other=H100, honest=V100)
    task = harness.submit(job(1, on=V100))
    handled = 0
    for _ in range(6 * 60):
        answer(harness, 60, {"liar": promise, "other": promise})
        for region, _ in messages(harness.effects[handled:], CancelRun):
            withdrawn = {"outcome": Outcome.EVICTED, "cause": Party.FEDERATION}
            harness.update(harness.task(task), RunState.ENDED, region, **withdrawn)
        handled = len(harness.effects)
        if harness.task(task).region == "honest":
            break
    task = harness.task(task)
    assert (task.state, present(task.run).region) == (TaskState.ASSIGNED, "honest")
    assert len(task.runs) <= 10


def test_a_task_that_misses_the_nearest_region_names_it() -> None:
    harness = federation(near=V100, far=V100, other=V100)
    harness.core.router.latencies = KnownLatencies({("near", "near"): Measured(0.2)}, {})
    spec = job(objective=Objective.LATENCY, latency=Latency(origin="near"))
    plan = choose(harness, spec, near=waits(60), other=waits(20))
    assert plan.conclusion.endswith("because the nearest region, near, cannot start it now.")


def test_a_task_that_waits_at_home_with_a_worse_score_says_why() -> None:
    plan = choose(federation(home=V100, away=V100), job(1), home=waits(60), away=waits(30))
    assert plan.conclusion == (
        "It waits for its home home, because it keeps its rights there, and can still move when "
        "away is free."
    )
