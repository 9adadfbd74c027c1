"""Tariff files, the price of a record, credits and carbon."""

import csv
import json
from collections import Counter
from dataclasses import replace
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from typer.testing import CliRunner

from federation.domain.billing.ceiling import NO_CEILING
from federation.domain.routing.quote import quote
from intertie.billing.metering import canonical
from intertie.billing.metering.grant import Grant, RateTerms, parse_grant
from intertie.billing.pricing import rating
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.schedule import Schedule
from intertie.billing.pricing.skus import carbon_grams, credits_of, max_hourly_nanos, sku_of
from intertie.cli.billing.tariff import app
from intertie.errors import IntertieError
from intertie.formats.tariff_file import parse_tariff
from intertie.model.meters import DEVICE_METER, ENERGY_METER
from intertie.model.pool import ResourceRequest
from intertie.model.units import HOUR_MS
from tests.support.datasets import data_file

EXAMPLES = Path(__file__).parents[3] / "examples" / "tariffs"
FRANKFURT = parse_tariff((EXAMPLES / "frankfurt.yaml").read_bytes(), "frankfurt.yaml")
H100 = "NVIDIA H100 80GB HBM3"
GRANT = Grant(
    task="t",
    epoch="1-1",
    region="eu",
    project="p",
    payer="p",
    spec_sha256="",
    resources={DEVICE_METER: 4_000},
    price_version="frankfurt-1",
    policy_sha256="",
    not_after_ms=0,
    assigned_ms=0,
    terms=RateTerms(("", "H100")),
    nodes=2,
)
CPU = {"meter": "cpu", "price": 1}
NIGHTS = {"time_zone": "Europe/Berlin", "periods": {"night": "22:00-06:00", "day": "otherwise"}}


def _tariff(*rates: dict[str, Any], **fields: Any) -> PriceList:
    document = {"version": "v1", "currency": "EUR", "rates": rates or [CPU], **fields}
    return parse_tariff(json.dumps(document).encode(), "tariff.yaml")


def _ms(time: str) -> int:
    return int(datetime.fromisoformat(time).timestamp()) * 1000


def _record(time: str, model: str = H100) -> dict[str, Any]:
    return {"meter": DEVICE_METER, "start_ms": _ms(time), "model": model}


def test_signed_forms_round_trip() -> None:
    signed = canonical.encode(FRANKFURT.to_fields())
    assert PriceList.from_fields(canonical.parse(signed)) == FRANKFURT
    assert parse_tariff(signed, "signed.json") == FRANKFURT
    assert parse_grant(GRANT.encode()) == GRANT


def test_record_is_priced_by_model_and_local_time() -> None:
    peak = sku_of(_record("2026-07-06T19:59+02:00"), GRANT, FRANKFURT)
    assert (peak.id, peak.price) == (f"{DEVICE_METER}/model=H100/period=peak", Decimal(3))
    assert sku_of(_record("2026-07-06T20:00+02:00"), GRANT, FRANKFURT).price == Decimal("1.8")
    assert sku_of(_record("2026-07-05T12:00+02:00", "T4"), GRANT, FRANKFURT).price == Decimal("0.8")
    assert max_hourly_nanos(GRANT, FRANKFURT) == 12 * 10**9


def test_region_gains_nothing_by_naming_a_model_outside_the_grant() -> None:
    grant = replace(GRANT, terms=RateTerms())
    assert sku_of(_record("2026-07-06T12:00+02:00"), grant, FRANKFURT).price == Decimal("1.2")


def test_most_specific_rate_applies() -> None:
    tariff = _tariff(
        {"meter": "device", "price": 1},
        {"meter": "device", "price": 2, "device": "fraction"},
        {"meter": "device", "price": 3, "priority": "guaranteed"},
        {"meter": "device", "price": 4, "priority": "guaranteed", "device": "fraction"},
    )
    terms = [
        RateTerms(("",), p, shared) for p in ("normal", "guaranteed") for shared in (False, True)
    ]
    assert [tariff.sku(DEVICE_METER, "", each, 0).price for each in terms] == [1, 2, 3, 4]


