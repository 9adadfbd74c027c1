"""`duplicate`: a second run beside one that may have died, and the first result counts."""

import pytest

from federation.domain.events import SendAssignment
from federation.domain.routing.prices import Prices
from federation.domain.tasks.explain import wait_of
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
from tests.support.federation import Room, make_spec, sends, some

PRICES = PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 1)})
ONE_CORE = Resources(cpu=1_000, memory=1 << 27, disk=1 << 20)
DUPLICATE = OnDisconnect.DUPLICATE
SUSPECTED_S = 4.1
FIRST, SECOND = Token(Epoch(1, 1), 1), Token(Epoch(1, 2), 1)
SILENT = Wait(reason=WaitReason.STALE, detail="n1 is unreachable")


@pytest.fixture
def silent(room: Room) -> Task:
    """A task whose region, eu, has just become UNKNOWN; us is well."""
    task: Task = room.running(make_spec(on_disconnect=DUPLICATE))
    room.attach("us")
    room.lose("eu")
    room.wait(SUSPECTED_S)
    assert room.state(task) is TaskState.UNKNOWN
    return task


@pytest.fixture
def doubled(room: Room, silent: Task) -> Task:
    """The same when its second run goes on at us."""
    room.summarise("us")
    assert room.place("us")
    room.update(silent, RunState.RUNNING, "us", token=SECOND)
    return silent


def saved(step: int, token: Token) -> CheckpointRef:
    return CheckpointRef(step=step, manifest="a" * 64, size=1, token=token, committed_ms=1)


def runs_of(room: Room, task: Task) -> dict[str, tuple[str, str]]:
    """State and outcome of each run by its region."""
    return {r.region: (r.state.value, str(r.outcome or "")) for r in room.task(task).runs}


def test_a_second_run_starts_when_the_region_of_the_first_is_unknown(
    room: Room, silent: Task
) -> None:
    assert room.task(silent).region == "eu"
    room.summarise("us")
    (sent,) = room.place("us")
    assert (sent.task.run.region, str(sent.task.run.token.epoch)) == ("us", "1-2")
    assert set(room.task(silent).regions) == {"eu", "us"}


def test_a_cut_that_heals_before_the_second_run_is_assigned_starts_nothing(
    room: Room, silent: Task
) -> None:
    room.attach("eu")
    room.update(silent, RunState.RUNNING, "eu", token=FIRST)
    room.summarise("us")
    assert not room.place("us")
    assert room.state(silent) is TaskState.RUNNING
    assert len(room.task(silent).runs) == 1


@pytest.mark.parametrize(("wins", "loses"), [("eu", "us"), ("us", "eu")])
def test_the_first_result_counts_and_the_other_run_is_superseded(
    room: Room, doubled: Task, wins: str, loses: str
) -> None:
    tokens = {"eu": FIRST, "us": SECOND}
    room.attach("eu")
    effects = room.end(doubled, region=wins, token=tokens[wins])
    assert room.state(doubled) is TaskState.SUCCEEDED
    assert room.task(doubled).run.region == wins
    assert runs_of(room, doubled)[loses] == ("ENDED", "SUPERSEDED")
    ((to, stop),) = sends(effects, CancelRun)
    assert (to, stop.superseded, stop.epoch) == (loses, True, tokens[loses].epoch)


def test_a_second_result_changes_nothing(room: Room, doubled: Task) -> None:
    room.end(doubled, region="us", token=SECOND, exit_code=0)
    room.attach("eu")
    before = room.task(doubled)
    effects = room.end(doubled, Outcome.FAILED, FailureClass.USER, region="eu", token=FIRST)
    assert room.task(doubled) == before
    assert [to for to, _ in sends(effects, RunClosed)] == ["eu"]


