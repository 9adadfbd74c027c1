"""`task update` in the federation's core. One second costs one euro."""

from dataclasses import replace
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import UpdateTask
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceRule
from intertie.model.money import Money
from intertie.model.spec import (
    Accelerators,
    Budget,
    Estimate,
    Priority,
    Resources,
    RunSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.model.task_updates import TaskUpdate, UpdateSettings
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.wire.canonical import spec_sha256
from serverlib.model.federation_session import (
    CancelRun,
    ChangeRun,
    GrantRenewal,
    GrantRequest,
    InventoryEntry,
)
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    CoreHarness,
    make_gpu_class,
    make_spec,
    messages,
    one,
    present,
)
from tests.unit.federation.tasks.test_budgets import observed, prices, total

SHORT = make_spec(run=RunSpec(command=("true",), timeout=MINUTE_MS))


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness(price_list=prices())
    harness.connect(classes=(make_gpu_class(),))
    return harness


def update(harness: CoreHarness, task: Task, **settings: Any) -> list[object]:
    event = UpdateTask(
        correlation_id=1,
        id=task.id,
        project=task.project,
        reason="",
        actor="ann",
        request_id="r",
        request_digest="d",
        settings=UpdateSettings(**settings),
    )
    return harness.handle(event)


def latest(harness: CoreHarness, task: Task) -> TaskUpdate:
    return present(harness.task(task).update)


def settings_of(harness: CoreHarness, task: Task) -> UpdateSettings:
    return UpdateSettings.of(present(harness.read(task.id).spec))


def acknowledge(harness: CoreHarness, task: Task, refusal: str = "") -> None:
    number = latest(harness, task).number
    harness.update(task, RunState.RUNNING, update_number=number, update_refusal=refusal)


def gpus(count: int) -> Resources:
    return Resources(accelerators=Accelerators(count=count))


def test_a_longer_timeout_is_pending_across_a_restart_and_is_billable(harness: CoreHarness) -> None:
    task = harness.run_task(SHORT)
    harness.disconnect()
    update(harness, task, timeout_ms=HOUR_MS)
    assert "yet to acknowledge" in one(update(harness, task, timeout_ms=0), Fail).error.message
    harness.restart()
    harness.connect()
    assert messages(harness.advance(6), ChangeRun)
    assert settings_of(harness, task).timeout_ms == MINUTE_MS
    acknowledge(harness, task)
    assert settings_of(harness, task).timeout_ms == HOUR_MS
    assert not messages(harness.advance(1_000), ChangeRun)
    assert observed(harness, task.runs[0]).billable_ms > 1_000_000


def test_a_restored_region_gets_the_granted_spec_and_then_the_update(harness: CoreHarness) -> None:
    task = harness.run_task(SHORT)
    update(harness, task, timeout_ms=HOUR_MS, budget=total(500))
    acknowledge(harness, task)
    token = task.runs[0].token
    entry = InventoryEntry(task=str(task.name), token=token, state=RunState.QUEUED, revision=1)
    resent = one(harness.send_inventory(harness.connect(), [entry]), SendAssignment)
    assert spec_sha256(present(resent.task.spec)) == parse_grant(resent.grant).spec_sha256
    ((_, renewal),) = messages(harness.update(task, RunState.RUNNING), GrantRenewal)
    assert renewal.budget_ms == 499_999
    ((_, request),) = messages(harness.advance(6), ChangeRun)
    assert (request.timeout_ms, request.budget_ms) == (HOUR_MS, 499_999)


@pytest.mark.parametrize(
    ("outcome", "timeout_ms", "refusal"),
    [(Outcome.TIMED_OUT, MINUTE_MS, "the task ended first"), (Outcome.PREEMPTED, HOUR_MS, "")],
)
def test_the_run_ends_first(
    harness: CoreHarness, outcome: Outcome, timeout_ms: int, refusal: str
) -> None:
    task = harness.run_task(SHORT)
    update(harness, task, timeout_ms=HOUR_MS)
    harness.end(task, outcome)
    assert settings_of(harness, task).timeout_ms == timeout_ms
    assert (latest(harness, task).is_pending, latest(harness, task).refusal) == (False, refusal)


@pytest.mark.parametrize(("devices", "keeps_age"), [(1, True), (4, False)])
def test_a_queued_run_gets_a_new_grant(harness: CoreHarness, devices: int, keeps_age: bool) -> None:
    task = harness.submit(make_spec(resources=gpus(2)))
    (first,) = harness.place()
    harness.update(task, RunState.QUEUED)
    harness.advance(600)
    ((_, withdrawal),) = messages(update(harness, task, resources=gpus(devices)), CancelRun)
    assert withdrawal.if_queued
    harness.send_summary(classes=(make_gpu_class(),))
    harness.end(task, Outcome.EVICTED)
    harness.advance(0.4)
    (second,) = harness.place()
    assert parse_grant(second.grant).resources != parse_grant(first.grant).resources
    assert (second.queue.waited_ms >= 600_000) == keeps_age
    assert second.task.attempts == 1


def test_new_resources_lose_the_race_with_a_start(harness: CoreHarness) -> None:
    task = harness.submit()
    harness.place()
    update(harness, task, resources=gpus(1))
    harness.update(task, RunState.STAGING)
    assert "has started" in latest(harness, task).refusal
    assert harness.task(task).spec == task.spec


