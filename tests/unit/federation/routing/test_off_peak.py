"""Published tariffs, and tasks that wait for cheaper hours or go to a greener region."""

import json
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import PlanTask, PublishTariff
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import SignedPrices
from intertie.formats.tariff_file import parse_tariff
from intertie.model.spec import Estimate, Objective, TaskSpec, Tolerance
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Plan
from intertie.model.units import HOUR_MS
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, all_of, make_spec, messages, present, reply

CHEAP_LATER: dict[str, Any] = {"rates": [{"meter": "cpu", "price": {"peak": 2, "low": 1}}]}
GREEN_LATER = {"grid_g_per_kwh": {"peak": 400, "low": 100}}


def _publish(harness: CoreHarness, region: str, version: str = "", **fields: Any) -> int:
    """Publish a tariff with four low hours that start in two to three hours. Return their start."""
    hour = harness.clock.now().utc_ms // HOUR_MS + 3
    periods = {"low": f"{hour % 24:02}:00-{(hour + 4) % 24:02}:00", "peak": "otherwise"}
    document = {"version": version or region, "currency": "EUR", "time_zone": "UTC"}
    fields = {"periods": periods, "rates": [{"meter": "cpu", "price": 2}]} | fields
    signed = SignedPrices(parse_tariff(json.dumps(document | fields).encode(), "tariff"), b"signed")
    reply(harness.handle(PublishTariff(correlation_id=98, region=region, signed=signed)), str)
    return hour * HOUR_MS


def _spec(objective: Objective, deadline_h: int, duration_h: int = 1) -> TaskSpec:
    tolerance = Tolerance(deadline=deadline_h * HOUR_MS)
    estimate = Estimate(duration=duration_h * HOUR_MS)
    return changed(make_spec(objective=objective, estimate=estimate), tolerance=tolerance)


def _assignments(harness: CoreHarness) -> list[SendAssignment]:
    effects: list[object] = []
    for region, request in messages(harness.advance(0.001), OfferRequest):
        effects += harness.offer(request, region)
    return all_of(effects, SendAssignment)


@pytest.mark.parametrize(
    ("objective", "fields", "detail"),
    [
        (Objective.COST, CHEAP_LATER, "cheaper hours: 1.00 EUR at eu"),
        (Objective.CARBON, GREEN_LATER, "greener hours: 100 g CO2e/kWh at eu"),
    ],
)
def test_task_waits_for_better_hours_and_then_runs(
    harness: CoreHarness, objective: Objective, fields: dict[str, Any], detail: str
) -> None:
    harness.connect("eu")
    low_ms, spec = _publish(harness, "eu", **fields), _spec(objective, 48)
    ((_, request),) = messages(harness.handle(PlanTask(correlation_id=99, spec=spec)), OfferRequest)
    assert detail in present(reply(harness.offer(request), Plan).wait).detail
    task = harness.submit(spec)
    assert not _assignments(harness)
    harness.restart()
    harness.connect("eu")
    assert not _assignments(harness)
    wait = present(harness.wait_of(task))
    assert (wait.reason, wait.next_ms) == (WaitReason.OFF_PEAK, low_ms)
    assert detail in wait.detail
    harness.advance((low_ms - harness.clock.now().utc_ms) / 1000 - 1)
    harness.connect("eu")
    harness.advance(0.9995)
    (assignment,) = harness.place("eu") or harness.place("eu")
    assert parse_grant(assignment.grant).price_version == "eu"
    assert harness.state(task) is TaskState.ASSIGNED


@pytest.mark.parametrize(
    "spec",
    [_spec(Objective.COST, 3), _spec(Objective.COST, 0), _spec(Objective.TIME, 48)],
    ids=["tight deadline", "no deadline", "other objective"],
)
def test_task_that_cannot_wait_starts_now(harness: CoreHarness, spec: TaskSpec) -> None:
    harness.connect("eu")
    _publish(harness, "eu", **CHEAP_LATER)
    harness.submit(spec)
    assert _assignments(harness)


def test_new_tariff_ends_the_wait(harness: CoreHarness) -> None:
    harness.connect("eu")
    _publish(harness, "eu", **CHEAP_LATER)
    harness.submit(_spec(Objective.COST, 48))
    assert not _assignments(harness)
    _publish(harness, "eu", "flat", rates=[{"meter": "cpu", "price": 1}])
    (assignment,) = _assignments(harness)
    assert parse_grant(assignment.grant).price_version == "flat"


def test_carbon_objective_prefers_the_greenest_region_with_a_factor(harness: CoreHarness) -> None:
    for region, factor in (("coal", 800), ("hydro", 20), ("unknown", None)):
        harness.connect(region)
        _publish(harness, region, grid_g_per_kwh=factor)
    harness.submit(_spec(Objective.CARBON, 48))
    assert [each.task.region for each in _assignments(harness)] == ["hydro"]


def test_a_grant_names_the_utc_minutes_at_which_its_price_can_change(harness: CoreHarness) -> None:
    harness.connect("eu")
    periods = {"peak": "08:07-20:00", "low": "otherwise"}
    _publish(harness, "eu", time_zone="Asia/Kathmandu", periods=periods, **CHEAP_LATER)
    harness.submit(make_spec())
    (assignment,) = harness.place("eu")
    assert parse_grant(assignment.grant).price_minutes == (15, 22)
