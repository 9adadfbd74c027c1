"""`duplicate`: a second run beside one that may have died, and the first result counts."""

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.routing.prices import Prices
from intertie.billing.prices import PriceList
from intertie.model.federation_session import CancelRun, InventoryEntry, RunClosed
from intertie.model.money import Money
from intertie.model.spec import Budget, Resources
from intertie.model.states import (
    FailureClass,
    OnDisconnect,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import CheckpointRef, Task, Wait
from intertie.model.token import Epoch, Token
from intertie.values import changed
from tests.support.federation import CoreHarness, all_of, make_spec, messages

PRICES = PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 1)})
ONE_CORE = Resources(cpu=1_000, memory=1 << 27, disk=1 << 20)
DUPLICATE = OnDisconnect.DUPLICATE
SUSPECTED_S = 4.1
FIRST, SECOND = Token(Epoch(1, 1), 1), Token(Epoch(1, 2), 1)
SILENT = Wait(reason=WaitReason.STALE, detail="n1 is unreachable")


@pytest.fixture
def silent(harness: CoreHarness) -> Task:
    """A task whose region, eu, has just become UNKNOWN; us is well."""
    task: Task = harness.run_task(make_spec(on_disconnect=DUPLICATE))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(SUSPECTED_S)
    assert harness.state(task) is TaskState.UNKNOWN
    return task


@pytest.fixture
def doubled(harness: CoreHarness, silent: Task) -> Task:
    """The same when its second run goes on at us."""
    harness.send_summary("us")
    assert harness.place("us")
    harness.update(silent, RunState.RUNNING, "us", token=SECOND)
    return silent


def saved(step: int, token: Token) -> CheckpointRef:
    return CheckpointRef(step=step, manifest="a" * 64, size=1, token=token, committed_ms=1)


def runs_of(harness: CoreHarness, task: Task) -> dict[str, tuple[str, str]]:
    """State and outcome of each run by its region."""
    return {r.region: (r.state.value, str(r.outcome or "")) for r in harness.task(task).runs}


def test_a_second_run_starts_when_the_region_of_the_first_is_unknown(
    harness: CoreHarness, silent: Task
) -> None:
    assert harness.task(silent).region == "eu"
    harness.send_summary("us")
    (sent,) = harness.place("us")
    assert (sent.task.run.region, str(sent.task.run.token.epoch)) == ("us", "1-2")
    assert set(harness.task(silent).regions) == {"eu", "us"}


def test_a_cut_that_heals_before_the_second_run_is_assigned_starts_nothing(
    harness: CoreHarness, silent: Task
) -> None:
    harness.connect("eu")
    harness.update(silent, RunState.RUNNING, "eu", token=FIRST)
    harness.send_summary("us")
    assert not harness.place("us")
    assert harness.state(silent) is TaskState.RUNNING
    assert len(harness.task(silent).runs) == 1


@pytest.mark.parametrize(("wins", "loses"), [("eu", "us"), ("us", "eu")])
def test_the_first_result_counts_and_the_other_run_is_superseded(
    harness: CoreHarness, doubled: Task, wins: str, loses: str
) -> None:
    tokens = {"eu": FIRST, "us": SECOND}
    harness.connect("eu")
    effects = harness.end(doubled, region=wins, token=tokens[wins])
    assert harness.state(doubled) is TaskState.SUCCEEDED
    assert harness.task(doubled).run.region == wins
    assert runs_of(harness, doubled)[loses] == ("ENDED", "SUPERSEDED")
    ((to, stop),) = messages(effects, CancelRun)
    assert (to, stop.superseded, stop.epoch) == (loses, True, tokens[loses].epoch)


def test_a_second_result_changes_nothing(harness: CoreHarness, doubled: Task) -> None:
    harness.end(doubled, region="us", token=SECOND, exit_code=0)
    harness.connect("eu")
    before = harness.task(doubled)
    effects = harness.end(doubled, Outcome.FAILED, FailureClass.USER, region="eu", token=FIRST)
    assert harness.task(doubled) == before
    assert [to for to, _ in messages(effects, RunClosed)] == ["eu"]