def test_a_run_that_ends_without_a_result_leaves_the_task_to_the_other(
    room: Room, doubled: Task
) -> None:
    room.attach("eu")
    room.end(doubled, Outcome.FAILED, FailureClass.HARDWARE, region="eu", token=FIRST)
    after = room.task(doubled)
    assert (after.state, after.region, after.duplicate_run) == (TaskState.RUNNING, "us", None)
    room.end(doubled, region="us", token=SECOND)
    assert room.state(doubled) is TaskState.SUCCEEDED


def test_the_second_run_is_replaced_but_there_is_never_a_third_beside_two(
    room: Room, doubled: Task
) -> None:
    room.attach("jp")
    assert not room.place("jp")
    room.end(doubled, Outcome.FAILED, FailureClass.HARDWARE, region="us", token=SECOND)
    assert room.task(doubled).region == "eu"
    room.wait(1)
    assert room.state(doubled) is TaskState.UNKNOWN
    room.wait(61)
    room.summarise("jp")
    (sent,) = room.place("jp")
    assert str(sent.task.run.token.epoch) == "1-3"
    assert {r.region for r in room.task(doubled).runs if r.state is not RunState.ENDED} == {
        "eu",
        "jp",
    }


def test_attempts_are_counted_over_both(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=DUPLICATE, max_attempts=2))
    room.attach("us")
    room.lose("eu")
    room.wait(SUSPECTED_S)
    room.summarise("us")
    assert room.place("us")
    room.end(task, Outcome.FAILED, FailureClass.HARDWARE, region="us", token=SECOND)
    room.wait(200)
    room.summarise("us")
    assert not room.place("us")
    assert room.state(task) is TaskState.UNKNOWN, "it waits for its first run"


def test_a_cancel_ends_both_and_waits_for_both(room: Room, doubled: Task) -> None:
    room.attach("eu")
    stops = sends(room.cancel(doubled), CancelRun)
    assert {(to, stop.epoch) for to, stop in stops} == {("eu", FIRST.epoch), ("us", SECOND.epoch)}
    room.end(doubled, Outcome.CANCELLED, region="us", token=SECOND)
    assert room.state(doubled) is TaskState.CANCELLING
    room.end(doubled, Outcome.CANCELLED, region="eu", token=FIRST)
    assert room.state(doubled) is TaskState.CANCELLED


def test_a_digest_stops_neither_and_finds_what_was_lost_on_the_way(
    room: Room, doubled: Task
) -> None:
    effects = room.attach("eu")
    entry = InventoryEntry(task=str(doubled.name), token=FIRST, state=RunState.STOPPING, revision=9)
    effects = room.digest(effects, [entry], "eu")
    assert not sends(effects, CancelRun)
    (again,) = some(effects, SendAssignment)
    assert (again.task.run.region, again.task.run.token.epoch) == ("eu", FIRST.epoch)


def test_the_checkpoint_of_the_first_run_never_replaces_one_of_the_second(
    room: Room, doubled: Task
) -> None:
    room.update(doubled, RunState.RUNNING, "us", token=SECOND, checkpoint=saved(3, SECOND))
    room.attach("eu")
    room.update(doubled, RunState.RUNNING, "eu", token=FIRST, checkpoint=saved(99, FIRST))
    assert room.task(doubled).checkpoint.step == 3


@pytest.mark.parametrize("is_back", [False, True], ids=["silent", "back"])
def test_a_node_unreachable_is_reason_enough(room: Room, is_back: bool) -> None:
    task = room.running(make_spec(on_disconnect=DUPLICATE))
    room.attach("us")
    room.update(task, RunState.RUNNING, "eu", wait=SILENT)
    if is_back:
        room.update(task, RunState.RUNNING, "eu")
    room.summarise("us")
    assert bool(room.place("us")) is not is_back


def test_a_gang_that_waits_for_its_nodes_is_not_taken_for_lost(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=DUPLICATE))
    room.attach("us")
    waits = Wait(reason=WaitReason.GANG_WAIT, detail="2 nodes are needed at once")
    room.update(task, RunState.RUNNING, "eu", wait=waits)
    room.summarise("us")
    assert not room.place("us")


