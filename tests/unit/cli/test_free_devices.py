"""The free devices of a region by model, with their prices."""

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList, PriceRule
from intertie.cli.pools.free_devices import free_devices_of
from intertie.model.meters import CU_METER, DEVICE_METER
from intertie.model.money import Money
from intertie.model.pool import NodeClass, Summary
from intertie.model.states import Reachability, RegionState
from intertie.sdk.resources import Region

H100 = NodeClass(
    architecture="x86_64", model="NVIDIA H100 80GB HBM3", max_devices=8, free_blocks={2: 2}
)
CLASSES = (
    H100,
    changed(H100, free_blocks={3: 1}),
    changed(H100, startable=5, free_blocks={8: 1}),
    changed(H100, model="NVIDIA L4", free_blocks={}),
    NodeClass(architecture="x86_64"),
)
REGION = Region(
    name="regions/eu",
    state=RegionState.ACTIVE,
    reachability=Reachability.REACHABLE,
    summary=Summary(region="eu", incarnation="i", revision=1, jurisdiction="DE", classes=CLASSES),
)
RULES = (PriceRule(DEVICE_METER, (3 * 10**9,), model="H100"),)
TARIFF = PriceList("v1", "EUR", 2, {DEVICE_METER: Money("EUR", 1)}, RULES)


def test_each_model_has_its_free_devices_and_its_price() -> None:
    rows = [
        (row.model, row.free, row.max_free_per_node, row.on_demand, row.prices)
        for row in free_devices_of(REGION, TARIFF)
    ]
    assert rows == [
        ("NVIDIA H100 80GB HBM3", 7, 3, 8, (Money("EUR", 3),)),
        ("NVIDIA L4", 0, 0, 0, (Money("EUR", 1),)),
    ]


def test_an_unreachable_region_has_none_free() -> None:
    rows = free_devices_of(changed(REGION, reachability=Reachability.UNREACHABLE), TARIFF)
    assert {(row.free, row.on_demand, row.problem) for row in rows} == {(0, 0, "unreachable")}


def test_a_price_by_compute_unit_follows_the_model() -> None:
    tariff = PriceList("v2", "EUR", 2, {CU_METER: Money("EUR", 0, 1_000_000)})
    h100, l4 = (row.prices[0].total_nanos for row in free_devices_of(REGION, tariff))
    assert h100 > l4 > 0
