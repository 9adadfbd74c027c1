"""Tasks that are not tried again by themselves, and what a person does about them."""

from typing import Any

import pytest

from federation.domain.events import FenceRun, RetryTask
from intertie.errors import Reason
from intertie.model.failure import Failure
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Fail, Reserve
from tests.support.federation import CoreHarness, make_spec, one, reply

FAILED, IO = Outcome.FAILED, FailureClass.IO


def _retry(harness: CoreHarness, task: Task, **changes: Any) -> Any:
    return harness.handle(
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


def _fence(harness: CoreHarness, task: Task) -> Any:
    return harness.handle(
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


def _fails(harness: CoreHarness, task: Task, node: str, signature: str = "IO exit 1 aa") -> None:
    failure = Failure(node=node, outcome=FAILED, failure_class=IO, signature=signature)
    harness.update(task, RunState.RUNNING, node=node)
    harness.end(task, FAILED, IO, node=node, failures=(failure,), message="the disk went away")


def _held(harness: CoreHarness) -> Task:
    task = harness.run_task(make_spec(max_attempts=1))
    _fails(harness, task, "n1")
    return harness.task(task)  # type: ignore[no-any-return]  # a task


def test_used_up_attempts_park_a_task_with_an_explanation(harness: CoreHarness) -> None:
    task = _held(harness)
    assert task.state is TaskState.HELD
    assert task.held is not None
    assert task.held.reason == "its only attempt is used up"
    assert "resources.disk" in task.held.remedy
    (failure,) = task.held.failures
    assert (failure.region, failure.node, failure.run) == ("eu", "n1", 1)
    assert failure.signature == "IO exit 1 aa"
    assert "eu/n1" in task.message
    assert harness.events(task)[-1].after is TaskState.HELD
    harness.check_invariants()


def test_one_signature_on_disjoint_nodes_parks_before_the_attempts_are_used_up(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(max_attempts=9))
    _fails(harness, task, "n1")
    assert harness.state(task) is TaskState.PENDING
    harness.place_after_backoff()
    _fails(harness, task, "n2")
    after = harness.task(task)
    assert after.state is TaskState.HELD
    assert "it is the task" in after.held.reason
    assert "eu/n1, eu/n2" in after.held.reason


def test_one_signature_on_one_node_uses_its_attempts(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=3))
    for _ in range(2):
        _fails(harness, task, "n1")
        assert harness.state(task) is TaskState.PENDING
        harness.place_after_backoff()


def test_an_older_region_that_names_no_failures_is_still_explained(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, FAILED, IO, node="n7", message="gone")
    (failure,) = harness.task(task).held.failures
    assert (failure.node, failure.failure_class, failure.signature) == ("n7", IO, "")


def test_a_held_task_stays_held_over_time_and_restarts(harness: CoreHarness) -> None:
    task = _held(harness)
    harness.restart()
    harness.connect()
    harness.advance(86_400)
    assert harness.state(task) is TaskState.HELD
    assert not harness.place()
    harness.check_invariants()


def test_a_retry_gives_a_held_task_all_its_attempts_again(harness: CoreHarness) -> None:
    task = _held(harness)
    effects = _retry(harness, task)
    after = harness.task(task)
    assert (after.state, after.attempts, after.held, after.message) == (
        TaskState.PENDING,
        0,
        None,
        "",
    )
    assert any(isinstance(effect, Reserve) for effect in effects)
    assert harness.events(task)[-1].reason == "RETRY"
    harness.check_invariants()
    harness.send_summary("eu")
    assert harness.place()
    assert harness.task(task).epoch.n == 2


def test_after_a_retry_earlier_failures_blame_nobody(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=3))
    _fails(harness, task, "n1")
    harness.place_after_backoff()
    _fails(harness, task, "n2")
    _retry(harness, harness.task(task))
    harness.send_summary("eu")
    harness.place()
    _fails(harness, task, "n3")
    assert harness.state(task) is TaskState.PENDING


def test_a_retry_forgets_no_exclusion(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, FAILED, FailureClass.HARDWARE, node="n1", excluded=("n1",))
    _retry(harness, task)
    (run,) = harness.task(task).runs
    assert run.excluded == ("n1",), "the next assignment names it (I10)"


def test_a_retry_of_a_task_that_waits_lifts_its_exclusions(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task, Outcome.REJECTED, excluded=("n1",))
    assert harness.task(task).excluded == ("eu",)
    after = reply(_retry(harness, task), Task)
    assert (after.excluded, after.runs[0].excluded) == ((), ())


@pytest.mark.parametrize("how", ["waits", "runs"])
def test_what_is_not_held_is_not_retried(harness: CoreHarness, how: str) -> None:
    task = harness.submit() if how == "waits" else harness.run_task()
    assert one(_retry(harness, task), Fail).error.reason is Reason.WRONG_STATE


def test_a_retry_of_what_changed_meanwhile_is_refused(harness: CoreHarness) -> None:
    task = _held(harness)
    refused = one(_retry(harness, task, etag="1"), Fail).error
    assert refused.reason is Reason.ETAG_MISMATCH
    assert harness.state(task) is TaskState.HELD


def test_a_held_task_is_cancelled_at_once(harness: CoreHarness) -> None:
    task = _held(harness)
    harness.cancel(task)
    assert harness.state(task) is TaskState.CANCELLED
    harness.check_invariants()


def test_a_fenced_run_is_lost_and_its_task_placed_anew(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.STAY))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(86_400)
    answer = reply(_fence(harness, task), Task)
    assert answer.state is TaskState.PENDING
    word = answer.run.attestation
    assert (word.by, word.reason) == ("olga", "the hall burned down")
    assert harness.events(task)[-1].reason == "FENCED"
    harness.check_invariants()
    harness.advance(1)
    harness.send_summary("us")
    assert harness.place("us")
    after = harness.task(task)
    assert (after.region, after.epoch.n) == ("us", 2)
    assert after.runs[0].attestation == word, "kept with the run"


def test_a_cancelled_task_of_a_lost_region_ends_by_a_fence(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect("eu")
    harness.advance(10)
    harness.cancel(task)
    _fence(harness, task)
    assert harness.state(task) is TaskState.CANCELLED


@pytest.mark.parametrize("silent_s", [None, 1])
def test_a_fence_is_refused_while_the_run_may_live(
    harness: CoreHarness, silent_s: float | None
) -> None:
    task = harness.run_task()
    if silent_s is not None:
        harness.disconnect("eu")
        harness.advance(silent_s)
    refused = one(_fence(harness, task), Fail).error
    assert refused.reason is Reason.WRONG_STATE
    assert harness.state(task) is TaskState.RUNNING


def test_a_task_that_holds_no_run_has_none_to_fence(harness: CoreHarness) -> None:
    assert one(_fence(harness, harness.submit()), Fail).error.reason is Reason.WRONG_STATE
