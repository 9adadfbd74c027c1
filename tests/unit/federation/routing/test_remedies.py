"""The remedies that a plan suggests when no region can take a task."""

from typing import Any

import pytest

from federation.domain.events import ChangeRegion, PlanTask, PolicyChanged
from federation.domain.membership.what_if import WhatIf
from federation.domain.routing.prices import Prices
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.pool import LendingTerms
from intertie.model.spec import (
    Accelerators,
    Budget,
    Estimate,
    Latency,
    Placement,
    Residency,
    Resources,
)
from intertie.model.states import RegionState, WaitReason
from intertie.model.task import Plan
from intertie.rules.residency import Policy, Zone
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, make_spec, messages, present, reply

DOWN = WhatIf(regions_down=frozenset({"eu"}))


@pytest.mark.parametrize(
    ("requested", "what_if", "remedy"),
    [
        (
            {"residency": Residency(within=("FR",))},
            WhatIf(),
            "No connected region satisfies the task's residency (within FR): it waits for one.",
        ),
        (
            {"resources": Resources(accelerators=Accelerators(count=2))},
            WhatIf(),
            (
                "Closest match: eu. No node there has accelerators: remove `accelerators`, or wait "
                "for such a node."
            ),
        ),
        ({}, DOWN, "Closest match: eu. No other region can run the task while eu is down."),
        (
            {"latency": Latency(origin="48.1,11.6", max_rtt=9, allow_estimated=True)},
            WhatIf(),
            (
                "Closest match: eu. eu has not declared its position: name a nearby region as"
                " `latency.origin`."
            ),
        ),
        (
            {"latency": Latency(origin="eu", max_rtt=9)},
            WhatIf(),
            "Closest match: eu. eu has not been measured from there: allow probes of its beacon.",
        ),
        (
            {"placement": Placement(only=("us",))},
            WhatIf(),
            "Closest match: eu. Add eu to `placement.only`.",
        ),
    ],
)
def test_remedy_describes_failed_filter(
    harness: CoreHarness, requested: dict[str, Any], what_if: WhatIf, remedy: str
) -> None:
    harness.connect("eu")
    effects = harness.handle(
        PlanTask(correlation_id=9, spec=make_spec(**requested), what_if=what_if)
    )
    assert reply(effects, Plan).remedy == remedy


def test_remedy_distinguishes_lending_limit_from_full(harness: CoreHarness) -> None:
    harness.connect("eu", lending=LendingTerms(left_cpu=0, left_memory=1 << 40, notice_ms=60_000))
    effects = harness.handle(PlanTask(correlation_id=9, spec=make_spec()))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region, units=0, units_now=0)
    assert reply(effects, Plan).remedy == (
        "The owner of eu does not lend enough now. The task starts when the owner lends more,"
        " or if it requests less."
    )


def test_remedy_mentions_guests_that_use_lending_limit(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.submit(make_spec())
    assert harness.place("eu")
    harness.send_summary(lending=LendingTerms(left_cpu=0, left_memory=1 << 40, notice_ms=60_000))
    waiting = harness.submit(make_spec())
    remedy = harness.core.explainer.explain(
        harness.core.tasks.live[waiting.id], harness.clock.now()
    ).remedy
    assert remedy.endswith("The task starts when a guest run ends or the owner lends more.")


@pytest.mark.parametrize(
    ("refusal", "variant", "feasible", "remedy"),
    [
        ("its queue is full", 0, True, "eu can run it but is full"),
        ("nothing more is lent now", 0, True, "eu can run it but is full"),
        (
            "no node could ever run it",
            -1,
            False,
            "Closest match: eu. The region rejects the task: no node could",
        ),
    ],
)
def test_full_region_remains_feasible(
    harness: CoreHarness, refusal: str, variant: int, feasible: bool, remedy: str
) -> None:
    harness.connect("eu")
    ((region, request),) = messages(
        harness.handle(PlanTask(correlation_id=9, spec=make_spec())), OfferRequest
    )
    effects = harness.offer(request, region, units=0, units_now=0, variant=variant, refusal=refusal)
    plan = reply(effects, Plan)
    assert (plan.chosen, plan.verdicts[0].feasible) == ("", feasible)
    assert plan.remedy.startswith(remedy)


@pytest.mark.parametrize("units", [0, 1])
def test_offer_for_unknown_variant_counts_as_refusal(harness: CoreHarness, units: int) -> None:
    harness.connect("eu")
    ((region, request),) = messages(
        harness.handle(PlanTask(correlation_id=9, spec=make_spec())), OfferRequest
    )
    effects = harness.offer(request, region, units=units, units_now=units, variant=99)
    plan = reply(effects, Plan)
    assert plan.remedy == "Closest match: eu. The region rejects the task: no variant of the task."


def test_plan_shows_cordon_reason(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.handle(
        ChangeRegion(
            correlation_id=1, region="eu", to=RegionState.CORDONED, reason="fan", actor="her"
        )
    )
    plan = reply(harness.handle(PlanTask(correlation_id=9, spec=make_spec())), Plan)
    assert plan.verdicts[0].checks[0].have == "one that is cordoned (fan)"
    assert plan.remedy == (
        "Closest match: eu. Its operator or an administrator must make it active again."
    )


def test_remedy_for_other_currency_asks_to_convert_budget(harness: CoreHarness) -> None:
    harness.core.router.prices = Prices(
        PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3)})
    )
    harness.connect("eu")
    expensive = make_spec(budget=Budget(total=Money("CNY", 500)), estimate=Estimate(duration=1_000))
    remedy = reply(harness.handle(PlanTask(correlation_id=9, spec=expensive)), Plan).remedy
    assert "EUR" in remedy
    assert remedy.endswith("give the budget in that currency.")


def test_remedy_for_low_budget_names_cheapest_region(harness: CoreHarness) -> None:
    harness.core.router.prices = Prices(
        PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3)}),
        {"us": PriceList("p2", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 2)})},
    )
    harness.connect("eu")
    harness.connect("us")
    spec = make_spec(budget=Budget(per_hour=Money("EUR", 1)))
    remedy = reply(harness.handle(PlanTask(correlation_id=9, spec=spec)), Plan).remedy
    assert remedy == "Closest match: us. Raise `budget.per_hour` above 2.00 EUR."


def test_policy_change_that_fills_zone_releases_task(
    harness: CoreHarness,
) -> None:
    def zone(*paths: str) -> PolicyChanged:
        return PolicyChanged(policy=Policy(zones=(Zone("west", paths),)))

    harness.handle(zone("FR"))
    harness.connect("eu")
    task = harness.submit(make_spec(residency=Residency(within=("west",))))
    harness.advance(1)
    assert present(harness.wait_of(task)).reason is WaitReason.RESIDENCY
    harness.handle(zone("DE"))
    harness.advance(61)
    harness.send_summary("eu")
    (sent,) = harness.place("eu")
    assert sent.task.id == task.id


def test_remedy_for_a_storage_limit_is_to_delete_tasks(harness: CoreHarness) -> None:
    harness.connect("eu")
    waiting = harness.submit(make_spec())
    harness.advance(0.001)
    for region, request in messages(harness.effects, OfferRequest):
        harness.offer(request, region, units=0, units_now=0, refusal="full", is_storage_full=True)
    plan = harness.core.explainer.explain(harness.core.tasks.live[waiting.id], harness.clock.now())
    assert plan.remedy.startswith("Delete finished tasks")
