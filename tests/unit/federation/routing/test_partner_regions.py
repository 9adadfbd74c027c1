"""A region of another federation is used like any other, except for what must stay at home."""

from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.domain.tasks.link_controller import REVIEW_S
from intertie.model.spec import DataItem, Kind, Link, PayloadRef, TaskSpec
from intertie.model.states import RunState, TaskState
from intertie.model.task import Plan, Task
from serverlib.model.federation_session import CancelRun, OfferRequest
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    CoreHarness,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
    reply,
)

NODES = (make_node_class(tags={"links": "true", "task_network": "filtered"}),)


@pytest.fixture
def borrower() -> CoreHarness:
    harness = CoreHarness(lending_regions=("east",))
    harness.connect("east", classes=NODES)
    return harness


def source_of(target: Task) -> TaskSpec:
    return make_spec(connect=(Link(task=target.id, port=80),))


def test_a_batch_task_runs_there(borrower: CoreHarness) -> None:
    assert borrower.state(borrower.run_task(region="east")) is TaskState.RUNNING


@pytest.mark.parametrize(
    ("fields", "what"),
    [
        ({"kind": Kind.SERVICE}, "a service"),
        ({"kind": Kind.WORKSPACE}, "a workspace"),
        ({"connect": (Link(task="hub", port=80),)}, "a task with a link"),
        ({"data": (DataItem(name="d", uri="volume:data"),)}, "a task with a volume"),
        (
            {"payload": PayloadRef(sha256="a" * 64, regions=("eu",))},
            "a task whose residency forbids the federation's relay",
        ),
    ],
)
def test_plan_says_what_stays(borrower: CoreHarness, fields: dict[str, Any], what: str) -> None:
    spec = make_spec(**fields)
    plan = reply(borrower.handle(PlanTask(correlation_id=9, spec=spec)), Plan)
    expected = f"east belongs to another federation and only lends, so it cannot run {what}."
    assert plan.remedy == expected
    router = borrower.core.router
    assert not router.is_feasible(router.classes.of(spec), "east", borrower.clock.now())


def test_the_target_of_a_link_waits_until_its_source_is_gone(borrower: CoreHarness) -> None:
    target = borrower.submit()
    source = borrower.submit(source_of(target))
    assert not borrower.place("east")
    borrower.advance(1)
    assert "which only lends" in present(borrower.wait_of(target)).detail
    borrower.cancel(source)
    assert messages(borrower.advance(1), OfferRequest)
    assert borrower.place("east")


def test_a_target_that_was_just_assigned_there_leaves(borrower: CoreHarness) -> None:
    target = borrower.submit()
    borrower.place("east")
    source = borrower.submit(source_of(target))
    borrower.update(target, RunState.RUNNING, "east", started_ms=1)
    ((_, stop), *_) = messages(borrower.advance(REVIEW_S + 1), CancelRun)
    assert (stop.task, stop.evict) == (str(target.name), True)
    assert not borrower.task(source).runs


def test_nothing_can_connect_to_a_task_that_runs_there(borrower: CoreHarness) -> None:
    target = borrower.run_task(region="east")
    assert "only lends" in str(one(borrower.create(source_of(target)), Fail).error)
