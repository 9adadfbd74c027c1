"""Filter, weigh, draw: every region keeps its verdict, and draws follow the weights."""

from collections import Counter
from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.domain.routing.sampling import draw
from intertie.model.federation_session import OfferRequest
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
from tests.support.federation import CoreHarness, make_node_class, make_spec, messages, reply


def plan(harness: CoreHarness, spec: TaskSpec) -> Plan:
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        assert request.hold_ms == 0, "a plan holds nothing"
        effects = harness.offer(request, region)
    found = reply(effects, Plan)
    assert isinstance(found, Plan)
    return found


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
def test_each_filter_refuses_by_its_own_name(
    harness: CoreHarness, change: dict[str, Any], check: str
) -> None:
    harness.connect()
    (verdict,) = plan(harness, make_spec(**change)).verdicts
    assert failed(verdict) == {check}
    assert not verdict.feasible


def test_a_region_whose_devices_are_taken_weighs_little_however_many_processors_are_free(
    harness: CoreHarness,
) -> None:
    """EPS * capacity counts devices too: by processors, 10 full nodes would weigh as 64 units."""
    has = {"nodes": 10, "max_cpu": 128_000, "max_devices": 8, "free_cpu": 1_280_000}
    harness.connect("full", classes=(make_node_class(**has),))
    harness.connect("free", classes=(make_node_class(**has, free_blocks={8: 1}),))
    eight = make_spec(resources=Resources(cpu=1_000, accelerators=Accelerators(count=8)))
    told = {v.region: {w.name: w.value for w in v.weights} for v in plan(harness, eight).verdicts}
    assert told["full"]["capacity"] == 10
    assert told["full"]["weight"] == pytest.approx(told["free"]["weight"] / 2)


def test_a_plan_names_the_region_and_when_it_would_start(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    found = plan(harness, make_spec(residency=Residency(within=("DE",))))
    assert found.chosen == "eu"
    assert {v.region: v.feasible for v in found.verdicts} == {"eu": True, "us": False}
    assert found.verdicts[0].expected_wait_ms == 0


def test_a_plan_that_fails_says_which_change_would_make_it_run(harness: CoreHarness) -> None:
    harness.connect()
    found = plan(harness, make_spec(resources=Resources(cpu=9_000)))
    assert found.chosen == ""
    assert found.remedy.startswith("eu is nearest. Ask for `cpu: ")


def test_a_plan_does_not_wait_for_a_region_that_does_not_answer(harness: CoreHarness) -> None:
    harness.connect()
    harness.handle(PlanTask(correlation_id=99, spec=make_spec()))
    found = reply(harness.advance(1.1), Plan)
    assert found.verdicts[0].assumed


def test_a_plan_in_an_empty_federation_says_so(harness: CoreHarness) -> None:
    assert plan(harness, make_spec()).remedy.startswith("No region is connected")


def test_a_stale_summary_makes_a_region_unreachable(harness: CoreHarness) -> None:
    harness.connect()
    harness.clock.advance(11)
    assert failed(plan(harness, make_spec()).verdicts[0]) == {"reachable"}


def test_the_first_variant_that_some_node_fits_is_chosen(harness: CoreHarness) -> None:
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


def test_draws_follow_the_weights_and_never_repeat_a_region() -> None:
    drawn = [tuple(draw([8.0, 1.0, 1.0], seed, 2)) for seed in range(1_000)]
    assert all(len(set(pair)) == 2 for pair in drawn)
    first = Counter(pair[0] for pair in drawn)
    assert 740 < first[0] < 860


def test_a_region_without_weight_is_never_drawn() -> None:
    assert draw([0.0, 0.0], 1, 2) == []
    assert {tuple(draw([0.0, 1.0], seed, 2)) for seed in range(50)} == {(1,)}


def test_explain_tells_why_a_task_waits_and_what_each_region_says(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit(make_spec(resources=Resources(cpu=9_000)))
    harness.advance(1)
    told = harness.core.explainer.explain(harness.task(task), harness.clock.now())
    assert told.state is TaskState.PENDING
    assert told.wait is not None
    assert told.wait.reason is WaitReason.NO_MATCHING_REGION
    assert [v.region for v in told.verdicts] == ["eu"]
    assert told.remedy


def test_a_task_of_unknown_state_says_what_happens_next_and_when(harness: CoreHarness) -> None:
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


def test_a_task_that_its_region_has_queued_says_so(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    wait = harness.core.explainer.wait_of(harness.task(task), harness.clock.now())
    assert wait is not None
    assert wait.reason is WaitReason.QUEUED_IN_REGION


def test_a_running_task_waits_for_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert harness.core.explainer.wait_of(task, harness.clock.now()) is None