def test_after_a_refusal_another_region_is_sought_for_the_second_run(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=DUPLICATE))
    room.attach("us")
    room.update(task, RunState.RUNNING, "eu", wait=SILENT)
    room.summarise("us")
    assert room.place("us")
    room.reject(task, "QUOTA_EXCEEDED", "us")
    entry = InventoryEntry(task=str(task.name), token=FIRST, state=RunState.RUNNING, revision=9)
    room.digest(room.attach("eu"), [entry], "eu")
    room.wait(61)
    room.attach("jp")
    assert room.place("jp")


def test_the_deadline_of_both_runs_takes_no_result_from_the_first(room: Room) -> None:
    limited = make_spec(on_disconnect=DUPLICATE)
    limited = changed(limited, tolerance=changed(limited.tolerance, deadline=60_000))
    task = room.running(limited)
    room.attach("us")
    room.lose("eu")
    room.wait(SUSPECTED_S)
    room.summarise("us")
    assert room.place("us")
    room.update(task, RunState.RUNNING, "us", token=SECOND)
    room.wait(60)
    room.end(task, Outcome.TIMED_OUT, FailureClass.TIME_LIMIT, region="us", token=SECOND)
    room.attach("eu")
    room.end(task, region="eu", token=FIRST)
    assert room.state(task) is TaskState.SUCCEEDED


def test_a_second_run_at_a_silent_region_is_doubted_when_the_first_is_lost(
    room: Room, doubled: Task
) -> None:
    room.lose("us")
    room.wait(SUSPECTED_S)
    room.attach("eu")
    room.end(doubled, Outcome.LOST, region="eu", token=FIRST)
    room.wait(SUSPECTED_S)
    assert (room.state(doubled), room.task(doubled).region) == (TaskState.UNKNOWN, "us")


def test_the_second_run_gets_what_the_first_leaves_of_the_budget(room: Room) -> None:
    """An hour costs 1 EUR anywhere: 2 EUR an hour pay for two runs, 1.5 EUR for one."""
    room.core.router.prices = Prices(common=PRICES)
    bounds = {"enough": Money("EUR", 2), "short": Money("EUR", 1, 500_000_000)}
    tasks = {}
    for name, per_hour in bounds.items():
        task = make_spec(
            on_disconnect=DUPLICATE, budget=Budget(per_hour=per_hour), resources=ONE_CORE
        )
        tasks[name] = room.running(task)
    room.attach("us")
    room.lose("eu")
    room.wait(SUSPECTED_S)
    room.summarise("us")
    room.place("us")
    assert {name: room.task(task).region for name, task in tasks.items()} == {
        "enough": "us",
        "short": "eu",
    }


def test_it_goes_on_after_a_restart(room: Room, doubled: Task) -> None:
    room.restart()
    room.attach("eu")
    room.end(doubled, region="eu", token=FIRST)
    assert room.state(doubled) is TaskState.SUCCEEDED
    assert runs_of(room, doubled)["us"] == ("ENDED", "SUPERSEDED")


def test_people_are_told_what_happens_next(room: Room, silent: Task) -> None:
    seeking = wait_of(room.core, room.task(silent), room.clock.now())
    assert seeking is not None
    assert "a second run starts elsewhere" in seeking.next
    room.summarise("us")
    room.place("us")
    both = wait_of(room.core, room.task(silent), room.clock.now())
    assert both is not None
    assert "runs 1 at eu and 2 at us may both live" in both.detail


def test_three_silent_regions_of_five_start_no_second_runs(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=DUPLICATE))
    for region in ("us", "jp", "au", "br"):
        room.attach(region)
    for region in ("eu", "jp", "au"):
        room.lose(region)
    room.wait(SUSPECTED_S)
    room.summarise("us")
    assert not room.place("us")
    assert room.state(task) is TaskState.UNKNOWN
