"""A restored federation learns from its regions what became of tasks, and gets its grants back."""

from typing import Any

import pytest

from federation.domain.events import SendAssignment
from federation.domain.restore.generation import GENERATION, ONLY, next_generation
from federation.domain.restore.region_resync import ROUNDS
from federation.domain.tasks.fence import FenceRun
from federation.server.region.validation import is_granted
from intertie.metering.dsse import StatementSigner
from intertie.metering.grant import grant_sha256, sign_grants
from intertie.model.federation_session import (
    RESTORES,
    CancelRun,
    InventoryRequest,
    ResyncDone,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
    RunInventory,
    RunUpdate,
)
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, Outcome, RegionState, RunState, TaskState
from intertie.model.token import Token
from intertie.values import changed
from tests.support.federation import Room, sends, some


def _spec(**tolerance: Any) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), tolerance=Tolerance(**tolerance))


def _restore(room: Room, copy: dict[Any, Any]) -> None:
    began = next_generation(None, room.clock.now().utc_ms, "olga", "disk died")
    room.rows = {**copy, (GENERATION, ONLY): began}
    room.features = (RESTORES,)
    room.said.clear()
    room._answered.clear()
    room.restart()


def _run(sent: SendAssignment, outcome: Outcome | None = None, **more: Any) -> ResyncRun:
    state = RunState.ENDED if outcome else RunState.RUNNING
    name, token = str(sent.task.name), Token(sent.task.epoch, 1)
    update = RunUpdate(task=name, token=token, revision=0, state=state, outcome=outcome, **more)
    return ResyncRun(update=update, grant=sent.grant)


def _assigned_since(room: Room, spec: TaskSpec | None = None) -> SendAssignment:
    """A task waits in the copy, and went to `eu` afterwards; `us` has told that it has nothing."""
    room.hello("us")
    room.attach()
    room.submit(spec)
    copy = dict(room.rows)
    sent: SendAssignment = room.place()[0]
    _restore(room, copy)
    room.attach("us")
    room.hear(ResyncPage(), "us")
    return sent


@pytest.mark.parametrize(
    ("outcome", "state"),
    [
        (None, TaskState.RUNNING),
        (Outcome.SUCCEEDED, TaskState.SUCCEEDED),
        (Outcome.CANCELLED, TaskState.CANCELLED),
        (Outcome.EVICTED, TaskState.PENDING),
        (Outcome.SUPERSEDED, TaskState.PENDING),
    ],
)
def test_a_task_that_waits_in_the_copy_becomes_what_its_region_tells(
    room: Room, outcome: Outcome | None, state: TaskState
) -> None:
    sent = _assigned_since(room)
    run = _run(sent, outcome, cause="submitter")
    room.attach()
    room.hear(run.update)
    room.hear(ResyncPage(runs=(run, run)))
    assert room.state(sent.task) is state
    assert not sends(room.said, CancelRun)
    assert room.rows["grant", grant_sha256(sent.grant)] == sent.grant


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_task_of_the_copy_waits_until_each_region_has_told_or_is_gone(
    room: Room, is_removed: bool
) -> None:
    task = _assigned_since(room).task
    room.restart()
    room.attach("us")
    room.wait(3_600)
    assert not room.place_again("us")
    assert room.wait_of(task).detail.endswith("may have run since at eu")
    new = room.submit()
    assert [sent.task.id for sent in room.place("us")] == [new.id]
    if is_removed:
        room.core.write_region(changed(room.core.records["eu"], state=RegionState.REMOVED))
    else:
        room.hello("eu")
        room.hear(ResyncPage())
    assert [str(sent.task.epoch) for sent in room.place("us")] == ["2-1"]


def test_a_task_that_may_move_waits_as_long_as_a_lease_of_a_planned_stop(room: Room) -> None:
    _assigned_since(room, _spec(on_disconnect=OnDisconnect.MOVE))
    room.wait(2 * room.timing.lease_ms / 1000 - 1)
    room.summarise("us")
    room.wait(1)
    assert not room.place("us")
    assert room.place_again("us")


def test_a_task_of_the_copy_waits_though_the_clock_was_set_back_before_the_restore(
    room: Room,
) -> None:
    _assigned_since(room)
    room.rows[GENERATION, ONLY] = next_generation(None, 1, "olga", "disk died")
    room.restart()
    room.attach("us")
    assert not room.place_again("us")


