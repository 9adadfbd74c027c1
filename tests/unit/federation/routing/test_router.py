"""Filter, weigh, draw: every region keeps its verdict, and draws follow the weights."""

from collections import Counter
from typing import Any

import pytest

from federation.domain.events import AskPlan
from federation.domain.routing.sampling import draw
from federation.domain.tasks import explain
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
from tests.support.federation import Room, make_class, make_spec, reply, sends


def plan(room: Room, spec: TaskSpec) -> Plan:
    effects = room.give(AskPlan(correlation_id=99, spec=spec))
    for region, request in sends(effects, OfferRequest):
        assert request.hold_ms == 0, "a plan holds nothing"
        effects = room.offer(request, region)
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
    room: Room, change: dict[str, Any], check: str
) -> None:
    room.attach()
    (verdict,) = plan(room, make_spec(**change)).verdicts
    assert failed(verdict) == {check}
    assert not verdict.feasible


def test_a_region_whose_devices_are_taken_weighs_little_however_many_processors_are_free(
    room: Room,
) -> None:
    """EPS * capacity counts devices too: by processors, 10 full nodes would weigh as 64 units."""
    has = {"nodes": 10, "max_cpu": 128_000, "max_devices": 8, "free_cpu": 1_280_000}
    room.attach("full", classes=(make_class(**has),))
    room.attach("free", classes=(make_class(**has, free_blocks={8: 1}),))
    eight = make_spec(resources=Resources(cpu=1_000, accelerators=Accelerators(count=8)))
    told = {v.region: {w.name: w.value for w in v.weights} for v in plan(room, eight).verdicts}
    assert told["full"]["capacity"] == 10
    assert told["full"]["weight"] == pytest.approx(told["free"]["weight"] / 2)


def test_a_plan_names_the_region_and_when_it_would_start(room: Room) -> None:
    room.attach("eu")
    room.attach("us", jurisdiction="US/US-VA/iad1")
    found = plan(room, make_spec(residency=Residency(within=("DE",))))
    assert found.chosen == "eu"
    assert {v.region: v.feasible for v in found.verdicts} == {"eu": True, "us": False}
    assert found.verdicts[0].expected_wait_ms == 0


def test_a_plan_that_fails_says_which_change_would_make_it_run(room: Room) -> None:
    room.attach()
    found = plan(room, make_spec(resources=Resources(cpu=9_000)))
    assert found.chosen == ""
    assert found.remedy.startswith("eu is nearest. Ask for `cpu: ")


def test_a_plan_does_not_wait_for_a_region_that_does_not_answer(room: Room) -> None:
    room.attach()
    room.give(AskPlan(correlation_id=99, spec=make_spec()))
    found = reply(room.wait(1.1), Plan)
    assert found.verdicts[0].assumed


def test_a_plan_in_an_empty_federation_says_so(room: Room) -> None:
    assert plan(room, make_spec()).remedy.startswith("No region is connected")


def test_a_stale_summary_makes_a_region_unreachable(room: Room) -> None:
    room.attach()
    room.clock.advance(11)
    assert failed(plan(room, make_spec()).verdicts[0]) == {"reachable"}


def test_the_first_variant_that_some_node_fits_is_chosen(room: Room) -> None:
    cpu_only = make_class()
    room.attach(classes=(cpu_only,))
    gpu = Resources(accelerators=Accelerators(count=1))
    variants = (
        Variant(when=When(vendor=("nvidia",)), command=("gpu",), resources=gpu),
        Variant(when=When(), command=("cpu",)),
    )
    chosen = make_spec()
    run = type(chosen.run)(variants=variants)
    (verdict,) = plan(room, make_spec(run=run)).verdicts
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


def test_explain_tells_why_a_task_waits_and_what_each_region_says(room: Room) -> None:
    room.attach()
    task = room.submit(make_spec(resources=Resources(cpu=9_000)))
    room.wait(1)
    told = explain.explain(room.core, room.task(task), room.clock.now())
    assert told.state is TaskState.PENDING
    assert told.wait is not None
    assert told.wait.reason is WaitReason.NO_MATCHING_REGION
    assert [v.region for v in told.verdicts] == ["eu"]
    assert told.remedy


def test_a_task_of_unknown_state_says_what_happens_next_and_when(room: Room) -> None:
    stays, moves = room.running(), room.running(make_spec(on_disconnect=OnDisconnect.MOVE))
    room.renew()
    room.lose()
    room.wait(5)
    now = room.clock.now()
    stay = explain.wait_of(room.core, room.task(stays), now)
    move = explain.wait_of(room.core, room.task(moves), now)
    assert stay is not None
    assert move is not None
    assert (stay.reason, stay.next_ms) == (WaitReason.STALE, 0)
    assert now.utc_ms < move.next_ms < now.utc_ms + 21_100


def test_a_task_that_its_region_has_queued_says_so(room: Room) -> None:
    room.attach()
    task = room.submit()
    room.place()
    wait = explain.wait_of(room.core, room.task(task), room.clock.now())
    assert wait is not None
    assert wait.reason is WaitReason.QUEUED_IN_REGION


def test_a_running_task_waits_for_nothing(room: Room) -> None:
    task = room.running()
    assert explain.wait_of(room.core, task, room.clock.now()) is None
