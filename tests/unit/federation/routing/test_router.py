"""Filters, weights, sampling and explanations."""

from collections import Counter
from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.domain.routing.sampling import sample
from intertie.model.spec import (
    Accelerators,
    Placement,
    Residency,
    Resources,
    TaskSpec,
    Variant,
    When,
)
from intertie.model.states import OnDisconnect, TaskState, WaitReason
from intertie.model.task import Plan, Verdict
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, make_node_class, make_spec, messages, reply


def plan(harness: CoreHarness, spec: TaskSpec) -> Plan:
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        assert request.hold_ms == 0, "a plan reserves nothing"
        effects = harness.offer(request, region)
    result = reply(effects, Plan)
    assert isinstance(result, Plan)
    return result


def failed(verdict: Verdict) -> set[str]:
    return {check.name for check in verdict.checks if not check.passed}


@pytest.mark.parametrize(
    ("change", "check"),
    [
        ({"resources": Resources(cpu=9_000)}, "capability"),
        ({"resources": Resources(memory=32 << 30)}, "capability"),
        ({"resources": Resources(disk=200 << 30)}, "capability"),
        ({"resources": Resources(architecture=("aarch64",))}, "capability"),
        ({"resources": Resources(accelerators=Accelerators(count=1))}, "capability"),
        ({"requires": ("interconnect>=nvlink",)}, "capability"),
        ({"placement": Placement(only=("us",))}, "placement"),
        ({"placement": Placement(never=("eu",))}, "placement"),
        ({"residency": Residency(within=("US",))}, "residency"),
        ({"residency": Residency(not_within=("DE/DE-HE",))}, "residency"),
    ],
    ids=lambda value: value if isinstance(value, str) else next(iter(value)),
)
def test_each_filter_fails_under_its_own_name(
    harness: CoreHarness, change: dict[str, Any], check: str
) -> None:
    harness.connect()
    (verdict,) = plan(harness, make_spec(**change)).verdicts
    assert failed(verdict) == {check}
    assert not verdict.feasible


def test_capacity_is_limited_by_devices(
    harness: CoreHarness,
) -> None:
    """If only CPUs counted, ten full nodes would get the minimum weight of 64 units."""
    has = {"nodes": 10, "max_cpu": 128_000, "max_devices": 8, "free_cpu": 1_280_000}
    harness.connect("full", classes=(make_node_class(**has),))
    harness.connect("free", classes=(make_node_class(**has, free_blocks={8: 1}),))
    eight = make_spec(resources=Resources(cpu=1_000, accelerators=Accelerators(count=8)))
    reported = {
        v.region: {w.name: w.value for w in v.weights} for v in plan(harness, eight).verdicts
    }
    assert reported["full"]["capacity"] == 10
    assert reported["full"]["weight"] == pytest.approx(reported["free"]["weight"] / 2)


def test_plan_reports_region_and_wait(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    result = plan(harness, make_spec(residency=Residency(within=("DE",))))
    assert result.chosen == "eu"
    assert {v.region: v.feasible for v in result.verdicts} == {"eu": True, "us": False}
    assert result.verdicts[0].expected_wait_ms == 0


def test_failed_plan_has_remedy(harness: CoreHarness) -> None:
    harness.connect()
    result = plan(harness, make_spec(resources=Resources(cpu=9_000)))
    assert result.chosen == ""
    assert result.remedy.startswith("Closest match: eu. Ask for `cpu: ")


def test_plan_times_out_without_offer(harness: CoreHarness) -> None:
    harness.connect()
    harness.handle(PlanTask(correlation_id=99, spec=make_spec()))
    result = reply(harness.advance(1.1), Plan)
    assert result.verdicts[0].assumed


def test_plan_reports_empty_federation(harness: CoreHarness) -> None:
    assert plan(harness, make_spec()).remedy.startswith("No region is connected")


def test_stale_summary_fails_reachable_filter(harness: CoreHarness) -> None:
    harness.connect()
    harness.clock.advance(11)
    assert failed(plan(harness, make_spec()).verdicts[0]) == {"reachable"}


def test_first_fitting_variant_is_chosen(harness: CoreHarness) -> None:
    cpu_only = make_node_class()
    harness.connect(classes=(cpu_only,))
    gpu = Resources(accelerators=Accelerators(count=1))
    variants = (
        Variant(when=When(vendor=("nvidia",)), command=("gpu",), resources=gpu),
        Variant(when=When(), command=("cpu",)),
    )
    chosen = make_spec()
    run = type(chosen.run)(variants=variants)
    (verdict,) = plan(harness, make_spec(run=run)).verdicts
    assert verdict.feasible
    assert verdict.variant == -1 or verdict.variant == 1


def test_sampling_follows_weights_without_repeats() -> None:
    generated = [tuple(sample([8.0, 1.0, 1.0], seed, 2)) for seed in range(1_000)]
    assert all(len(set(pair)) == 2 for pair in generated)
    first = Counter(pair[0] for pair in generated)
    assert 740 < first[0] < 860


def test_sampling_skips_zero_weights() -> None:
    assert sample([0.0, 0.0], 1, 2) == []
    assert {tuple(sample([0.0, 1.0], seed, 2)) for seed in range(50)} == {(1,)}


def test_explain_reports_wait_and_verdicts(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit(make_spec(resources=Resources(cpu=9_000)))
    harness.advance(1)
    reported = harness.core.explainer.explain(harness.task(task), harness.clock.now())
    assert reported.state is TaskState.PENDING
    assert reported.wait is not None
    assert reported.wait.reason is WaitReason.NO_MATCHING_REGION
    assert [v.region for v in reported.verdicts] == ["eu"]
    assert reported.remedy


def test_wait_of_unknown_task_reports_next_step(harness: CoreHarness) -> None:
    stays, moves = harness.run_task(), harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    harness.renew()
    harness.disconnect()
    harness.advance(5)
    now = harness.clock.now()
    stay = harness.core.explainer.wait_of(harness.task(stays), now)
    move = harness.core.explainer.wait_of(harness.task(moves), now)
    assert stay is not None
    assert move is not None
    assert (stay.reason, stay.next_ms) == (WaitReason.STALE, 0)
    assert now.utc_ms < move.next_ms < now.utc_ms + 21_100


def test_wait_reports_queued_in_region(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    wait = harness.core.explainer.wait_of(harness.task(task), harness.clock.now())
    assert wait is not None
    assert wait.reason is WaitReason.QUEUED_IN_REGION


def test_running_task_has_no_wait(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert harness.core.explainer.wait_of(task, harness.clock.now()) is None
