"""Prepaid balances and monthly budgets in the federation's core. One second costs one euro."""

import random
from decimal import Decimal

import pytest

from federation.domain.events import SetAccount, SetProject, UsageRated
from intertie.billing.metering.grant import parse_grant
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.packages import Draw, HourlyCost, cover
from intertie.billing.pricing.prices import PriceList
from intertie.errors import Reason
from intertie.model.account import COMPUTE_UNITS, AccountSettings, Package, Spending
from intertie.model.money import NANOS, Money
from intertie.model.project import ProjectSettings
from intertie.model.spec import Accelerators, Placement, Resources
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import Task
from intertie.model.units import HOUR_MS
from serverlib.model.federation_session import GrantRenewal, GrantRequest
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    all_of,
    make_gpu_class,
    make_spec,
    messages,
)

PRICES = PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3_600)})


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness(price_list=PRICES)
    harness.handle(SetAccount(correlation_id=0, id="acme", create=True))
    settings = ProjectSettings(payer="acme")
    harness.handle(SetProject(correlation_id=0, id=PROJECT, create=True, settings=settings))
    return harness


def buy(
    harness: CoreHarness, name: str, euros: int, *, for_s: int = 0, unit: str = "EUR"
) -> list[object]:
    expires_ms = for_s and harness.clock.now().utc_ms + for_s * 1000
    package = Package(id=name, unit=unit, amount=euros * NANOS, expires_ms=expires_ms)
    return harness.handle(SetAccount(correlation_id=0, id="acme", package=package))


def rate(harness: CoreHarness, euros: int, rated_ms: dict[str, int], package: str = "a") -> None:
    month = f"{PROJECT}/{month_of(harness.clock.now().utc_ms)}/EUR"
    spending = Spending(
        by_project={month: euros * NANOS}, by_package={f"acme/{package}": euros * NANOS}
    )
    harness.handle(UsageRated(correlation_id=0, spending=spending, rated_ms=rated_ms))


def renew(harness: CoreHarness, task: Task, needed_ms: int, region: str = "eu") -> int:
    request = GrantRequest(task=str(task.name), epoch=harness.task(task).epoch, needed_ms=needed_ms)
    return messages(harness.receive(request, region), GrantRenewal)[0][1].budget_ms


def wait_detail(harness: CoreHarness, task: Task) -> str:
    wait = harness.wait_of(task)
    assert wait is not None
    assert wait.reason is WaitReason.BUDGET
    return wait.detail


def test_concurrent_regions_cannot_overdraw_a_balance(harness: CoreHarness) -> None:
    buy(harness, "a", 1_000)
    rng, granted_ms = random.Random(1), dict[str, int]()
    for region in ("eu", "us"):
        harness.connect(region)
    for n in range(60):
        harness.submit(make_spec(placement=Placement(only=(("eu", "us")[n % 2],))))
        for assignment in harness.place("eu") + harness.place("us"):
            grant = parse_grant(assignment.grant)
            assert assignment.payer == grant.payer == "acme"
            granted_ms[grant.task] = grant.budget_ms
        task = harness.read(rng.choice(sorted(granted_ms)))
        granted_ms[task.id] = renew(harness, task, granted_ms[task.id] - 15_000, task.region)
        if rng.random() < 0.2:
            harness.restart()
            for region in ("eu", "us"):
                harness.connect(region)
    assert {harness.read(id_).region for id_ in granted_ms} == {"eu", "us"}
    assert len(granted_ms) > 8, "the first runs must leave money for others"
    assert 990_000 < sum(granted_ms.values()) <= 1_000_000


def test_a_task_waits_for_a_top_up_and_the_low_balance_is_reported_once(
    harness: CoreHarness,
) -> None:
    buy(harness, "a", 100)
    task = harness.run_task()
    assert renew(harness, task, 95_000) == 100_000
    harness.advance(100)
    harness.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=95_000)
    assert not harness.place_after_backoff()
    assert "acme has 100.00 EUR (95.00 EUR reserved)" in wait_detail(harness, task)

    for _ in range(2):
        rate(harness, 95, dict.fromkeys(harness.core.funds.holds, 95_000))
    (event,) = harness.core.accounts.get("acme").events
    assert (event.reason, event.message) == ("LOW_BALANCE", "The account acme has 5.00 EUR left.")
    assert not harness.core.funds.holds

    buy(harness, "b", 500)
    assert harness.place_after_backoff()
    assert not harness.core.accounts.get("acme").low_units


