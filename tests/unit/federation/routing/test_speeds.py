"""Run times on device models: stated, guessed from data sheets, and learned from finished runs."""

import csv
import math
from statistics import mean
from typing import Any

import pytest

from federation.domain.events import SetProjectHome
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.run_times import FinishedRun, learn
from federation.domain.routing.speeds import speed_of, stated_run_ms
from federation.domain.routing.variants import estimate_variant
from intertie.base.values import changed
from intertie.model.pool import NodeClass
from intertie.model.spec import Accelerators, Estimate, Placement, Resources, TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.model.units import HOUR_MS
from serverlib.rules.capability.performance import model_of
from tests.support.datasets import data_file
from tests.support.federation import PROJECT, CoreHarness, make_node_class, make_spec, present

MODELS = {"k80": "Tesla K80", "p100": "Tesla P100-PCIE-16GB", "v100": "Tesla V100-SXM2-16GB"}
TEN_HOURS = Estimate(duration=10 * HOUR_MS)


def node(name: str, free: int = 1, nodes: int = 1) -> NodeClass:
    return make_node_class(
        vendor="nvidia", model=MODELS[name], nodes=nodes, max_devices=8, free_blocks={8: free}
    )


def job(count: int = 1, **fields: Any) -> TaskSpec:
    resources = Resources(accelerators=Accelerators(count=count))
    return make_spec(name="train", resources=resources, **fields)


@pytest.fixture
def labs(harness: CoreHarness) -> CoreHarness:
    for name in MODELS:
        harness.connect(name, classes=(node(name),))
    return harness


def finish(labs: CoreHarness, region: str, hours: float, spec: TaskSpec | None = None) -> None:
    spec = changed(spec or job(), placement=Placement(only=(region,)))
    task = labs.run_task(spec, region)
    # The federation accepts only durations that it has observed, so the history is fed directly.
    run = changed(task.runs[-1], outcome=Outcome.SUCCEEDED, useful_ms=round(hours * HOUR_MS))
    labs.core.router.record_run(changed(task, runs=(run,)), labs.clock.now())


def hours(labs: CoreHarness, spec: TaskSpec, project: str = PROJECT) -> dict[str, float]:
    router = labs.core.router
    single = router.classes.of(spec, project=project)
    facts = router.facts(labs.clock.now())
    return {
        region: estimate_variant(single, 0, member, facts)[1].run_ms / HOUR_MS
        for region, member in labs.core.fleet.members.items()
    }


def is_guessed(labs: CoreHarness, spec: TaskSpec, name: str) -> bool:
    router = labs.core.router
    single = router.classes.of(spec, project=PROJECT)
    return speed_of(single, node(name), router.facts(labs.clock.now()))[1]


def set_home(labs: CoreHarness, home: str) -> None:
    labs.handle(SetProjectHome(correlation_id=2, id=PROJECT, home=home))


def near(**expected: float) -> object:
    return pytest.approx(expected, rel=0.1)


def test_stated_duration_refers_to_the_home(labs: CoreHarness) -> None:
    set_home(labs, "v100")
    spec = job(estimate=TEN_HOURS)
    assert hours(labs, spec) == near(v100=10, p100=17.3, k80=40)
    assert [is_guessed(labs, spec, name) for name in MODELS] == [True, True, False]


def test_without_a_home_it_refers_to_the_median_region(labs: CoreHarness) -> None:
    assert hours(labs, job(estimate=TEN_HOURS)) == near(v100=5.8, p100=10, k80=23)


def test_unlisted_model_is_slow_even_beside_another_unlisted_home(labs: CoreHarness) -> None:
    labs.connect("new", classes=(changed(node("k80"), model="Unheard X1"),))
    set_home(labs, "new")
    times = hours(labs, job(estimate=TEN_HOURS))
    assert (times["new"], times["k80"]) == (10, 20)


def test_unlisted_model_of_the_home_is_slow_in_other_regions(labs: CoreHarness) -> None:
    labs.connect("home", classes=(node("k80"),))
    set_home(labs, "home")
    times = hours(labs, job(estimate=changed(TEN_HOURS, on="V100")))
    assert (times["home"], round(times["k80"])) == (10, 40)


def test_finished_runs_overrule_the_data_sheet_for_their_project(labs: CoreHarness) -> None:
    before = hours(labs, job(), "other")
    for _ in range(3):
        finish(labs, "v100", 10)
        finish(labs, "k80", 7)
    assert hours(labs, job()) == near(v100=10, p100=17.3, k80=7)
    assert [is_guessed(labs, job(), name) for name in MODELS] == [False, True, False]
    assert hours(labs, job(), "other") == before


def test_learned_speed_is_a_guess_until_the_home_is_measured(labs: CoreHarness) -> None:
    set_home(labs, "p100")
    finish(labs, "v100", 10)
    assert is_guessed(labs, job(), "v100")
    finish(labs, "p100", 20)
    assert not is_guessed(labs, job(), "v100")