def test_a_running_task_cannot_change_to_another_price() -> None:
    rule = PriceRule(meter="cpu.held_core_ms", nanos=(1,), priority="opportunistic")
    harness = CoreHarness(price_list=replace(prices(), rules=(rule,)))
    task = harness.run_task()
    assert not messages(update(harness, task, priority=Priority.OPPORTUNISTIC), ChangeRun)
    assert "price of opportunistic" in latest(harness, task).refusal


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"budget": total(99)}, "billed or reserved"),
        ({"budget": Budget()}, "not removed"),
        ({"budget": Budget(total=Money("USD", 500))}, "not in EUR"),
        ({"budget": changed(total(100), per_hour=Money("EUR", 1))}, "per hour"),
        ({"priority": Priority.GUARANTEED}, "not entitled"),
        ({"deadline_ms": 2_000}, "has passed"),
        ({"timeout_ms": -1}, "run.timeout"),
        ({"max_parallel": 2}, "max_parallel"),
        ({}, "no new value"),
    ],
)
def test_refusals(harness: CoreHarness, settings: dict[str, Any], problem: str) -> None:
    task = harness.run_task(make_spec(budget=total(100)))
    harness.advance(3)
    assert problem in one(update(harness, task, **settings), Fail).error.message
    assert harness.task(task) == task


def test_a_first_budget_limits_the_bill_of_a_running_task(harness: CoreHarness) -> None:
    task = harness.run_task()
    update(harness, task, budget=total(100))
    early = GrantRequest(task=str(task.name), epoch=task.epoch, needed_ms=1)
    assert not messages(harness.receive(early), GrantRenewal)
    acknowledge(harness, task)
    harness.advance(200)
    harness.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=200_000)
    assert observed(harness, task.runs[0]).billable_ms == 99_999
    assert harness.state(task) is TaskState.FAILED


@pytest.mark.parametrize("placements", [0, 1])
def test_a_first_budget_needs_earlier_runs_that_cannot_be_billed(
    harness: CoreHarness, placements: int
) -> None:
    task = harness.submit(make_spec())
    harness.place()
    harness.update(task, RunState.QUEUED)
    harness.advance(50)
    harness.end(task, Outcome.EVICTED, placements=placements)
    effects = update(harness, task, budget=total(10))

    is_billable = observed(harness, harness.task(task).runs[0]).billable_ms > 0
    is_refused = any(isinstance(effect, Fail) for effect in effects)
    assert is_billable == is_refused == bool(placements)


def test_a_deadline_below_the_estimate_is_shown_as_the_reason_to_wait(harness: CoreHarness) -> None:
    spec = make_spec(estimate=Estimate(duration=HOUR_MS))
    task = harness.submit(changed(spec, tolerance=Tolerance(deadline=MINUTE_MS)))
    update(harness, task, timeout_ms=HOUR_MS)
    assert settings_of(harness, task).timeout_ms == HOUR_MS
    assert not harness.place()
    assert "deadline" in present(harness.wait_of(task)).detail

    update(harness, task, deadline_ms=HOUR_MS)
    harness.advance(1)
    assert harness.place()


@pytest.mark.parametrize("array", [0, 2])
@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"deadline_ms": HOUR_MS - 1}, "tolerance.deadline"),
        ({"budget": total(1)}, "budget"),
        ({"resources": gpus(64)}, "resources"),
    ],
)
def test_an_update_that_excludes_every_region_is_refused(
    harness: CoreHarness, array: int, settings: dict[str, Any], field: str
) -> None:
    task = harness.submit(make_spec(estimate=Estimate(duration=HOUR_MS), array=array))
    message = one(update(harness, task, **settings), Fail).error.message
    assert message.startswith(f"{field}: no region could then run the task: eu: ")
    assert harness.place()


def test_a_running_task_can_get_a_deadline_below_its_estimate(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(estimate=Estimate(duration=HOUR_MS)))
    update(harness, task, deadline_ms=MINUTE_MS)
    acknowledge(harness, task)
    assert settings_of(harness, task).deadline_ms == MINUTE_MS


def test_max_parallel_also_holds_back_the_queued_members(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=6, max_parallel=3))
    harness.place()
    first, *queued = harness.members(array)
    harness.update(first, RunState.RUNNING)
    update(harness, array, max_parallel=5)
    assert len(harness.members(array)) == 5
    assert len(messages(update(harness, array, max_parallel=1), CancelRun)) == 2
    for member in queued:
        harness.end(member, Outcome.EVICTED)
    assert not harness.place_after_backoff()
    harness.end(first)
    assert len(harness.place_after_backoff()) == 1
    harness.check_invariants()


@pytest.mark.parametrize("running", [0, 1, 2])
@pytest.mark.parametrize(
    ("old", "new", "position"),
    [(Priority.OPPORTUNISTIC, Priority.NORMAL, 0), (Priority.NORMAL, Priority.OPPORTUNISTIC, -1)],
)
def test_a_running_member_is_raised_first_and_lowered_last(
    harness: CoreHarness, running: int, old: Priority, new: Priority, position: int
) -> None:
    array = harness.submit(make_spec(array=3, priority=old))
    harness.place()
    members = harness.members(array)
    harness.update(members[running], RunState.RUNNING)

    sent = messages(update(harness, array, priority=new), ChangeRun)

    changed_tasks = [change.task for _, change in sent]
    assert len(changed_tasks) == 3
    assert changed_tasks[position] == str(members[running].name)