def test_rating_below_the_reserved_price_returns_the_difference(harness: CoreHarness) -> None:
    buy(harness, "a", 100)
    task = harness.run_task()
    assert renew(harness, task, 95_000) == 100_000
    rate(harness, 30, dict.fromkeys(harness.core.funds.holds, 60_000))  # Half price.
    assert renew(harness, task, 200_000) == 130_000


@pytest.mark.parametrize(("second", "expected_ms"), [(0, 200_000), (5_000, 220_000)])
def test_a_run_ends_with_its_package_unless_another_pays(
    harness: CoreHarness, second: int, expected_ms: int
) -> None:
    buy(harness, "a", 10_000, for_s=200)
    if second:
        buy(harness, "b", second)
    task = harness.run_task()
    harness.update(task, RunState.RUNNING, started_ms=harness.clock.now().utc_ms)
    harness.advance(30)
    granted_ms = renew(harness, task, 190_000)
    assert granted_ms >= expected_ms if second else 199_000 < granted_ms <= expected_ms


def test_compute_units_are_used_before_money() -> None:
    prices = PriceList("p1", "EUR", 2, {"cu.held_ms": Money("EUR", 3_600)})
    harness = CoreHarness(price_list=prices)
    harness.connect(classes=(make_gpu_class(),))
    task = harness.submit(make_spec(resources=Resources(accelerators=Accelerators(count=1))))
    package = Package(id="a", unit=COMPUTE_UNITS, amount=100_000_000)
    harness.handle(SetAccount(correlation_id=0, id=PROJECT, package=package))
    (assignment,) = harness.place()
    units = parse_grant(assignment.grant).compute_units
    assert renew(harness, task, HOUR_MS) == 100_000_000 // units
    package = Package(id="b", unit="EUR", amount=100_000 * NANOS)
    harness.handle(SetAccount(correlation_id=0, id=PROJECT, package=package))
    assert renew(harness, task, HOUR_MS) == 200_000_000 // units


def test_an_account_with_overage_is_not_limited(harness: CoreHarness) -> None:
    buy(harness, "a", 1)
    settings = AccountSettings(allow_overage=True)
    harness.handle(SetAccount(correlation_id=0, id="acme", settings=settings))
    harness.run_task()
    assert not harness.core.funds.holds


def test_a_monthly_budget_holds_tasks_until_the_next_month(harness: CoreHarness) -> None:
    settings = ProjectSettings(monthly_budget=Money("EUR", 100))
    harness.handle(SetProject(correlation_id=0, id=PROJECT, create=False, settings=settings))
    rate(harness, 95, {})
    harness.connect()
    task = harness.submit()
    assert not harness.place()
    assert "(100.00 EUR), 95.00 EUR is spent" in wait_detail(harness, task)
    harness.clock.advance_ns(31 * 24 * HOUR_MS * 1_000_000)
    harness.restart()
    harness.connect()
    harness.place()
    assert harness.state(task) is TaskState.ASSIGNED
    assert renew(harness, task, HOUR_MS) == 100_000


def test_bad_packages_are_refused_and_a_retry_adds_nothing(harness: CoreHarness) -> None:
    buy(harness, "a", 100)
    assert not all_of(buy(harness, "a", 100), Fail)
    for effects, reason in (
        (buy(harness, "a", 200), Reason.ALREADY_EXISTS),
        (buy(harness, "b", 100, unit="USD"), Reason.INVALID_FIELD),
        (buy(harness, "c", 100, for_s=-1), Reason.INVALID_FIELD),
    ):
        assert [fail.error.reason for fail in all_of(effects, Fail)] == [reason]
    assert len(harness.core.accounts.get("acme").packages) == 1


def test_packages_cover_their_hours_and_currency_only() -> None:
    packages = [
        Package(id="early", unit="EUR", amount=10 * NANOS, expires_ms=HOUR_MS),
        Package(id="units", unit=COMPUTE_UNITS, amount=300),
        Package(id="late", unit="EUR", amount=5 * NANOS),
    ]
    costs = [
        HourlyCost(0, "EUR", Decimal(4)),
        HourlyCost(0, "USD", Decimal(1)),
        HourlyCost(HOUR_MS, "EUR", Decimal(8), cu_ms=400),
        HourlyCost(HOUR_MS, "EUR", Decimal(9)),
        HourlyCost(2 * HOUR_MS, "EUR", Decimal(-1)),
    ]
    assert cover(packages, {"late": Decimal(2 * NANOS)}, costs) == [
        Draw("early", "EUR", Decimal(4 * NANOS), Decimal(4)),
        Draw("late", "EUR", Decimal(2 * NANOS), Decimal(2)),
        Draw("units", "EUR", Decimal(300), Decimal(6)),
    ]