def test_a_deadline_does_not_fail_a_task_that_has_ended_in_time(room: Room) -> None:
    sent = _assigned_since(room, _spec(deadline=7_200_000))
    room.wait(7_300)
    room.attach()
    room.hear(ResyncPage(runs=(_run(sent, Outcome.SUCCEEDED),)))
    assert room.state(sent.task) is TaskState.SUCCEEDED


def test_an_assignment_that_was_refused_since_is_not_repeated_beside_the_next(room: Room) -> None:
    room.hello("us")
    room.attach()
    task = room.submit()
    room.place()
    copy = dict(room.rows)
    room.reject(task, "NOT_LENT")
    room.lose()
    (sent,) = room.place_again("us")
    _restore(room, copy)
    room.attach()
    assert not some(room.digest(room.hear(ResyncPage())), SendAssignment)
    room.attach("us")
    room.hear(ResyncPage(runs=(_run(sent),)), "us")
    assert (room.state(task), room.task(task).regions) == (TaskState.RUNNING, ("us",))


def test_pages_are_asked_for_until_they_come_and_once_in_a_generation(room: Room) -> None:
    _assigned_since(room)
    assert not sends(room.attach(), InventoryRequest)
    room.hear(ResyncPage(next="2"))
    assert not room.hear(ResyncPage(next="2"))
    assert sends(room.wait(61), ResyncRequest) == [("eu", ResyncRequest(page="2"))]
    assert sends(room.hear(ResyncPage(page="2")), InventoryRequest)
    room.restart()
    assert not sends(room.attach(), ResyncRequest)


def test_only_our_own_grant_for_this_run_at_this_region_is_believed(room: Room) -> None:
    sent = _assigned_since(room)
    ours, other = (StatementSigner.from_seed(bytes([n]) * 32) for n in (1, 2))
    (signed,) = sign_grants([sent.grant], ours)
    run = changed(_run(sent, Outcome.SUCCEEDED), proof=signed.proof, envelope=signed.envelope)
    later = changed(run.update, token=Token(sent.task.epoch.next(), 1))
    assert is_granted(run, "eu", ours.key)
    assert not is_granted(run, "eu", other.key)
    assert not is_granted(run, "us", ours.key)
    assert not is_granted(changed(run, update=later), "eu", ours.key)
    room.attach()
    room.hear(ResyncPage(runs=(ResyncRun(update=run.update),)))
    assert room.state(sent.task) is TaskState.PENDING


def test_a_run_that_a_restored_region_never_takes_back_can_be_vouched_for(room: Room) -> None:
    task = room.running()
    for _ in range(ROUNDS + 1):
        assert not sends(room.said, ResyncDone)
        _, asked = sends(room.said, InventoryRequest)[-1]
        room.hear(RunInventory(id=asked.id, entries=(), last=True, restored=True))
        room.wait(1)
    assert sends(room.said, ResyncDone)
    room.digest(room.wait(61))
    words = {"reason": "off", "actor": "olga", "request_id": "f", "request_digest": "d"}
    room.give(FenceRun(correlation_id=1, id=task.id, project=task.project, **words))
    assert room.state(task) is TaskState.PENDING


@pytest.mark.parametrize("restarts", [False, True])
def test_a_region_that_the_copy_does_not_know_is_waited_for_once_it_has_attached(
    room: Room, restarts: bool
) -> None:
    room.hello("us")
    task = room.submit()
    copy = dict(room.rows)
    room.attach()
    (sent,) = room.place()
    _restore(room, copy)
    room.hello("us")
    room.hear(ResyncPage(), "us")
    room.wait(1)
    room.hello("eu")
    if restarts:
        room.restart()
    room.attach("us")
    assert not room.place_again("us")
    room.hello("eu")
    room.hear(ResyncPage(runs=(_run(sent),)))
    assert room.state(task) is TaskState.RUNNING
    room.check()


def test_a_region_that_comes_and_goes_leaves_no_timers_behind(room: Room) -> None:
    _assigned_since(room)
    room.hello("eu")
    room.lose()
    assert room.core.queue.deadline is None


def test_a_generation_that_is_begun_a_second_time_only_reads(room: Room) -> None:
    """One copy is restored twice, and no etcd tells of the first time."""
    _restore(room, {})
    mark = room.core.recovery.generations.mark()
    room.core.recovery.generations.shown(mark, "eu")
    assert not room.core.recovery.generations.behind
    room.wait(60)
    _restore(room, {})
    room.core.recovery.generations.shown(mark, "eu")
    assert room.core.recovery.generations.behind
