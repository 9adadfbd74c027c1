"""Grants, observations and budgets in the federation's core. One second costs one euro."""

import pytest

from federation.domain.billing.ledger import RESERVATION, SETTLEMENT, RunTimeReservation
from federation.domain.events import RetryTask
from intertie.billing.metering.grant import parse_grant
from intertie.billing.metering.observation import RunObservation
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.retry import RetryLimits
from intertie.model.spec import Budget, Estimate, RunSpec
from intertie.model.states import (
    FailureClass,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import Run, Task
from serverlib.model.federation_session import GrantRenewal, GrantRequest, InventoryEntry
from tests.support.federation import CoreHarness, make_spec, messages, present, reply

DAY_MS = 86_400_000


def prices(factor: int = 1) -> PriceList:
    return PriceList(f"p{factor}", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3_600 * factor)})


def total(euros: int) -> Budget:
    return Budget(total=Money("EUR", euros))


@pytest.fixture
def harness() -> CoreHarness:
    return CoreHarness(price_list=prices())


def observed(harness: CoreHarness, run: Run) -> RunObservation:
    key = run.grant_sha256
    row = harness.rows.get((SETTLEMENT, key)) or harness.rows[RESERVATION, key]
    grant = harness.rows["grant", key]
    assert isinstance(row, RunTimeReservation)
    assert isinstance(grant, bytes)
    return row.observe(parse_grant(grant), harness.clock.now())


def test_each_evicted_run_is_billable_only_for_the_time_observed(harness: CoreHarness) -> None:
    task = harness.run_task()
    for _ in range(4):
        harness.advance(2)
        harness.end(task, Outcome.EVICTED, placements=1, run_ms=DAY_MS)
        harness.place_after_backoff()
    harness.reject(task, "NOT_LENT")
    harness.advance(100)
    limits = [observed(harness, run).limit("cpu.held_core_ms") for run in harness.task(task).runs]
    assert limits == [3_004, 3_004, 3_004, 3_004, 0]


def test_a_run_without_a_budget_is_granted_retroactively_after_an_outage(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    (run,) = task.runs
    assert observed(harness, run).billable_ms == 1_000
    harness.clock.advance_ns(30 * DAY_MS * 1_000_000)
    harness.restart()
    assert observed(harness, run).billable_ms == DAY_MS
    entry = InventoryEntry(task=str(task.name), token=run.token, state=run.state, revision=1)
    harness.send_inventory(harness.connect(), [entry])
    assert 30 * DAY_MS < observed(harness, run).billable_ms < 31 * DAY_MS
    assert harness.state(task) is TaskState.RUNNING


@pytest.mark.parametrize("budget", [None, total(100_000)])
@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize(("stop_s", "billable_s"), [(30, 131), (50_000, 701)])
def test_billing_ends_ten_minutes_after_a_cancel(
    harness: CoreHarness, budget: Budget | None, is_connected: bool, stop_s: int, billable_s: int
) -> None:
    task = harness.run_task(make_spec(budget=budget))
    (run,) = task.runs
    harness.advance(100)
    if not is_connected:
        harness.disconnect()
    harness.cancel(task)
    cutoff_ms = harness.clock.now().utc_ms + 600_000
    harness.clock.advance_ns(stop_s * 10**9)
    assert observed(harness, run).billable_ms // 1_000 == billable_s
    if not is_connected:
        harness.restart()
        harness.connect()
    harness.update(task, RunState.STOPPING)
    harness.end(task, Outcome.CANCELLED, run_ms=DAY_MS)
    final = observed(harness, run)
    assert final.ended
    assert (final.billable_ms // 1_000, final.cutoff_ms) == (billable_s, cutoff_ms)


def test_renewals_reach_a_day_ahead_and_never_past_the_budget(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(budget=total(100_000)))
    greedy = GrantRequest(task=str(task.name), epoch=task.epoch, needed_ms=2**62)
    assert messages(harness.receive(greedy), GrantRenewal)[0][1].budget_ms == DAY_MS
    harness.advance(50_000)
    assert messages(harness.receive(greedy), GrantRenewal)[0][1].budget_ms == 99_999_998


def test_a_run_stopped_during_an_outage_continues_with_the_remaining_money(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(budget=total(100_000), max_attempts=1))
    harness.clock.advance_ns(2 * DAY_MS * 1_000_000)
    harness.restart()
    harness.connect()
    harness.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=2 * DAY_MS)
    (again,) = harness.place_after_backoff()
    assert parse_grant(again.grant).budget_ms == 100_000_000 - DAY_MS - 2


def test_array_members_wait_for_reserved_money_and_fail_when_it_is_spent(
    harness: CoreHarness,
) -> None:
    harness.connect()
    first, second, third = harness.members(harness.submit(make_spec(budget=total(20), array=3)))
    harness.place()
    harness.update(first, RunState.RUNNING)
    wait = harness.wait_of(second)
    assert wait is not None
    assert wait.reason is WaitReason.BUDGET
    harness.advance(5)
    harness.end(first, run_ms=5_000)
    (assigned,) = harness.place()
    assert parse_grant(assigned.grant).budget_ms == 14_998
    harness.advance(15)
    harness.send_summary()
    harness.end(second, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=15_000)
    assert harness.place() == []
    for task in map(harness.task, (second, third)):
        assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.BUDGET)
    harness.check_invariants()