def test_a_run_that_ends_without_a_result_leaves_the_task_to_the_other(
    harness: CoreHarness, doubled: Task
) -> None:
    harness.connect("eu")
    harness.end(doubled, Outcome.FAILED, FailureClass.HARDWARE, region="eu", token=FIRST)
    after = harness.task(doubled)
    assert (after.state, after.region, after.duplicate_run) == (TaskState.RUNNING, "us", None)
    harness.end(doubled, region="us", token=SECOND)
    assert harness.state(doubled) is TaskState.SUCCEEDED


def test_the_second_run_is_replaced_but_there_is_never_a_third_beside_two(
    harness: CoreHarness, doubled: Task
) -> None:
    harness.connect("jp")
    assert not harness.place("jp")
    harness.end(doubled, Outcome.FAILED, FailureClass.HARDWARE, region="us", token=SECOND)
    assert harness.task(doubled).region == "eu"
    harness.advance(1)
    assert harness.state(doubled) is TaskState.UNKNOWN
    harness.advance(61)
    harness.send_summary("jp")
    (sent,) = harness.place("jp")
    assert str(sent.task.run.token.epoch) == "1-3"
    assert {r.region for r in harness.task(doubled).runs if r.state is not RunState.ENDED} == {
        "eu",
        "jp",
    }


def test_attempts_are_counted_over_both(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=DUPLICATE, max_attempts=2))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(SUSPECTED_S)
    harness.send_summary("us")
    assert harness.place("us")
    harness.end(task, Outcome.FAILED, FailureClass.HARDWARE, region="us", token=SECOND)
    harness.advance(200)
    harness.send_summary("us")
    assert not harness.place("us")
    assert harness.state(task) is TaskState.UNKNOWN, "it waits for its first run"


def test_a_cancel_ends_both_and_waits_for_both(harness: CoreHarness, doubled: Task) -> None:
    harness.connect("eu")
    stops = messages(harness.cancel(doubled), CancelRun)
    assert {(to, stop.epoch) for to, stop in stops} == {("eu", FIRST.epoch), ("us", SECOND.epoch)}
    harness.end(doubled, Outcome.CANCELLED, region="us", token=SECOND)
    assert harness.state(doubled) is TaskState.CANCELLING
    harness.end(doubled, Outcome.CANCELLED, region="eu", token=FIRST)
    assert harness.state(doubled) is TaskState.CANCELLED


def test_a_digest_stops_neither_and_finds_what_was_lost_on_the_way(
    harness: CoreHarness, doubled: Task
) -> None:
    effects = harness.connect("eu")
    entry = InventoryEntry(task=str(doubled.name), token=FIRST, state=RunState.STOPPING, revision=9)
    effects = harness.send_inventory(effects, [entry], "eu")
    assert not messages(effects, CancelRun)
    (again,) = all_of(effects, SendAssignment)
    assert (again.task.run.region, again.task.run.token.epoch) == ("eu", FIRST.epoch)


def test_the_checkpoint_of_the_first_run_never_replaces_one_of_the_second(
    harness: CoreHarness, doubled: Task
) -> None:
    harness.update(doubled, RunState.RUNNING, "us", token=SECOND, checkpoint=saved(3, SECOND))
    harness.connect("eu")
    harness.update(doubled, RunState.RUNNING, "eu", token=FIRST, checkpoint=saved(99, FIRST))
    assert harness.task(doubled).checkpoint.step == 3


@pytest.mark.parametrize("is_back", [False, True], ids=["silent", "back"])
def test_a_node_unreachable_is_reason_enough(harness: CoreHarness, is_back: bool) -> None:
    task = harness.run_task(make_spec(on_disconnect=DUPLICATE))
    harness.connect("us")
    harness.update(task, RunState.RUNNING, "eu", wait=SILENT)
    if is_back:
        harness.update(task, RunState.RUNNING, "eu")
    harness.send_summary("us")
    assert bool(harness.place("us")) is not is_back


def test_a_gang_that_waits_for_its_nodes_is_not_taken_for_lost(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=DUPLICATE))
    harness.connect("us")
    waits = Wait(reason=WaitReason.GANG_WAIT, detail="2 nodes are needed at once")
    harness.update(task, RunState.RUNNING, "eu", wait=waits)
    harness.send_summary("us")
    assert not harness.place("us")


