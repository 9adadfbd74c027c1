"""Routing compares variants, and everything that it grants follows the chosen one."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import PlanTask, SetProject
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.formats.specfile import spec_from_dict
from intertie.model.money import Money
from intertie.model.pool import LendingTerms
from intertie.model.project import ProjectSettings, Quotas
from intertie.model.spec import TaskSpec
from intertie.model.task import Plan
from serverlib.model.federation_session import OfferRequest
from serverlib.runtime.effects import Reply
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    make_gpu_class,
    make_node_class,
    messages,
    one,
    present,
)

H100 = make_gpu_class()
ASCEND = make_node_class(vendor="huawei", model="Ascend 910B3", max_devices=8, free_blocks={8: 2})
SMALL = {"name": "small", "resources": {"accelerators": "H100:2"}}
LARGE = {
    "name": "large",
    "resources": {"accelerators": "910B:4"},
    "gang": {"nodes": 2, "shared": []},
    "speed": 2,
}
"""At 1 EUR for a device and hour, SMALL takes 4 hours for 8 EUR, and LARGE 2 hours for 16 EUR."""


@pytest.fixture
def priced() -> CoreHarness:
    prices = PriceList("p1", "EUR", 2, {"accelerator.held_device_ms": Money("EUR", 1)})
    return CoreHarness(price_list=prices)


def task(*variants: object, **fields: Any) -> TaskSpec:
    run = {"command": ["train"], "variants": list(variants or (SMALL, LARGE))}
    return spec_from_dict({"run": run, "estimate": {"duration": "4h"}, **fields})


def next_request(harness: CoreHarness) -> tuple[str, OfferRequest]:
    ((region, request),) = messages(harness.advance(0.001), OfferRequest)
    return region, request


def devices_asked(harness: CoreHarness, spec: TaskSpec) -> list[int]:
    harness.submit(spec)
    return [each.devices * each.nodes for each in next_request(harness)[1].resource_requests]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, [8, 2]),
        ({"objective": "cost"}, [2, 8]),
        ({"objective": "carbon"}, [2, 8]),
        ({"objective": "cost", "tolerance": {"deadline": "3h"}}, [8]),
        ({"budget": {"total": "10 EUR"}}, [2]),
        ({"budget": {"per_hour": "3 EUR"}}, [2]),
        ({"placement": {"spill_after": "10m"}}, [8]),
    ],
)
def test_region_is_asked_for_allowed_variants_best_first(
    priced: CoreHarness, fields: dict[str, Any], expected: list[int]
) -> None:
    priced.connect(classes=(H100, ASCEND))
    assert devices_asked(priced, task(**fields)) == expected


@pytest.mark.parametrize("objective", ["success", "cost"])
def test_cpu_fallback_without_speeds_stays_a_fallback(priced: CoreHarness, objective: str) -> None:
    priced.connect(classes=(H100,))
    assert devices_asked(priced, task(SMALL, {"name": "cpu"}, objective=objective)) == [2, 0]


def test_gang_variant_is_left_out_where_guests_get_no_network(priced: CoreHarness) -> None:
    terms = LendingTerms(network="none", left_cpu=8_000, left_memory=1 << 36, left_devices=16)
    priced.connect(classes=(H100, ASCEND), lending=terms)
    assert devices_asked(priced, task()) == [2]


def test_variant_above_the_quota_does_not_block_the_task(priced: CoreHarness) -> None:
    settings = ProjectSettings(quotas=Quotas(device_millis=4_000))
    priced.handle(SetProject(correlation_id=0, id=PROJECT, create=True, settings=settings))
    priced.connect("east", classes=(ASCEND,))
    priced.connect("west", classes=(H100, ASCEND))
    submitted = priced.submit(task())
    for _ in range(4):
        for region, request in messages(priced.advance(0.5), OfferRequest):
            priced.offer(request, region, variant=0)
    assert present(priced.task(submitted).run).variant == 0


@pytest.mark.parametrize(("position", "variant", "nodes"), [(0, 1, 2), (1, 0, 1)])
def test_grant_is_for_the_offered_variant(
    priced: CoreHarness, position: int, variant: int, nodes: int
) -> None:
    priced.connect(classes=(H100, ASCEND))
    priced.submit(task())
    assignment = one(priced.offer(next_request(priced)[1], variant=position), SendAssignment)
    assert present(assignment.task.run).variant == variant
    assert parse_grant(assignment.grant).nodes == nodes


def test_region_cannot_offer_a_variant_that_the_budget_excludes(priced: CoreHarness) -> None:
    priced.connect(classes=(H100, ASCEND))
    submitted = priced.submit(task(budget={"total": "10 EUR"}))
    priced.offer(next_request(priced)[1], variant=1)
    assert not priced.task(submitted).runs


def test_among_many_regions_the_one_with_the_fast_variant_is_asked(priced: CoreHarness) -> None:
    for number in range(9):
        priced.connect(f"west-{number}", classes=(H100,))
    priced.connect("east", classes=(ASCEND,))
    priced.submit(task())
    requests = dict(messages(priced.advance(0.001), OfferRequest))
    assert "east" in requests
    assert len(requests) <= 5


def test_plan_quotes_the_offered_variant_and_names_an_impossible_one(priced: CoreHarness) -> None:
    priced.connect(classes=(H100, ASCEND))
    spec = task(SMALL, LARGE, {"resources": {"accelerators": "MI300X:8"}, "speed": 9})
    ((_, request),) = messages(priced.handle(PlanTask(correlation_id=9, spec=spec)), OfferRequest)
    plan = one(priced.offer(request, variant=1), Reply).value
    assert isinstance(plan, Plan)
    (verdict,) = plan.verdicts
    assert (verdict.variant, verdict.cost) == (0, Money("EUR", 8))
    assert [(row.name, row.units_now, row.cost) for row in verdict.variants] == [
        ("large", 0, Money("EUR", 16)),
        ("small", 1, Money("EUR", 8)),
        ("2", 0, None),
    ]
    (warning,) = plan.warnings
    assert warning.startswith("run.variants[2]: no region")


def test_large_federation_still_finds_the_only_affordable_of_many_variants(
    priced: CoreHarness,
) -> None:
    for number in range(30):
        priced.connect(f"r{number}", classes=(H100,))
    costly = ({"resources": {"accelerators": 8}, "speed": speed} for speed in range(2, 33))
    priced.submit(task(*costly, SMALL, budget={"per_hour": "3 EUR"}))
    _, request = messages(priced.advance(0.001), OfferRequest)[0]
    assert [each.devices for each in request.resource_requests] == [2]
