"""A task without `budget.per_hour` does not pay several times the usual price."""

import json
from dataclasses import replace
from typing import Any

import pytest

from federation.domain.events import PublishTariff
from federation.domain.routing.price_comparison import large_change
from federation.domain.routing.prices import NO_PRICES
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList, SignedPrices
from intertie.cli.tasks.plan_view import print_price
from intertie.formats.specfile import spec_from_dict
from intertie.formats.tariff_file import parse_tariff
from intertie.model.money import Money
from intertie.model.spec import Budget, TaskSpec
from tests.support.federation import CoreHarness, make_gpu_class, make_node_class, make_spec


def tariff(currency: str = "EUR", /, **prices: float) -> PriceList:
    document: dict[str, Any] = {
        "version": "-".join(f"{meter}{price}" for meter, price in prices.items()),
        "currency": currency,
        "rates": [{"meter": meter, "price": price} for meter, price in prices.items()],
        "max_egress_gib_per_hour": 100 if "egress" in prices else 0,
    }
    return parse_tariff(json.dumps(document).encode(), "tariff")


def federation(*tariffs: PriceList, default: PriceList = NO_PRICES) -> CoreHarness:
    """Return a federation with the regions a, b and c, as far as there are tariffs."""
    harness = CoreHarness(price_list=default)
    for region, prices in zip("abc", tariffs, strict=False):
        harness.connect(region)
        signed = SignedPrices(prices, b"signed")
        harness.handle(PublishTariff(correlation_id=98, region=region, signed=signed))
    return harness


def accepted(harness: CoreHarness, spec: TaskSpec) -> str:
    """Return the feasible regions, on which routing and `plan` must agree."""
    router, now = harness.core.router, harness.clock.now()
    scheduling_class = router.classes.of(spec)
    verdicts = router.verdicts(scheduling_class, now)
    assert all(router.is_feasible(scheduling_class, v.region, now) == v.feasible for v in verdicts)
    return "".join(v.region for v in verdicts if v.feasible)


@pytest.mark.parametrize("default", [NO_PRICES, tariff(cpu=0.03)], ids=["unpriced", "priced"])
@pytest.mark.parametrize(
    ("prices", "regions"),
    [
        ((0.04, 30_000), "a"),
        ((0.04, 1), "a"),
        ((0, 30_000), "a"),
        ((30_000,), ""),
        ((2,), "a"),
        ((0.04, 0.12), "ab"),
        ((0.0001, 0.04), "ab"),
        ((0, 0.04), "ab"),
        ((0.0001, 4, 6), "abc"),
        ((0.0001, 0.04, 30_000), "ab"),
        ((0.04, 0.05, 0.4), "ab"),
        ((300, 400), "ab"),
    ],
)
def test_only_unusual_prices_are_refused(
    default: PriceList, prices: tuple[float, ...], regions: str
) -> None:
    harness = federation(*(tariff(cpu=price) for price in prices), default=default)
    assert accepted(harness, make_spec()) == regions


@pytest.mark.parametrize("meter", ["memory", "storage", "egress"])
def test_a_price_cannot_hide_in_another_meter(meter: str) -> None:
    usual, absurd = tariff(cpu=0.04, egress=0.09), tariff(cpu=0.04, **{meter: 100})
    assert accepted(federation(tariff(cpu=0.04), usual, absurd), make_spec()) == "ab"


@pytest.mark.parametrize(("egress", "regions"), [(0.2, "ab"), (20, "a")])
def test_egress_counts_at_its_cap_beside_a_cheap_device(egress: float, regions: str) -> None:
    harness = federation(tariff(cpu=4), tariff(cpu=1, egress=egress))
    assert accepted(harness, make_spec()) == regions


def test_a_price_cannot_hide_in_the_cap_on_egress() -> None:
    usual = tariff(cpu=0.04, egress=0.09)
    absurd = replace(usual, version="high-cap", max_egress_gib_per_hour=100_000)
    assert accepted(federation(usual, absurd), make_spec()) == "a"
    assert large_change(usual, absurd)


@pytest.mark.parametrize(("cpu_price", "cores"), [(0.04, 8), (7, 1)])
def test_sizes_that_are_set_late_stay_within_the_limit(cpu_price: float, cores: int) -> None:
    harness = federation(tariff(device=2, cpu=0.05), tariff(device=2, cpu=cpu_price))
    spec = spec_from_dict({"run": {"command": ["a"]}, "resources": {"accelerators": {"count": 1}}})
    task = harness.submit(spec)
    harness.send_summary("a", classes=())
    harness.send_summary("b", classes=(changed(make_gpu_class(), cpu_per_device=16_000),))
    harness.advance(2)
    assert harness.place("b")
    assigned = harness.task(task).spec
    assert assigned is not None
    assert assigned.resources.filled().cpu == cores * 1000


def test_only_regions_with_the_devices_count() -> None:
    harness = federation(tariff(device=0.3), tariff(device=0.4), tariff(device=12))
    spec = spec_from_dict({"run": {"command": ["a"]}, "resources": {"accelerators": {"count": 1}}})
    harness.send_summary("c", classes=(make_gpu_class(),))
    assert accepted(harness, spec) == "c"
    for region in "ab":
        harness.send_summary(region, classes=(make_gpu_class(),))
    assert accepted(harness, spec) == "ab"


@pytest.mark.parametrize("budget", [None, Budget(total=Money("EUR", 1_000))])
def test_a_task_waits_and_says_how_to_pay_more(
    budget: Budget | None, capsys: pytest.CaptureFixture[str]
) -> None:
    harness = federation(tariff(cpu=0.04), tariff(cpu=3))
    harness.send_summary("a", classes=(make_node_class(free_cpu=0),))
    task = harness.submit(make_spec(budget=budget))
    assert not harness.place("b")
    plan = harness.core.explainer.explain(task, harness.clock.now())
    assert "--set 'budget.per_hour=3.00 EUR'" in plan.warnings[0]
    print_price(plan)
    assert "price: up to 0.04 EUR per hour" in capsys.readouterr().err

    harness.restart()
    harness.connect("b")
    assert not harness.place_after_backoff("b"), "the cheap region counts while it is away"
    harness.submit(make_spec(budget=Budget(per_hour=Money("EUR", 3))))
    assert len(harness.place("b")) == 1


@pytest.mark.parametrize(
    ("after", "is_large"),
    [
        (tariff(cpu=0.08, device=1), False),
        (tariff(cpu=0.04, device=2, egress=0.09), False),
        (tariff(cpu=0.04, device=20), True),
        (tariff(cpu=0.004, device=2), True),
        (tariff(cpu=0.04), True),
        (tariff(cpu=0.04, device=2, egress=90), True),
    ],
)
def test_a_large_change_is_recognized(after: PriceList, is_large: bool) -> None:
    assert bool(large_change(tariff(cpu=0.04, device=2), after)) is is_large


@pytest.mark.parametrize(
    ("currency", "per_eur"),
    [("KWD", 0.33), ("CNY", 8), ("JPY", 160), ("HUF", 400), ("IDR", 18_000), ("VND", 28_000)],
)
def test_the_built_in_reference_follows_the_value_of_the_currency(
    currency: str, per_eur: float
) -> None:
    free, usual, absurd = (tariff(currency, cpu=round(eur * per_eur, 3)) for eur in (0, 0.08, 100))
    assert accepted(federation(usual), make_spec()) == "a"
    assert accepted(federation(free, usual), make_spec()) == "ab"
    assert accepted(federation(absurd), make_spec()) == ""
