"""Tasks that are not tried again by themselves, and what a person does about them."""

from typing import Any

import pytest

from federation.domain.tasks.fence import FenceRun
from federation.domain.tasks.retries import RetryTask
from intertie.errors import Reason
from intertie.model.failure import Failure
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Fail, Reserve
from tests.support.federation import Room, make_spec, one, reply

FAILED, IO = Outcome.FAILED, FailureClass.IO


def _retry(room: Room, task: Task, **changes: Any) -> Any:
    return room.give(
        RetryTask(
            correlation_id=99,
            id=task.id,
            project=task.project,
            reason="repaired",
            actor="ann",
            request_id="r-99",
            request_digest="d",
            **changes,
        )
    )


def _fence(room: Room, task: Task) -> Any:
    return room.give(
        FenceRun(
            correlation_id=98,
            id=task.id,
            project=task.project,
            reason="the hall burned down",
            actor="olga",
            request_id="r-98",
            request_digest="d",
        )
    )


def _fails(room: Room, task: Task, node: str, signature: str = "IO exit 1 aa") -> None:
    failure = Failure(node=node, outcome=FAILED, failure_class=IO, signature=signature)
    room.update(task, RunState.RUNNING, node=node)
    room.end(task, FAILED, IO, node=node, failures=(failure,), message="the disk went away")


def _held(room: Room) -> Task:
    task = room.running(make_spec(max_attempts=1))
    _fails(room, task, "n1")
    return room.task(task)  # type: ignore[no-any-return]  # a task


def test_used_up_attempts_park_a_task_with_an_explanation(room: Room) -> None:
    task = _held(room)
    assert task.state is TaskState.HELD
    assert task.held is not None
    assert task.held.reason == "its only attempt is used up"
    assert "resources.disk" in task.held.remedy
    (failure,) = task.held.failures
    assert (failure.region, failure.node, failure.run) == ("eu", "n1", 1)
    assert failure.signature == "IO exit 1 aa"
    assert "eu/n1" in task.message
    assert room.events(task)[-1].after is TaskState.HELD
    room.check()


def test_one_signature_on_disjoint_nodes_parks_before_the_attempts_are_used_up(room: Room) -> None:
    task = room.running(make_spec(max_attempts=9))
    _fails(room, task, "n1")
    assert room.state(task) is TaskState.PENDING
    room.place_again()
    _fails(room, task, "n2")
    after = room.task(task)
    assert after.state is TaskState.HELD
    assert "it is the task" in after.held.reason
    assert "eu/n1, eu/n2" in after.held.reason


def test_one_signature_on_one_node_uses_its_attempts(room: Room) -> None:
    task = room.running(make_spec(max_attempts=3))
    for _ in range(2):
        _fails(room, task, "n1")
        assert room.state(task) is TaskState.PENDING
        room.place_again()


def test_an_older_region_that_names_no_failures_is_still_explained(room: Room) -> None:
    task = room.running(make_spec(max_attempts=1))
    room.end(task, FAILED, IO, node="n7", message="gone")
    (failure,) = room.task(task).held.failures
    assert (failure.node, failure.failure_class, failure.signature) == ("n7", IO, "")


def test_a_held_task_stays_held_over_time_and_restarts(room: Room) -> None:
    task = _held(room)
    room.restart()
    room.attach()
    room.wait(86_400)
    assert room.state(task) is TaskState.HELD
    assert not room.place()
    room.check()


def test_a_retry_gives_a_held_task_all_its_attempts_again(room: Room) -> None:
    task = _held(room)
    effects = _retry(room, task)
    after = room.task(task)
    assert (after.state, after.attempts, after.held, after.message) == (
        TaskState.PENDING,
        0,
        None,
        "",
    )
    assert any(isinstance(effect, Reserve) for effect in effects)
    assert room.events(task)[-1].reason == "RETRY"
    room.check()
    room.summarise("eu")
    assert room.place()
    assert room.task(task).epoch.n == 2


def test_after_a_retry_earlier_failures_blame_nobody(room: Room) -> None:
    task = room.running(make_spec(max_attempts=3))
    _fails(room, task, "n1")
    room.place_again()
    _fails(room, task, "n2")
    _retry(room, room.task(task))
    room.summarise("eu")
    room.place()
    _fails(room, task, "n3")
    assert room.state(task) is TaskState.PENDING


def test_a_retry_forgets_no_exclusion(room: Room) -> None:
    task = room.running(make_spec(max_attempts=1))
    room.end(task, FAILED, FailureClass.HARDWARE, node="n1", excluded=("n1",))
    _retry(room, task)
    (run,) = room.task(task).runs
    assert run.excluded == ("n1",), "the next assignment names it (I10)"


def test_a_retry_of_a_task_that_waits_lifts_its_exclusions(room: Room) -> None:
    task = room.running()
    room.end(task, Outcome.REJECTED, excluded=("n1",))
    assert room.task(task).excluded == ("eu",)
    after = reply(_retry(room, task), Task)
    assert (after.excluded, after.runs[0].excluded) == ((), ())


@pytest.mark.parametrize("how", ["waits", "runs"])
def test_what_is_not_held_is_not_retried(room: Room, how: str) -> None:
    task = room.submit() if how == "waits" else room.running()
    assert one(_retry(room, task), Fail).error.reason is Reason.WRONG_STATE


def test_a_retry_of_what_changed_meanwhile_is_refused(room: Room) -> None:
    task = _held(room)
    refused = one(_retry(room, task, etag="1"), Fail).error
    assert refused.reason is Reason.ETAG_MISMATCH
    assert room.state(task) is TaskState.HELD


def test_a_held_task_is_cancelled_at_once(room: Room) -> None:
    task = _held(room)
    room.cancel(task)
    assert room.state(task) is TaskState.CANCELLED
    room.check()


def test_a_fenced_run_is_lost_and_its_task_placed_anew(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=OnDisconnect.STAY))
    room.attach("us")
    room.lose("eu")
    room.wait(86_400)
    answer = reply(_fence(room, task), Task)
    assert answer.state is TaskState.PENDING
    word = answer.run.attestation
    assert (word.by, word.reason) == ("olga", "the hall burned down")
    assert room.events(task)[-1].reason == "FENCED"
    room.check()
    room.wait(1)
    room.summarise("us")
    assert room.place("us")
    after = room.task(task)
    assert (after.region, after.epoch.n) == ("us", 2)
    assert after.runs[0].attestation == word, "kept with the run"


def test_a_cancelled_task_of_a_lost_region_ends_by_a_fence(room: Room) -> None:
    task = room.running()
    room.lose("eu")
    room.wait(10)
    room.cancel(task)
    _fence(room, task)
    assert room.state(task) is TaskState.CANCELLED


@pytest.mark.parametrize("silent_s", [None, 1])
def test_a_fence_is_refused_while_the_run_may_live(room: Room, silent_s: float | None) -> None:
    task = room.running()
    if silent_s is not None:
        room.lose("eu")
        room.wait(silent_s)
    refused = one(_fence(room, task), Fail).error
    assert refused.reason is Reason.WRONG_STATE
    assert room.state(task) is TaskState.RUNNING


def test_a_task_that_holds_no_run_has_none_to_fence(room: Room) -> None:
    assert one(_fence(room, room.submit()), Fail).error.reason is Reason.WRONG_STATE
