"""Held tasks, manual retries and force-fencing."""

from typing import Any

import pytest

from federation.domain.events import FenceRun, RetryTask
from intertie.errors import Reason
from intertie.model.failure import Failure
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Task
from serverlib.runtime.effects import Fail, Reserve
from tests.support.federation import CoreHarness, make_spec, one, present, reply

FAILED, IO = Outcome.FAILED, FailureClass.IO


def _retry(harness: CoreHarness, task: Task, **changes: Any) -> list[object]:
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


def _fence(harness: CoreHarness, task: Task) -> list[object]:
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
    return harness.task(task)


def test_task_is_held_with_reason_after_last_attempt(harness: CoreHarness) -> None:
    task = _held(harness)
    assert task.state is TaskState.HELD
    assert task.held is not None
    assert task.held.code == "ATTEMPTS_EXHAUSTED"
    assert task.held.reason == "its only attempt is used up"
    assert "resources.disk" in task.held.remedy
    (failure,) = task.held.failures
    assert (failure.region, failure.node, failure.run) == ("eu", "n1", 1)
    assert failure.signature == "IO exit 1 aa"
    assert "eu/n1" in task.message
    assert harness.events(task)[-1].after is TaskState.HELD
    harness.check_invariants()


def test_same_failure_on_different_nodes_holds_task_early(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(max_attempts=9))
    _fails(harness, task, "n1")
    assert harness.state(task) is TaskState.PENDING
    harness.place_after_backoff()
    _fails(harness, task, "n2")
    after = harness.task(task)
    assert after.state is TaskState.HELD
    assert present(after.held).code == "REPEATED_FAILURE"
    assert "the cause is the task" in present(after.held).reason
    assert "eu/n1, eu/n2" in present(after.held).reason


def test_same_failure_on_one_node_is_retried(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=3))
    for _ in range(2):
        _fails(harness, task, "n1")
        assert harness.state(task) is TaskState.PENDING
        harness.place_after_backoff()


def test_hold_is_explained_without_reported_failures(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, FAILED, IO, node="n7", message="gone")
    (failure,) = present(harness.task(task).held).failures
    assert (failure.node, failure.failure_class, failure.signature) == ("n7", IO, "")


def test_held_task_stays_held_after_restart(harness: CoreHarness) -> None:
    task = _held(harness)
    harness.restart()
    harness.connect()
    harness.advance(86_400)
    assert harness.state(task) is TaskState.HELD
    assert not harness.place()
    harness.check_invariants()


def test_retry_resets_attempts(harness: CoreHarness) -> None:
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


def test_retry_ignores_earlier_failures(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=3))
    _fails(harness, task, "n1")
    harness.place_after_backoff()
    _fails(harness, task, "n2")
    _retry(harness, harness.task(task))
    harness.send_summary("eu")
    harness.place()
    _fails(harness, task, "n3")
    assert harness.state(task) is TaskState.PENDING


def test_retry_of_held_task_keeps_exclusions(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, FAILED, FailureClass.HARDWARE, node="n1", excluded=("n1",))
    _retry(harness, task)
    (run,) = harness.task(task).runs
    assert run.excluded == ("n1",), "the next assignment names it (I10)"


def test_retry_of_pending_task_clears_exclusions(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task, Outcome.REJECTED, excluded=("n1",))
    assert harness.task(task).excluded == ("eu",)
    after = reply(_retry(harness, task), Task)
    assert (after.excluded, after.runs[0].excluded) == ((), ())


@pytest.mark.parametrize("how", ["waits", "runs"])
def test_retry_of_active_task_is_rejected(harness: CoreHarness, how: str) -> None:
    task = harness.submit() if how == "waits" else harness.run_task()
    assert one(_retry(harness, task), Fail).error.reason is Reason.WRONG_STATE


def test_retry_with_stale_etag_is_rejected(harness: CoreHarness) -> None:
    task = _held(harness)
    rejection = one(_retry(harness, task, etag="1"), Fail).error
    assert rejection.reason is Reason.ETAG_MISMATCH
    assert harness.state(task) is TaskState.HELD


def test_held_task_is_cancelled_at_once(harness: CoreHarness) -> None:
    task = _held(harness)
    harness.cancel(task)
    assert harness.state(task) is TaskState.CANCELLED
    harness.check_invariants()


def test_fenced_run_is_lost_and_task_is_reassigned(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.STAY))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(86_400)
    answer = reply(_fence(harness, task), Task)
    assert answer.state is TaskState.PENDING
    attestation = present(answer.run).attestation
    assert (present(attestation).by, present(attestation).reason) == (
        "olga",
        "the hall burned down",
    )
    assert harness.events(task)[-1].reason == "FENCED"
    harness.check_invariants()
    harness.advance(1)
    harness.send_summary("us")
    assert harness.place("us")
    after = harness.task(task)
    assert (after.region, after.epoch.n) == ("us", 2)
    assert after.runs[0].attestation == attestation, "kept with the run"


def test_fence_completes_cancellation(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect("eu")
    harness.advance(10)
    harness.cancel(task)
    _fence(harness, task)
    assert harness.state(task) is TaskState.CANCELLED


def test_fence_ends_a_cancellation_that_a_connected_region_ignores(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    _fence(harness, task)
    assert harness.state(task) is TaskState.CANCELLED
    assert harness.core.ledger.open_at("eu") == [], "later time cannot be billed"


@pytest.mark.parametrize("unreachable_s", [None, 1])
def test_fence_is_rejected_while_run_may_be_alive(
    harness: CoreHarness, unreachable_s: float | None
) -> None:
    task = harness.run_task()
    if unreachable_s is not None:
        harness.disconnect("eu")
        harness.advance(unreachable_s)
    rejection = one(_fence(harness, task), Fail).error
    assert rejection.reason is Reason.WRONG_STATE
    assert harness.state(task) is TaskState.RUNNING


def test_fence_is_rejected_without_run(harness: CoreHarness) -> None:
    assert one(_fence(harness, harness.submit()), Fail).error.reason is Reason.WRONG_STATE
