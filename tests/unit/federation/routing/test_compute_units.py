"""Routing around saturated regions, and estimates and bills by compute units."""

import csv
import math
from statistics import median

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import PlanTask
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.pool import NodeClass
from intertie.model.spec import Accelerators, Estimate, Resources, TaskSpec
from intertie.model.task import Plan
from intertie.rules.capability.devices import find_data_sheet
from serverlib.model.federation_session import OfferRequest
from serverlib.rules.capability.performance import relative_speed
from tests.support.datasets import data_file
from tests.support.federation import (
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    present,
    reply,
)

H100, T4 = "NVIDIA H100 80GB HBM3", "Tesla T4"
SATURATED = "saturated node n1 (memory bandwidth)"


def _class(model: str, tflops: str = "", bandwidth: str = "") -> NodeClass:
    tags = {"device_tflops": tflops, "device_bandwidth": bandwidth} if tflops else {}
    return make_node_class(
        vendor="nvidia", model=model, max_devices=8, free_blocks={8: 2}, tags=tags
    )


def _spec(min_tflops: int = 0) -> TaskSpec:
    resources = Resources(accelerators=Accelerators(count=2, min_tflops=min_tflops))
    return make_spec(resources=resources, estimate=Estimate(duration=3_600_000, on="A100"))


def _plan(harness: CoreHarness, spec: TaskSpec, saturated: str = "") -> Plan:
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region, saturated=SATURATED * (region == saturated))
    return reply(effects, Plan)


def _round(harness: CoreHarness, seconds: float, *saturated: str) -> list[str]:
    """Let time pass, answer the requests for offers, and return the regions that got tasks."""
    effects: list[object] = []
    for region, request in messages(harness.advance(seconds), OfferRequest):
        effects += harness.offer(request, region, saturated=SATURATED * (region in saturated))
    return [each.task.region for each in all_of(effects, SendAssignment)]


@pytest.mark.parametrize(("busy", "idle"), [("eu", "us"), ("us", "eu")])
def test_task_goes_to_the_region_that_is_not_saturated(
    harness: CoreHarness, busy: str, idle: str
) -> None:
    harness.connect(busy)
    harness.connect(idle)
    plan = _plan(harness, make_spec(), saturated=busy)
    assert plan.chosen == idle
    assert {v.region: v.saturated for v in plan.verdicts} == {busy: SATURATED, idle: ""}
    harness.submit()
    assert _round(harness, 0.001, busy) == [idle]


def test_only_region_takes_the_task_although_it_is_saturated(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.submit()
    assert _round(harness, 0.001, "eu") == ["eu"]


def test_task_does_not_starve_if_all_regions_are_saturated(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("us")
    harness.submit()
    assert len(_round(harness, 0.001, "eu", "us")) == 1


def test_region_gains_nothing_by_overstating_its_devices() -> None:
    rates = {"cu.held_ms": Money.parse("EUR", "0.01")}
    harness = CoreHarness(price_list=PriceList("p1", "EUR", 2, rates))
    harness.connect("eu", classes=(_class(T4, "5000", "9000"),))
    harness.connect("us", classes=(_class(T4),))
    liar, honest = _plan(harness, _spec()).verdicts
    assert liar.per_hour == honest.per_hour == Money.parse("EUR", "1.30")
    assert liar.success_ms == honest.success_ms
    assert not any(verdict.feasible for verdict in _plan(harness, _spec(100)).verdicts)
    harness.disconnect("us")
    harness.submit(_spec())
    (assignment,) = harness.place("eu")
    assert parse_grant(assignment.grant).resources["cu.held_ms"] == 2 * 65 * 1_000


def test_estimate_follows_compute_units(harness: CoreHarness) -> None:
    harness.connect("fast", classes=(_class(H100, "750", "3000"),))
    harness.connect("sick", classes=(_class(H100, "200", "1500"),))
    harness.connect("slow", classes=(_class(T4),))
    plan = _plan(harness, _spec())
    minutes = {v.region: v.success_ms / 60_000 for v in plan.verdicts}
    assert plan.chosen == "fast"
    assert 20 < minutes["fast"] < 35 < minutes["sick"] < 90 < minutes["slow"]
    assert "2.3 times the speed of A100, by compute units" in plan.verdicts[0].assumed


def test_compute_units_predict_mlperf_within_a_third() -> None:
    models = {
        "H100-SXM": H100,
        "H100-PCIe": "NVIDIA H100 PCIe",
        **{name: f"NVIDIA {name}" for name in ("T4", "A10", "A30", "L4", "L40S", "H200", "B200")},
    }
    errors = []
    with data_file("accelerators/mlperf_best_per_accelerator.csv").open() as file:
        for row in csv.DictReader(file):
            reference = row["reference"].removesuffix("-SXM-80").removesuffix("-SXM")
            if row["accelerator"] in models and find_data_sheet(reference):
                speed = present(relative_speed(_class(models[row["accelerator"]]), reference))
                errors.append(abs(math.log(speed / float(row["relative_to_reference"]))))
    assert len(errors) > 100
    assert math.exp(median(errors)) < 4 / 3
