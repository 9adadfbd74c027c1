"""Grants, observations and budgets in the federation's core. One second costs one euro."""

import pytest

from federation.domain.tasks.ledger import RESERVATION, SETTLEMENT, Reservation
from federation.domain.tasks.retries import RetryTask
from intertie.billing.prices import PriceList
from intertie.metering.grant import parse_grant
from intertie.metering.observation import Observation
from intertie.model.federation_session import GrantRenewal, GrantRequest, InventoryEntry
from intertie.model.money import Money
from intertie.model.retry import RetryLimits
from intertie.model.spec import Budget, RunSpec
from intertie.model.states import FailureClass, OnDisconnect, Outcome, TaskState, WaitReason
from intertie.model.task import Run
from tests.support.federation import Room, make_spec, sends

DAY_MS = 86_400_000


def prices(factor: int = 1) -> PriceList:
    return PriceList(f"p{factor}", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3_600 * factor)})


def total(euros: int) -> Budget:
    return Budget(total=Money("EUR", euros))


@pytest.fixture
def room() -> Room:
    return Room(price_list=prices())


def observed(room: Room, run: Run) -> Observation:
    key = run.grant_sha256
    row = room.rows.get((SETTLEMENT, key)) or room.rows[RESERVATION, key]
    grant = room.rows["grant", key]
    assert isinstance(row, Reservation)
    assert isinstance(grant, bytes)
    return row.observe(parse_grant(grant), room.clock.now())


def test_each_evicted_run_is_billable_only_for_the_time_observed(room: Room) -> None:
    task = room.running()
    for _ in range(4):
        room.wait(2)
        room.end(task, Outcome.EVICTED, run_ms=DAY_MS)
        room.place_again()
    room.reject(task, "NOT_LENT")
    room.wait(100)
    limits = [observed(room, run).limit("cpu.held_core_ms") for run in room.task(task).runs]
    assert limits == [3_004, 3_004, 3_004, 3_004, 0]


def test_a_run_without_a_budget_is_granted_retroactively_after_an_outage(room: Room) -> None:
    task = room.running()
    (run,) = task.runs
    assert observed(room, run).billable_ms == 1_000
    room.clock.advance_ns(30 * DAY_MS * 1_000_000)
    room.restart()
    assert observed(room, run).billable_ms == DAY_MS
    entry = InventoryEntry(task=str(task.name), token=run.token, state=run.state, revision=1)
    room.digest(room.attach(), [entry])
    assert 30 * DAY_MS < observed(room, run).billable_ms < 31 * DAY_MS
    assert room.state(task) is TaskState.RUNNING


def test_renewals_reach_a_day_ahead_and_never_past_the_budget(room: Room) -> None:
    task = room.running(make_spec(budget=total(100_000)))
    greedy = GrantRequest(task=str(task.name), epoch=task.epoch, needed_ms=2**62)
    assert sends(room.hear(greedy), GrantRenewal)[0][1].budget_ms == DAY_MS
    room.wait(50_000)
    assert sends(room.hear(greedy), GrantRenewal)[0][1].budget_ms == 99_999_998


def test_a_run_stopped_during_an_outage_continues_with_the_remaining_money(room: Room) -> None:
    task = room.running(make_spec(budget=total(100_000), max_attempts=1))
    room.clock.advance_ns(2 * DAY_MS * 1_000_000)
    room.restart()
    room.attach()
    room.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=2 * DAY_MS)
    (again,) = room.place_again()
    assert parse_grant(again.grant).budget_ms == 100_000_000 - DAY_MS - 2


def test_array_members_wait_for_reserved_money_and_fail_when_it_is_spent(room: Room) -> None:
    first = room.running(make_spec(budget=total(20), array=3))
    _, second, third = room.core.tasks.values()
    wait = room.wait_of(second)
    assert wait is not None
    assert wait.reason is WaitReason.BUDGET
    room.wait(5)
    room.end(first, run_ms=5_000)
    (assigned,) = room.place()
    assert parse_grant(assigned.grant).budget_ms == 14_998
    room.wait(15)
    room.summarise()
    room.end(second, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=15_000)
    assert room.place() == []
    for task in map(room.task, (second, third)):
        assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.BUDGET)
    room.check()


def test_an_hourly_budget_limits_how_many_members_run_at_once(room: Room) -> None:
    room.attach()
    first = room.submit(make_spec(budget=Budget(per_hour=Money("EUR", 7_200)), array=5))
    assert len(room.place()) == 2
    room.end(first)
    assert len(room.place()) == 1


def test_a_price_change_is_announced_once_and_the_budget_still_holds(room: Room) -> None:
    task = room.submit(make_spec(budget=total(100)))
    room.price_list = prices(10)
    for _ in range(2):
        room.restart()
        room.attach()
    (event,) = [e for e in room.events(task) if e.reason == "PRICE_CHANGED"]
    assert "36000.00 EUR instead of 3600.00 EUR" in event.message
    (assigned,) = room.place()
    assert parse_grant(assigned.grant).budget_ms == 9_999


def test_a_late_report_of_the_end_does_not_extend_a_timeout(room: Room) -> None:
    task = room.running(make_spec(run=RunSpec(command=("true",), timeout=5_000), max_attempts=1))
    room.wait(3_600)
    room.end(task)
    assert observed(room, task.runs[0]).billable_ms == 65_000


def test_a_duplicate_run_is_paid_from_what_the_first_run_leaves(room: Room) -> None:
    room.running(make_spec(budget=total(400), on_disconnect=OnDisconnect.DUPLICATE))
    room.attach("us")
    room.lose()
    room.wait(5)
    (second,) = room.place("us")
    assert parse_grant(second.grant).budget_ms == 99_999


def test_spent_money_still_counts_after_a_retry_with_a_larger_budget(room: Room) -> None:
    task = room.running(make_spec(budget=total(20)))
    room.wait(15)
    room.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=15_000)
    room.restart()
    room.attach()
    room.give(
        RetryTask(
            correlation_id=1,
            id=task.id,
            project=task.project,
            reason="",
            actor="ann",
            request_id="retry",
            request_digest="d",
            failed=room.task(task),
            limits=RetryLimits(budget=total(25)),
        )
    )
    (assigned,) = room.place_again()  # The room takes the restarted core's first offer as answered.
    assert parse_grant(assigned.grant).budget_ms == 9_998
