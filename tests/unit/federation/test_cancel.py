"""Cancelling in every state."""

from intertie.errors import Reason
from intertie.model.federation_session import CancelRun, OfferRelease, OfferRequest
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Erase, Fail, Reply, Reserve, Write
from tests.support.federation import Room, make_spec, one, reply, sends, some


def test_a_waiting_task_is_cancelled_at_once(room: Room) -> None:
    task = room.submit()
    effects = room.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLED
    assert not sends(effects, CancelRun)
    assert one(effects, Erase).key == task.id
    assert one(effects, Reserve).name.startswith("demo/")
    room.check()


def test_a_task_that_is_cancelled_between_offer_and_assignment_is_sent_nowhere(room: Room) -> None:
    room.attach()
    task = room.submit()
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    room.cancel(task)
    effects = room.offer(asked)
    assert not some(effects, Write), "neither an assignment nor its grant"
    assert sends(effects, OfferRelease)
    assert room.state(task) is TaskState.CANCELLED


def test_a_task_in_backoff_is_cancelled_at_once_and_never_placed(room: Room) -> None:
    task = room.running(make_spec())
    room.end(task, Outcome.EVICTED)
    room.cancel(task)
    assert room.state(task) is TaskState.CANCELLED
    assert not room.place_again()


def test_a_running_task_is_cancelling_until_its_region_confirms(room: Room) -> None:
    task = room.running()
    effects = room.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    ((to, stop),) = sends(effects, CancelRun)
    assert (to, stop.reason, stop.superseded) == ("eu", "enough", False)
    room.end(task, Outcome.CANCELLED)
    assert room.state(task) is TaskState.CANCELLED


def test_a_task_that_ends_well_before_its_cancel_arrives_has_succeeded(room: Room) -> None:
    task = room.running()
    room.cancel(task)
    room.end(task, Outcome.SUCCEEDED, exit_code=0)
    assert room.state(task) is TaskState.SUCCEEDED


def test_a_cancelling_task_whose_run_fails_is_cancelled_not_retried(room: Room) -> None:
    task = room.running()
    room.cancel(task)
    room.end(task, Outcome.EVICTED)
    assert room.state(task) is TaskState.CANCELLED


def test_cancelling_twice_changes_nothing(room: Room) -> None:
    task = room.running()
    room.cancel(task)
    effects = room.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    assert not some(effects, Write)


def test_a_task_of_unknown_state_stays_cancelling_until_its_region_is_back(room: Room) -> None:
    task = room.running()
    room.lose()
    room.wait(5)
    room.cancel(task)
    room.wait(1_000)
    assert room.state(task) is TaskState.CANCELLING
    room.attach()
    room.end(task, Outcome.CANCELLED)
    assert room.state(task) is TaskState.CANCELLED


def test_a_cancelling_task_says_whom_it_waits_for(room: Room) -> None:
    task = room.running()
    room.cancel(task)
    assert room.wait_of(task).detail == "stopping run 1 at eu"
    room.update(task, RunState.STOPPING, message="n1 is unreachable")
    assert room.wait_of(task).detail == "n1 is unreachable"
    room.lose()
    assert "hears of the cancellation when it is back" in room.wait_of(task).detail


def test_a_late_update_of_a_cancelling_task_repeats_the_cancel(room: Room) -> None:
    task = room.running()
    room.cancel(task)
    effects = room.update(task, RunState.STOPPING)
    assert room.state(task) is TaskState.CANCELLING
    assert len(sends(effects, CancelRun)) == 1


def test_a_task_that_is_over_is_not_found_by_the_core(room: Room) -> None:
    task = room.running()
    room.end(task)
    assert one(room.cancel(task), Fail).error.reason is Reason.NOT_FOUND


def test_a_task_of_another_project_is_not_found(room: Room) -> None:
    task = room.submit()
    refused = one(room.cancel(task, project="other"), Fail)
    assert refused.error.reason is Reason.NOT_FOUND


def test_an_etag_that_is_not_the_present_one_cancels_nothing(room: Room) -> None:
    task = room.running()
    refused = one(room.cancel(task, etag=str(task.version - 1)), Fail)
    assert refused.error.reason is Reason.ETAG_MISMATCH
    assert room.state(task) is TaskState.RUNNING
    assert some(room.cancel(task, etag=str(task.version)), Reply)
