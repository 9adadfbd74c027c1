"""Where a task runs when waits, data, device models, failures and guests pull in different ways."""

import json
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.meters import DEVICE_METER
from intertie.model.money import NANOS, Money
from intertie.model.project import Project
from intertie.model.spec import DataItem, Estimate, Objective, Placement
from intertie.model.states import Outcome
from intertie.rules.scheduling.snapshot import NodeGroup, RegionSnapshot
from servercli.lab import policies
from tests.simulation.test_federation_twin import GPUS, HOUR, NODE, Task, snapshot, spec, task
from twin.workload.conditions import TrueConditions
from twin.workload.federation import FederationSimulation
from twin.workload.results import TaskResult

V100, P100, K80 = "V100-SXM2-16GB", "P100-PCIE-16GB", "K80"
RESNET = {V100: 1.0, P100: 0.565, K80: 0.18}
"""The speeds of one training, in the range that Gavel (OSDI 2020) has measured."""
MBIT = 125_000
TB = 10**12


def lab(name: str, model: str = V100, usd: float = 0, **fields: Any) -> RegionSnapshot:
    """Return a lab with eight GPUs. `us` is the home of `ours`, and `de` wins ties by its name."""
    own = "ours" if name == "us" else "theirs"
    lending = changed(policies.initial_lending(own), projects=("ours", "theirs"))
    devices = tuple(changed(GPUS[0], index=n, uuid=f"g{n}", model=model) for n in range(8))
    rates = {DEVICE_METER: Money.of_nanos("USD", round(usd * NANOS))}
    return RegionSnapshot(
        name=name,
        jurisdiction=name.upper(),
        nodes=(NodeGroup(count=1, capability=changed(NODE, devices=devices)),),
        lending=changed(lending, revision=1),
        tariff=json.dumps(PriceList(name, "USD", 2, rates).to_fields()) if usd else "",
        **fields,
    )


def ours(hours: float, gpus: int = 8, *, at: float = 0, **fields: Any) -> Task:
    return task(round(60 * hours), spec(gpus, **fields), at=round(60 * at), project="ours")


def busy(region: str, hours: float, *, at: float = 0, is_stated: bool = True) -> Task:
    """Return work of a region's owner that fills it."""
    what = spec(8, estimate=Estimate(duration=round(hours * HOUR)) if is_stated else None)
    fields: dict[str, Any] = {"project": "owner", "region": region, "is_native": True}
    return task(round(60 * hours), what, at=round(60 * at), **fields)


def data(region: str, size: int = 2 * TB, name: str = "set") -> tuple[DataItem, ...]:
    return (DataItem(name=name, uri=f"s3://{region}/{name}", size=size, at=(region,)),)


def simulate(
    regions: list[RegionSnapshot], tasks: list[Task], *, home: str = "us", **conditions: Any
) -> list[TaskResult]:
    """Return the results of our tasks, which have the speeds of `RESNET`."""
    speeds = {str(n): RESNET for n, (_, arrival) in enumerate(tasks) if arrival.project == "ours"}
    given = snapshot(regions, tasks, projects=(Project(id="ours", home=home),))
    simulation = FederationSimulation(
        given, seed=1, conditions=TrueConditions(speeds=speeds, **conditions)
    )
    simulation.run_until()
    return [result for result in simulation.results() if result.project == "ours"]


def hours(result: TaskResult) -> float:
    assert result.ended_ms is not None
    return round((result.ended_ms - result.submit_ms) / HOUR, 1)


def test_the_twin_copies_at_the_true_rate_and_caches_the_copy() -> None:
    away: dict[str, Any] = {"data": data("us"), "placement": Placement(only=("de",))}
    tasks = [busy("de", 1), ours(4, **away), ours(4, at=100, **away)]
    links = {("us", "de"): 100 * MBIT}
    results = simulate([lab("de", bandwidth=1000 * MBIT), lab("us")], tasks, links=links)
    prepared_h = 0.25
    assert [hours(each) for each in results] == [round(1 + 44.44 - prepared_h + 4, 1), 4]


def test_the_twin_slows_a_run_by_its_device_and_by_saturation() -> None:
    (result,) = simulate([lab("us", K80)], [ours(36)], saturated={"us": 1.5})
    assert hours(result) == 300


def test_a_task_waits_for_the_busy_region_that_has_its_data() -> None:
    regions = [lab("de", bandwidth=100 * MBIT), lab("us", bandwidth=100 * MBIT)]
    (result,) = simulate(regions, [busy("us", 2), ours(4, data=data("us"))], home="")
    assert hours(result) == 6