@pytest.mark.parametrize(("day", "hours"), [("03-28", 7), ("06-01", 8), ("10-24", 9)])
def test_night_of_a_daylight_saving_change_has_its_real_length(day: str, hours: int) -> None:
    schedule, noon = _tariff(**NIGHTS).schedule, _ms(f"2026-{day}T12:00Z")
    durations = schedule.durations(noon, noon + 24 * HOUR_MS)
    assert durations[schedule.names.index("night")] == hours * HOUR_MS
    assert sum(durations.values()) == 24 * HOUR_MS


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Australia/Lord_Howe", "Asia/Kathmandu"])
def test_periods_agree_with_the_local_clock_for_a_year(zone: str) -> None:
    periods = {"low": "Sun 02:15-02:45", "high": "otherwise"}
    schedule, start = _tariff(time_zone=zone, periods=periods).schedule, _ms("2026-01-01T00:00Z")
    for at_ms in range(start, start + 365 * 24 * HOUR_MS, HOUR_MS // 4):
        local = datetime.fromtimestamp(at_ms // 1000, ZoneInfo(zone))
        is_low = local.weekday() == 6 and local.hour == 2 and 15 <= local.minute < 45
        assert (schedule.names[schedule.period_at(at_ms)] == "low") == is_low, local


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (NIGHTS | {"periods": {"a": "Mon-Fri", "b": "Sun"}}, "gap: Sat 00:00 to Sun 00:00"),
        (NIGHTS | {"periods": {"a": "Mon-Sun", "b": "Sun 23:00-01:00"}}, "overlap: Sun 23:00"),
        (NIGHTS | {"periods": {"a": "Mon-Sun", "b": "otherwise"}}, "periods.b: has no hours"),
        (NIGHTS | {"periods": {"a": "8-20"}}, "expected hours such as"),
        (NIGHTS | {"time_zone": "../CEST"}, "time_zone"),
        ({"periods": {"a": "otherwise"}}, "time_zone"),
        (NIGHTS | {"rates": [CPU | {"price": {"day": 1}}]}, "gap: .* period 'night'"),
        ({"rates": [CPU | {"price": {"day": 1}}]}, "'day' is not defined"),
        ({"rates": [CPU | {"meter": "device", "model": "H100"}]}, "gap: .* other models"),
        ({"rates": [CPU | {"priority": "normal"}]}, "gap: .* guaranteed"),
        ({"rates": [CPU, CPU]}, "overlap"),
        ({"rates": [CPU, CPU | {"priority": "normal"}, CPU | {"device": "whole"}]}, "overlap"),
        ({"rates": [CPU | {"price": "1 USD"}]}, r"rates\[0\].price: is in USD"),
        ({"rates": [CPU | {"price": -1}]}, r"rates\[0\].price"),
        ({"rates": [CPU | {"meter": "energy"}]}, r"rates\[0\].meter"),
        ({"rates": [CPU | {"meter": "egress"}]}, "max_egress_gib_per_hour"),
        ({"credits": {"reclaim_percent": 101}}, "credits.reclaim_percent"),
        ({"colour": "red"}, "colour"),
    ],
)
def test_bad_tariff_is_refused_with_its_field(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(IntertieError, match=message):
        _tariff(**fields)


def test_lost_time_is_credited_at_the_prices_that_were_paid() -> None:
    tariff = replace(FRANKFURT, hardware_credit_percent=50)
    end = {"end_ms": _ms("2026-07-06T20:30+02:00"), "model": H100}
    totals = Counter[str]()
    for credit in credits_of(
        end | {"reclaimed_ms": HOUR_MS, "hardware_ms": HOUR_MS}, GRANT, tariff
    ):
        cost = rating.cost(rating.pricing_quantity(DEVICE_METER, credit.quantity), credit.sku.price)
        totals[credit.reason] += int(cost * 100)
    # A rank has two devices. The reclaim lost half an hour in each period.
    assert totals == {"reclaim": -(300 + 180), "hardware": -300}
    assert not credits_of(end | {"reclaimed_ms": 5_000, "unbilled_ms": 5_000}, GRANT, tariff)
    assert not credits_of(end | {"reclaimed_ms": 0, "lost_ms": HOUR_MS}, GRANT, tariff)


def test_carbon_follows_the_grid_factor_of_the_period() -> None:
    record = {
        "meter": ENERGY_METER,
        "quantity": 7_200_000_000,
        "start_ms": _ms("2026-07-05T12:00Z"),
    }
    assert carbon_grams(record, FRANKFURT) == 2 * 420
    assert carbon_grams(record, _tariff()) is None


def test_compare_prices_a_task_and_refuses_mixed_currencies(tmp_path: Path) -> None:
    task, dollars = tmp_path / "task.yaml", tmp_path / "usd.yaml"
    task.write_text(
        "run: {command: [x]}\nestimate: {duration: 2h}\n"
        "resources: {accelerators: 'H100:2', cpu: 1, memory: 1GiB, disk: 1GiB}"
    )
    files = [str(EXAMPLES / name) for name in ("frankfurt.yaml", "stockholm.yaml")]
    result = CliRunner().invoke(app, ["compare", *files, "--task", str(task), "-o", "json"])
    totals = [each["the task, in total"] for each in json.loads(result.stdout)["tariffs"]]
    assert totals == ["7.2902 EUR to 12.0902 EUR", "10.3536 EUR"]
    dollars.write_text(Path(files[1]).read_text().replace("EUR", "USD"))
    result = CliRunner().invoke(app, ["compare", files[0], str(dollars)])
    assert "stockholm-1 is in USD" in str(result.exception)


def test_cloud_price_lists_can_be_written_as_tariffs() -> None:
    with data_file("prices/gpu_prices_by_region.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if row["region"] == "us-east-1"]
    if not rows:
        pytest.skip("needs the prices of AWS; bench.convert writes only those of Azure")
    prices = {r["accelerator"]: r["on_demand_per_accelerator_h"] for r in rows}
    prices = {model: price for model, price in prices.items() if price}
    rates = [{"meter": "device", "model": model, "price": price} for model, price in prices.items()]
    tariff = _tariff({"meter": "device", "price": 1}, *rates, currency="USD")
    assert len(prices) > 5
    for model, price in prices.items():
        assert tariff.sku(DEVICE_METER, tariff.model_of(model), RateTerms(), 0).price == Decimal(
            price
        )


def test_a_tariff_cannot_stall_or_overflow_a_quote() -> None:
    numbers = tuple(range(49))
    names = tuple(map(str, numbers))
    largest = Schedule(names=names[:48], starts=numbers[:48], periods=numbers[:48])
    NO_CEILING.check(PriceList("v", "EUR", 2, {}, schedule=largest))
    larger = Schedule(names=names, starts=numbers, periods=numbers)
    with pytest.raises(IntertieError, match="at most 48 periods"):
        NO_CEILING.check(PriceList("v", "EUR", 2, {}, schedule=larger))
    with pytest.raises(IntertieError, match="at most 336 times"):
        Schedule(names=("a", "b"), starts=tuple(range(400)), periods=(0, 1) * 200)
    with pytest.raises(IntertieError, match="at most 200 times"):
        Schedule(changes_ms=tuple(range(300)), offsets=(0,) * 301)
    text = b"""{version: v, currency: EUR, max_egress_gib_per_hour: 100000,
        rates: [{meter: egress, price: 999999999}]}"""
    request = ResourceRequest(cpu=1000, memory=1 << 30, disk=0, nodes=64)
    found = quote(request, parse_tariff(text, "t"), 1e11)
    assert found.total is not None
    assert found.total.units == 10**17


@pytest.mark.parametrize("hours", [1, 167, 168, 169, 5_000])
def test_durations_equal_the_sum_of_the_parts(hours: int) -> None:
    schedule = Schedule(
        names=("a", "b", "c"),
        starts=(0, 90, 4_000, 9_000),
        periods=(0, 1, 2, 1),
        changes_ms=(100 * HOUR_MS, 3_000 * HOUR_MS),
        offsets=(60, 120, -330),
    )
    expected = Counter[int]()
    for since_ms, until_ms, period in schedule.split(7, hours * HOUR_MS):
        expected[period] += until_ms - since_ms
    assert schedule.durations(7, hours * HOUR_MS) == expected
