"""A task keeps the prices that it was quoted, and no tariff exceeds the administrator's ceiling."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from federation.adapters.prices import register_prices
from federation.config import Config
from federation.domain.billing.ceiling import PriceCeiling
from federation.domain.billing.price_changes import HOLD_MS
from federation.domain.effects import SendAssignment
from federation.domain.events import PublishTariff
from federation.domain.routing.prices import Prices
from federation.server.billing.metering.price_lists import PriceLists
from intertie.api.metering.v1.metering_service_pb2 import PublishTariffRequest
from intertie.base.interfaces import NS_PER_MS
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList, SignedPrices
from intertie.errors import IntertieError
from intertie.formats.tariff_file import parse_tariff
from intertie.model.money import Money
from intertie.model.spec import Budget
from intertie.model.states import FailureClass, Outcome
from serverlib.config import load
from serverlib.store.memory import MemoryStore
from tests.support.federation import CoreHarness, make_spec, reply

SIGNER = StatementSigner.from_seed(b"\5" * 32)
PERIODS = {"time_zone": "UTC", "periods": {"day": "08:00-20:00", "night": "otherwise"}}
CPU = {"meter": "cpu", "price": 1}


def text(version: str, cpu: float = 1, **fields: Any) -> bytes:
    document = {"version": version, "currency": "EUR", "rates": [CPU | {"price": cpu}]}
    return json.dumps(document | fields).encode()


def tariff(version: str, cpu: float = 1, **fields: Any) -> PriceList:
    return parse_tariff(text(version, cpu, **fields), "tariff")


def publish(harness: CoreHarness, prices: PriceList, region: str = "eu") -> None:
    signed = SignedPrices(prices, b"signed")
    reply(harness.handle(PublishTariff(correlation_id=98, region=region, signed=signed)), str)


def versions(assignments: list[SendAssignment]) -> list[str]:
    return [parse_grant(each.grant).price_version for each in assignments]


def ceiling_of(tmp_path: Path, *settings: str) -> PriceCeiling:
    flags = [f"state_dir={tmp_path}", *(f"price_ceiling.{each}" for each in settings)]
    return load(Config, flags=flags, environment={}).price_ceiling.as_ceiling()


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness(price_list=tariff("quoted"))
    harness.connect()
    harness.renew()
    return harness


@pytest.mark.parametrize("region", ["eu", ""], ids=["own tariff", "default"])
@pytest.mark.parametrize("budget", [None, Budget(per_hour=Money("EUR", 2))])
def test_an_evicted_task_keeps_its_price_also_after_a_restart(
    harness: CoreHarness, region: str, budget: Budget | None
) -> None:
    task = harness.run_task(make_spec(budget=budget))
    publish(harness, tariff("raised", 50), region)
    harness.end(task, Outcome.EVICTED)
    harness.restart()
    harness.connect()
    assert versions(harness.place_after_backoff()) == ["quoted"]
    harness.submit()
    assert versions(harness.place()) == ["raised"]


def test_later_members_and_manual_retries_keep_the_price(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=2, max_parallel=1))
    (first,) = harness.place()
    publish(harness, tariff("raised", 1_000))
    harness.end(first.task, Outcome.FAILED, FailureClass.USER)
    (second,) = harness.place()
    harness.end(second.task)
    harness.retry(array)
    assert versions([second, *harness.place_after_backoff()]) == ["quoted", "quoted"]


def test_each_task_keeps_its_own_quote_through_many_increases(harness: CoreHarness) -> None:
    harness.disconnect()
    first = harness.submit()
    for price in range(2, 30):
        publish(harness, tariff(f"p{price}", price))
        if price == 5:
            second = harness.submit()
    harness.connect()
    assigned = {each.task.id: versions([each])[0] for each in harness.place_after_backoff()}
    assert assigned == {first.id: "quoted", second.id: "p5"}
    assert len(harness.core.router.prices.held["eu"]) == 10


def test_an_increase_applies_after_the_hold(harness: CoreHarness) -> None:
    harness.disconnect()
    harness.submit()
    publish(harness, tariff("raised", 2))
    harness.clock.advance_ns(HOLD_MS * NS_PER_MS)
    harness.connect()
    assert versions(harness.place_after_backoff()) == ["raised"]


@pytest.mark.parametrize(
    ("fields", "version"),
    [
        ({"cpu": 0.5}, "new"),
        (PERIODS | {"rates": [CPU | {"price": {"day": 1, "night": 0.5}}]}, "new"),
        (PERIODS | {"rates": [CPU | {"price": {"day": 9, "night": 0.1}}]}, "quoted"),
        ({"rates": [CPU | {"price": 0.5}, {"meter": "storage", "price": 9}]}, "quoted"),
        ({"rates": [CPU, CPU | {"priority": "normal", "price": 9}]}, "quoted"),
        ({"credits": {"reclaim_percent": 0}}, "quoted"),
    ],
)
def test_only_a_tariff_that_raises_nothing_applies_at_once(
    harness: CoreHarness, fields: dict[str, Any], version: str
) -> None:
    harness.submit()
    publish(harness, tariff("new", **fields))
    assert versions(harness.place()) == [version]


@pytest.mark.parametrize("has_quoted", [False, True])
def test_a_first_tariff_is_announced_only_to_tasks_that_relied_on_the_default(
    harness: CoreHarness, has_quoted: bool
) -> None:
    tasks = harness.run_task(), harness.submit()

    def announcements() -> list[int]:
        return [sum(e.reason == "PRICE_CHANGED" for e in harness.events(task)) for task in tasks]

    harness.connect("us")
    if has_quoted:
        harness.renew("us")
    publish(harness, tariff("us", 2), "us")
    assert announcements() == [0, has_quoted]
    publish(harness, tariff("eu", 2), "eu")
    publish(harness, tariff("us-raised", 3), "us")
    assert announcements() == [2, 2 + has_quoted]


def test_a_region_that_has_just_joined_gets_its_own_price(harness: CoreHarness) -> None:
    harness.disconnect()
    harness.submit()
    harness.connect("us")
    publish(harness, tariff("us", 2), "us")
    assert versions(harness.place_after_backoff("us")) == ["us"]


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"cpu": 2.5}, "2.50 EUR per core-hour is above the price ceiling of 2.00 EUR"),
        (PERIODS | {"rates": [CPU | {"price": {"day": 3, "night": 1}}]}, "3.00 EUR per core-hour"),
        ({"rates": [CPU, CPU | {"priority": "guaranteed", "price": 3}]}, "3.00 EUR per core-hour"),
        ({"rates": [{"meter": "storage", "price": 1}]}, "storage.* ceiling of 0"),
        ({"rates": [{"meter": "egress", "price": 1}], "max_egress_gib_per_hour": 1}, "per GiB"),
        ({"rates": [{"meter": "egress", "price": 0}], "max_egress_gib_per_hour": 101}, "100 GiB"),
    ],
)
async def test_a_tariff_above_the_ceiling_is_refused(
    tmp_path: Path, fields: dict[str, Any], problem: str
) -> None:
    ceiling = ceiling_of(tmp_path, "cpu=2", "egress=0.1")
    lists = PriceLists({}, Prices, Mock(), SIGNER, ceiling)
    with pytest.raises(IntertieError, match=problem):
        await lists.publish(PublishTariffRequest(tariff=text("new", **fields)), Mock())
    assert not lists.all_versions
    with pytest.raises(IntertieError, match=f"prices_file: .*{problem}"):
        await register_prices(MemoryStore(), Prices(tariff("new", **fields)), SIGNER, ceiling)


async def test_a_new_ceiling_lowers_published_and_held_prices(
    harness: CoreHarness, tmp_path: Path
) -> None:
    store, published = MemoryStore(), {"eu": tariff("high", 50), "us": tariff("higher", 1_000)}
    await register_prices(store, Prices(harness.price_list, published), SIGNER)
    harness.disconnect()
    for prices in published.values():
        publish(harness, prices)
        harness.submit()
    harness.ceiling = ceiling_of(tmp_path, "cpu=2")
    signed = await register_prices(store, Prices(harness.price_list), SIGNER, harness.ceiling)
    harness.restart()
    harness.connect()
    granted = versions(harness.place_after_backoff())
    assert [signed[version].prices.price("cpu.held_core_ms") for version in granted] == [2, 2]