def test_after_a_refusal_another_region_is_sought_for_the_second_run(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=DUPLICATE))
    harness.connect("us")
    harness.update(task, RunState.RUNNING, "eu", wait=SILENT)
    harness.send_summary("us")
    assert harness.place("us")
    harness.reject(task, "QUOTA_EXCEEDED", "us")
    entry = InventoryEntry(task=str(task.name), token=FIRST, state=RunState.RUNNING, revision=9)
    harness.send_inventory(harness.connect("eu"), [entry], "eu")
    harness.advance(61)
    harness.connect("jp")
    assert harness.place("jp")


def test_the_deadline_of_both_runs_takes_no_result_from_the_first(harness: CoreHarness) -> None:
    limited = make_spec(on_disconnect=DUPLICATE)
    limited = changed(limited, tolerance=changed(limited.tolerance, deadline=60_000))
    task = harness.run_task(limited)
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(SUSPECTED_S)
    harness.send_summary("us")
    assert harness.place("us")
    harness.update(task, RunState.RUNNING, "us", token=SECOND)
    harness.advance(60)
    harness.end(task, Outcome.TIMED_OUT, FailureClass.TIME_LIMIT, region="us", token=SECOND)
    harness.connect("eu")
    harness.end(task, region="eu", token=FIRST)
    assert harness.state(task) is TaskState.SUCCEEDED


def test_a_second_run_at_a_silent_region_is_doubted_when_the_first_is_lost(
    harness: CoreHarness, doubled: Task
) -> None:
    harness.disconnect("us")
    harness.advance(SUSPECTED_S)
    harness.connect("eu")
    harness.end(doubled, Outcome.LOST, region="eu", token=FIRST)
    harness.advance(SUSPECTED_S)
    assert (harness.state(doubled), harness.task(doubled).region) == (TaskState.UNKNOWN, "us")


def test_the_second_run_gets_what_the_first_leaves_of_the_budget(harness: CoreHarness) -> None:
    """An hour costs 1 EUR anywhere: 2 EUR an hour pay for two runs, 1.5 EUR for one."""
    harness.core.router.prices = Prices(common=PRICES)
    bounds = {"enough": Money("EUR", 2), "short": Money("EUR", 1, 500_000_000)}
    tasks = {}
    for name, per_hour in bounds.items():
        task = make_spec(
            on_disconnect=DUPLICATE, budget=Budget(per_hour=per_hour), resources=ONE_CORE
        )
        tasks[name] = harness.run_task(task)
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(SUSPECTED_S)
    harness.send_summary("us")
    harness.place("us")
    assert {name: harness.task(task).region for name, task in tasks.items()} == {
        "enough": "us",
        "short": "eu",
    }


def test_it_goes_on_after_a_restart(harness: CoreHarness, doubled: Task) -> None:
    harness.restart()
    harness.connect("eu")
    harness.end(doubled, region="eu", token=FIRST)
    assert harness.state(doubled) is TaskState.SUCCEEDED
    assert runs_of(harness, doubled)["us"] == ("ENDED", "SUPERSEDED")


def test_people_are_told_what_happens_next(harness: CoreHarness, silent: Task) -> None:
    seeking = harness.core.explainer.wait_of(harness.task(silent), harness.clock.now())
    assert seeking is not None
    assert "a second run starts elsewhere" in seeking.next
    harness.send_summary("us")
    harness.place("us")
    both = harness.core.explainer.wait_of(harness.task(silent), harness.clock.now())
    assert both is not None
    assert "runs 1 at eu and 2 at us may both live" in both.detail


def test_three_silent_regions_of_five_start_no_second_runs(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=DUPLICATE))
    for region in ("us", "jp", "au", "br"):
        harness.connect(region)
    for region in ("eu", "jp", "au"):
        harness.disconnect(region)
    harness.advance(SUSPECTED_S)
    harness.send_summary("us")
    assert not harness.place("us")
    assert harness.state(task) is TaskState.UNKNOWN