def test_a_task_leaves_an_idle_home_for_its_data() -> None:
    regions = [lab("de", bandwidth=100 * MBIT), lab("us", bandwidth=100 * MBIT)]
    (result,) = simulate(regions, [ours(4, data=data("de"))])
    assert hours(result) == 4


@pytest.mark.parametrize("is_stated", [True, False])
def test_one_transfer_shows_that_an_undeclared_link_is_slow(is_stated: bool) -> None:
    earlier = ours(0.1, data=data("us", TB // 1000, "small"), placement=Placement(only=("de",)))
    tasks = [earlier, busy("us", 12, at=1, is_stated=is_stated), ours(4, at=1.5, data=data("us"))]
    results = simulate([lab("de"), lab("us")], tasks, links={("us", "de"): 100 * MBIT})
    assert hours(results[1]) == 15.5


def test_a_short_wait_at_home_beats_an_idle_slow_device() -> None:
    (result,) = simulate([lab("de", K80), lab("us")], [busy("us", 0.5), ours(10)])
    assert hours(result) == 10.5


@pytest.mark.parametrize("slow", [P100, K80])
def test_a_named_job_runs_on_the_faster_model(slow: str) -> None:
    tasks = [ours(10, 1, at=60 * n, name="train") for n in range(30)]
    results = simulate([lab("de", slow), lab("us")], tasks, home="")
    assert {hours(each) for each in results[10:]} == {10}


def test_the_cheapest_run_is_not_on_the_cheapest_device() -> None:
    tasks = [ours(10, 1, at=60 * n, name="train", objective=Objective.COST) for n in range(30)]
    results = simulate([lab("de", K80, usd=0.9), lab("us", usd=2.5)], tasks, home="")
    costs = (run.cost for each in results[10:] for run in each.runs)
    assert {cost and round(cost.total_nanos / NANOS) for cost in costs} == {25}


def test_tasks_leave_a_home_that_loses_most_runs() -> None:
    tasks = [ours(10, 1, at=4 * n, name="train") for n in range(30)]
    results = simulate([lab("de"), lab("us", failures_per_hour=0.2)], tasks)
    assert sum(run.outcome == Outcome.LOST for each in results[10:] for run in each.runs) == 0


def test_a_task_leaves_a_saturated_home() -> None:
    (result,) = simulate([lab("de"), lab("us")], [ours(4)], saturated={"us": 1.25})
    assert [run.region for run in result.runs] == ["de"]


def test_a_short_job_borrows_instead_of_destroying_days_of_a_guest() -> None:
    guest = task(60 * 60, spec(8, placement=Placement(only=("us",))), project="theirs")
    (result,) = simulate([lab("de"), lab("us")], [guest, ours(0.1, at=40)])
    assert [run.region for run in result.runs] == ["de"]


def test_a_sweep_that_arrives_during_a_round_stays_with_its_data() -> None:
    regions = [lab("de", bandwidth=100 * MBIT), lab("us", bandwidth=100 * MBIT)]
    results = simulate(regions, [ours(1, 1, data=data("de"))] * 24)
    assert max(map(hours, results)) == 3


def test_a_task_that_prefers_its_home_takes_it_back_from_a_guest() -> None:
    guest = task(60 * 60, spec(8, placement=Placement(only=("us",))), project="theirs")
    own = ours(1, at=40, placement=Placement(prefer=("us",)))
    (result,) = simulate([lab("de"), lab("us")], [guest, own])
    assert [run.region for run in result.runs] == ["us"]


@pytest.mark.parametrize(("size", "region"), [(TB // 10_000, "de"), (2 * TB, "us")])
def test_the_cheapest_run_includes_the_billed_copy(size: int, region: str) -> None:
    regions = [lab("de", usd=1.5, bandwidth=100 * MBIT), lab("us", usd=2)]
    (result,) = simulate(regions, [ours(1, data=data("us", size), objective=Objective.COST)])
    assert [run.region for run in result.runs] == [region]


def test_among_many_idle_slow_regions_a_task_waits_for_the_fast_one() -> None:
    slow = [changed(lab(f"r{n}", K80), jurisdiction="DE") for n in range(12)]
    own = ours(10, at=0.02, estimate=Estimate(duration=10 * HOUR, on=V100))
    (result,) = simulate([*slow, lab("us")], [busy("us", 0.5), own], home="")
    assert hours(result) == 10.5