def test_an_hourly_budget_limits_how_many_members_run_at_once(harness: CoreHarness) -> None:
    harness.connect()
    array = harness.submit(make_spec(budget=Budget(per_hour=Money("EUR", 7_200)), array=5))
    assert len(harness.place()) == 2
    harness.end(harness.members(array)[0])
    assert len(harness.place()) == 1


def test_an_array_stops_when_its_budget_is_spent_and_continues_with_a_higher_one(
    harness: CoreHarness,
) -> None:
    harness.connect()
    array = harness.submit(make_spec(budget=total(20), array=1_000_000, max_parallel=1))
    (first,) = harness.place()
    harness.advance(5)
    harness.clock.advance_ns(15_000_000_000)
    harness.send_summary()
    harness.end(first.task, run_ms=20_000)
    assert harness.place_after_backoff() == []
    failed = harness.task(array)
    assert (failed.state, failed.failure_class) == (TaskState.FAILED, FailureClass.BUDGET)
    assert f"task retry {array.id}" in failed.message
    assert len(harness.members(array)) == 2

    harness.retry(array, limits=RetryLimits(budget=total(50)))
    harness.restart()
    harness.connect()
    (second,) = harness.place()
    assert (second.task.index, parse_grant(second.grant).budget_ms) == (1, 29_999)
    harness.check_invariants()


def test_a_price_change_is_announced_once_and_the_quoted_price_holds(harness: CoreHarness) -> None:
    task = harness.submit(make_spec(budget=total(100)))
    harness.price_list = prices(10)
    for _ in range(2):
        harness.restart()
        harness.connect()
    (event,) = [e for e in harness.events(task) if e.reason == "PRICE_CHANGED"]
    assert "36000.00 EUR instead of 3600.00 EUR" in event.message
    assert "keeps its prices for 30 days" in event.message
    (assigned,) = harness.place()
    assert parse_grant(assigned.grant).budget_ms == 99_999


def test_a_late_report_of_the_end_does_not_extend_a_timeout(harness: CoreHarness) -> None:
    task = harness.run_task(
        make_spec(run=RunSpec(command=("true",), timeout=5_000), max_attempts=1)
    )
    harness.advance(3_600)
    harness.end(task)
    assert observed(harness, task.runs[0]).billable_ms == 65_000


def test_a_task_that_waits_for_its_budget_starts_when_it_is_raised(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit(make_spec(budget=total(20), estimate=Estimate(duration=60_000)))
    harness.advance(1)
    assert present(harness.wait_of(task)).reason is WaitReason.BUDGET
    retry = RetryTask(
        correlation_id=1,
        id=task.id,
        project=task.project,
        reason="",
        actor="ann",
        request_id="retry",
        request_digest="d",
        limits=RetryLimits(budget=total(100)),
    )
    reply(harness.handle(retry), Task)
    (assigned,) = harness.place()
    assert 60_000 < parse_grant(assigned.grant).budget_ms <= 100_000


def test_the_pending_members_of_an_array_get_its_raised_budget(harness: CoreHarness) -> None:
    harness.connect()
    spec = make_spec(budget=total(20), estimate=Estimate(duration=60_000), array=3, max_parallel=2)
    array = harness.submit(spec)
    harness.advance(1)
    assert harness.place() == []
    harness.retry(array, limits=RetryLimits(budget=total(10_000)))
    first, _ = harness.place()
    harness.end(first.task)
    assert len(harness.place()) == 1
    harness.restart()
    assert {present(m.spec).budget for m in harness.members(array)[1:]} == {total(10_000)}
    harness.check_invariants()


def test_spent_money_still_counts_after_a_retry_with_a_larger_budget(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(budget=total(20)))
    harness.advance(15)
    harness.end(task, Outcome.PREEMPTED, FailureClass.BUDGET, run_ms=15_000)
    harness.restart()
    harness.connect()
    harness.handle(
        RetryTask(
            correlation_id=1,
            id=task.id,
            project=task.project,
            reason="",
            actor="ann",
            request_id="retry",
            request_digest="d",
            failed=harness.task(task),
            limits=RetryLimits(budget=total(25)),
        )
    )
    (assigned,) = (
        harness.place_after_backoff()
    )  # The harness treats the new core's first offer ID as answered.
    assert parse_grant(assigned.grant).budget_ms == 9_998
