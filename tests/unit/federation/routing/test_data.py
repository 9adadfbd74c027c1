"""Data locality: regions with a copy are preferred, and classified data needs a transfer rule."""

import pytest

from federation.domain.events import PolicyChanged
from federation.domain.routing.scheduling_class import staging_ms
from intertie.base.values import changed
from intertie.model.inputs import FEDERATION
from intertie.model.spec import DataItem, Residency, TaskSpec
from intertie.model.task import Verdict, Weight
from intertie.rules.residency import Policy, TransferRule
from intertie.rules.residency.cache_keys import cache_keys, source_digests
from intertie.rules.residency.payload import without_payload
from tests.support.federation import CoreHarness, make_spec

SHA = "ab" * 32
RULE = TransferRule(name="eu", data_classes=("personal",), source=("DE",), to=("FR",))
POLICY = Policy(data_classes=(("personal", ""),), rules=(RULE,))


def with_data(spec: TaskSpec, *at: str, data_class: str = "", size: int = 10 << 30) -> TaskSpec:
    item = DataItem(name="corpus", uri=f"sha256:{SHA}", size=size, at=at, data_class=data_class)
    return changed(spec, data=(item,))


def verdicts(harness: CoreHarness, spec: TaskSpec) -> dict[str, Verdict]:
    router = harness.core.router
    return {v.region: v for v in router.verdicts(router.classes.of(spec), harness.clock.now())}


def factor(verdict: Verdict, name: str) -> Weight:
    return next(w for w in verdict.weights if w.name == name)


def test_region_with_copy_has_higher_gravity(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("fr", jurisdiction="FR")
    reported = verdicts(harness, with_data(make_spec(), "eu"))
    assert factor(reported["eu"], "gravity").value == 1.0
    assert factor(reported["fr"], "gravity").value < 0.95
    assert "bandwidth 1 Gbit/s" in reported["fr"].assumed
    assert "bandwidth 1 Gbit/s" not in reported["eu"].assumed
    assert reported["eu"].success_ms < reported["fr"].success_ms


def test_classified_data_needs_rule_or_local_copy() -> None:
    harness = CoreHarness()
    harness.core.router.places[FEDERATION] = "DE"
    for region, place in (("de", "DE/DE-HE/fra1"), ("fr", "FR"), ("us", "US")):
        harness.connect(region, jurisdiction=place)
    harness.handle(PolicyChanged(policy=POLICY))
    reported = verdicts(harness, with_data(make_spec(), "us", data_class="personal"))
    held = {region: v.feasible for region, v in reported.items()}
    assert held == {"de": False, "fr": True, "us": True}
    reported = verdicts(
        harness, changed(with_data(make_spec()), residency=Residency(data_class="personal"))
    )
    assert [region for region, v in reported.items() if v.feasible] == ["fr"]


def test_classified_data_stays_in_federation_without_jurisdiction(
    harness: CoreHarness,
) -> None:
    harness.connect("fr", jurisdiction="FR")
    harness.handle(PolicyChanged(policy=POLICY))
    (verdict,) = verdicts(harness, with_data(make_spec(), data_class="personal")).values()
    failed = [check for check in verdict.checks if not check.passed]
    assert [check.name for check in failed] == ["residency"]
    assert "invalid location 'the federation'" in failed[0].have


def test_assignment_lists_data_jurisdictions(
    harness: CoreHarness,
) -> None:
    harness.core.router.places[FEDERATION] = "DE"
    harness.connect("fr", jurisdiction="FR")
    harness.submit(with_data(make_spec(), "fr", "gone"))
    (sent,) = harness.place("fr")
    assert sent.places == {FEDERATION: "DE", "fr": "FR"}


def test_task_is_reclassified_when_region_with_copy_joins(harness: CoreHarness) -> None:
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


def test_region_that_has_cached_the_image_or_data_is_preferred(harness: CoreHarness) -> None:
    spec = changed(make_spec(), data=(DataItem(name="corpus", uri="s3://bucket/corpus/"),))
    spec = changed(spec, run=changed(spec.run, image="registry.example/torch"))
    keys = cache_keys(spec, "")
    harness.connect("eu", cached=dict.fromkeys(keys.values(), 10 << 30))
    harness.connect("fr", jurisdiction="FR", cached={keys["run.image"]: 10 << 30})
    harness.connect("half", cached=dict.fromkeys(keys.values(), 5 << 30))
    harness.connect("us", jurisdiction="US")
    inputs = harness.core.router.classes.of(spec).inputs
    times_ms = {r: staging_ms(inputs, r, 1e8) for r in ("eu", "fr", "half", "us")}
    assert times_ms["eu"] == 0
    assert times_ms["fr"] == pytest.approx(107_000, rel=0.1)
    assert times_ms["half"] == pytest.approx(times_ms["us"] / 2)
    assert staging_ms(inputs, "us", 1e12) > 60_000, "a fast link does not unpack the image"
    for project, is_seen in (("", True), ("other", False)):
        planned = harness.core.router.classes.of(
            without_payload(spec), (), project, source_digests=source_digests(spec)
        )
        cached = [[item.cached for item in each] for each in (planned.inputs, inputs)]
        assert (cached[0] == cached[1]) == is_seen