def test_runs_count_in_proportion_to_their_estimates_but_not_in_filters(labs: CoreHarness) -> None:
    set_home(labs, "v100")
    for size in (1, 2, 40):
        finish(labs, "k80", size / 2, job(estimate=Estimate(duration=size * HOUR_MS)))
    spec = job(estimate=TEN_HOURS)
    assert hours(labs, spec) == near(v100=10, p100=17.3, k80=5)
    single = labs.core.router.classes.of(spec, project=PROJECT)
    assert {stated_run_ms(single, node(name)) for name in MODELS} == {10 * HOUR_MS}


@pytest.mark.parametrize("outlier", [0.01, 500])
@pytest.mark.parametrize("region", ["v100", "k80"])
def test_one_run_of_another_size_changes_nothing(
    labs: CoreHarness, region: str, outlier: float
) -> None:
    for _ in range(3):
        finish(labs, "v100", 10)
    before = hours(labs, job())
    finish(labs, region, outlier)
    assert hours(labs, job()) == before


def test_only_runs_with_the_nearest_number_of_devices_count(labs: CoreHarness) -> None:
    finish(labs, "v100", 2, job(8))
    finish(labs, "v100", 10, job(1))
    assert [round(hours(labs, job(count))["v100"]) for count in (1, 2, 8)] == [10, 10, 2]


@pytest.mark.parametrize(("first_region", "expected"), [("v100", "history"), ("k80", "assumed")])
def test_parts_of_a_resumed_task_add_up_on_one_model(
    labs: CoreHarness, first_region: str, expected: str
) -> None:
    task = labs.run_task(changed(job(), placement=Placement(only=("v100",))), "v100")
    last = changed(task.runs[0], outcome=Outcome.SUCCEEDED, useful_ms=HOUR_MS, resumed_step=3)
    first = changed(task.runs[0], region=first_region, useful_ms=9 * HOUR_MS)
    labs.core.router.record_run(changed(task, runs=(first, last)), labs.clock.now())
    work = labs.core.router.classes.of(job(), project=PROJECT).work
    assert work.source == expected
    assert work.is_guess or work.ms == pytest.approx(10 * HOUR_MS, rel=0.05)


def test_reported_model_is_learned_and_survives_a_restart(harness: CoreHarness) -> None:
    harness.connect("eu", classes=(node("v100"), node("k80")))
    task = harness.run_task(job())
    harness.update(task, RunState.RUNNING, device_model=MODELS["k80"])
    harness.end(task, useful_ms=60_000)
    harness.advance(11)
    harness.restart()
    assert harness.core.router.classes.of(job(), project=PROJECT).work.speeds == (("Tesla K80", 1),)


def test_row_without_models_gives_the_duration(labs: CoreHarness) -> None:
    key = f"takes/{job().kind}/{PROJECT}/train"
    row = HistoryRecord(key=key, at_ms=0, good=2, log_sum=2 * math.log(10 * HOUR_MS))
    labs.core.router.history.load(row)
    assert hours(labs, job())["p100"] == pytest.approx(10, rel=0.05)


@pytest.mark.parametrize(("free", "expected"), [((1, 1), 40), ((0, 1), 10), ((0, 0), 10)])
def test_mixed_region_counts_as_its_slowest_free_model(
    harness: CoreHarness, free: tuple[int, int], expected: float
) -> None:
    harness.connect("eu", classes=(node("k80", free[0]), node("v100", free[1], nodes=4)))
    assert hours(harness, job(estimate=TEN_HOURS)) == near(eu=expected)


def test_similar_runs_make_few_classes(labs: CoreHarness) -> None:
    classes = set()
    for n in range(40):
        finish(labs, "v100" if n % 2 else "p100", 10 + n % 7 / 20)
        classes.add(labs.core.router.classes.of(job(), project=PROJECT))
    assert len(classes) < 12


def test_one_run_on_each_model_finds_the_fastest_for_the_jobs_of_gavel() -> None:
    models = {name: model_of(node(name)) for name in MODELS}
    regrets = []
    with data_file("accelerators/gavel_throughputs.csv").open() as file:
        for row in csv.DictReader(file):
            rates = {name: float(row[f"{name}_steps_per_s"] or 0) for name in MODELS}
            if not all(rates.values()):
                continue
            runs = [FinishedRun(region=n, ms=round(1e9 / rates[n]), model=models[n]) for n in rates]
            learned = present(learn(runs, 0, 0)).by_model
            chosen = min(MODELS, key=lambda name: learned.get(models[name].name, math.inf))
            regrets.append(max(rates.values()) / rates[chosen])
    assert len(regrets) > 50
    assert mean(regrets) < 1.02
