"""Data and where they may come from: copies draw a task, and a class needs a rule to be moved."""

from typing import Any

from federation.domain.events import PolicyChanged
from intertie.model.inputs import FEDERATION
from intertie.model.spec import DataItem, Residency, TaskSpec
from intertie.residency import Policy, TransferRule
from intertie.values import changed
from tests.support.federation import CoreHarness, make_spec

SHA = "ab" * 32
RULE = TransferRule(name="eu", data_classes=("personal",), source=("DE",), to=("FR",))
POLICY = Policy(data_classes=(("personal", ""),), rules=(RULE,))


def with_data(spec: TaskSpec, *at: str, data_class: str = "", size: int = 10 << 30) -> TaskSpec:
    item = DataItem(name="corpus", uri=f"sha256:{SHA}", size=size, at=at, data_class=data_class)
    return changed(spec, data=(item,))


def verdicts(harness: CoreHarness, spec: TaskSpec) -> dict[str, Any]:
    router = harness.core.router
    return {v.region: v for v in router.verdicts(router.classes.of(spec), harness.clock.now())}


def factor(verdict: Any, name: str) -> Any:
    return next(w for w in verdict.weights if w.name == name)


def test_a_copy_at_a_region_draws_the_task_and_what_is_assumed_is_said(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("fr", jurisdiction="FR")
    told = verdicts(harness, with_data(make_spec(), "eu"))
    assert factor(told["eu"], "gravity").value == 1.0
    assert factor(told["fr"], "gravity").value < 0.95
    assert "bandwidth 1 Gbit/s" in told["fr"].assumed
    assert "bandwidth 1 Gbit/s" not in told["eu"].assumed
    assert told["eu"].success_ms < told["fr"].success_ms


def test_classed_data_go_from_the_federation_by_a_rule_or_stay_where_a_copy_is() -> None:
    harness = CoreHarness()
    harness.core.router.places[FEDERATION] = "DE"
    for region, place in (("de", "DE/DE-HE/fra1"), ("fr", "FR"), ("us", "US")):
        harness.connect(region, jurisdiction=place)
    harness.handle(PolicyChanged(policy=POLICY))
    told = verdicts(harness, with_data(make_spec(), "us", data_class="personal"))
    held = {region: v.feasible for region, v in told.items()}
    assert held == {"de": False, "fr": True, "us": True}
    told = verdicts(
        harness, changed(with_data(make_spec()), residency=Residency(data_class="personal"))
    )
    assert [region for region, v in told.items() if v.feasible] == ["fr"]


def test_classed_data_do_not_leave_a_federation_that_declared_no_place(
    harness: CoreHarness,
) -> None:
    harness.connect("fr", jurisdiction="FR")
    harness.handle(PolicyChanged(policy=POLICY))
    (verdict,) = verdicts(harness, with_data(make_spec(), data_class="personal")).values()
    failed = [check for check in verdict.checks if not check.passed]
    assert [check.name for check in failed] == ["residency"]
    assert "invalid location 'the federation'" in failed[0].have


def test_an_assignment_says_where_its_data_are_for_the_region_to_judge(
    harness: CoreHarness,
) -> None:
    harness.core.router.places[FEDERATION] = "DE"
    harness.connect("fr", jurisdiction="FR")
    harness.submit(with_data(make_spec(), "fr", "gone"))
    (sent,) = harness.place("fr")
    assert sent.places == {FEDERATION: "DE", "fr": "FR"}


def test_a_region_that_joins_with_a_copy_is_judged_by_its_place(harness: CoreHarness) -> None:
    harness.handle(PolicyChanged(policy=POLICY))
    task = harness.submit(with_data(make_spec(), "us", data_class="personal"))
    harness.advance(1)
    assert not harness.place("us")
    harness.connect("us", jurisdiction="US")
    harness.advance(61)
    harness.send_summary("us", jurisdiction="US")
    (sent,) = harness.place("us")
    assert sent.task.id == task.id
    harness.check_invariants()
