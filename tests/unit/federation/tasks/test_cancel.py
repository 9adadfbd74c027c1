"""Cancelling a task in each state."""

from intertie.errors import Reason
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from serverlib.model.federation_session import CancelRun, OfferRelease, OfferRequest
from serverlib.runtime.effects import Erase, Fail, Reply, Reserve, Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages, one, present, reply


def test_pending_task_is_cancelled_at_once(harness: CoreHarness) -> None:
    task = harness.submit()
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLED
    assert not messages(effects, CancelRun)
    assert one(effects, Erase).key == task.id
    assert one(effects, Reserve).name.startswith("demo/")
    harness.check_invariants()


def test_task_cancelled_during_offer_round_is_not_assigned(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    harness.cancel(task)
    effects = harness.offer(requested)
    assert not all_of(effects, Write), "neither an assignment nor its grant"
    assert messages(effects, OfferRelease)
    assert harness.state(task) is TaskState.CANCELLED


def test_task_in_backoff_is_cancelled_at_once(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    harness.end(task, Outcome.EVICTED)
    harness.cancel(task)
    assert harness.state(task) is TaskState.CANCELLED
    assert not harness.place_after_backoff()


def test_running_task_is_cancelling_until_region_confirms(harness: CoreHarness) -> None:
    task = harness.run_task()
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    ((to, stop),) = messages(effects, CancelRun)
    assert (to, stop.reason, stop.superseded) == ("eu", "enough", False)
    harness.end(task, Outcome.CANCELLED)
    assert harness.state(task) is TaskState.CANCELLED


def test_success_wins_over_late_cancel(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    assert harness.state(task) is TaskState.SUCCEEDED


def test_cancelling_task_is_not_retried(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.end(task, Outcome.EVICTED)
    assert harness.state(task) is TaskState.CANCELLED


def test_cancel_is_idempotent(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    assert not all_of(effects, Write)


def test_unknown_task_stays_cancelling_until_region_reconnects(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    harness.disconnect()
    harness.advance(5)
    harness.cancel(task)
    harness.advance(1_000)
    assert harness.state(task) is TaskState.CANCELLING
    harness.connect()
    harness.end(task, Outcome.CANCELLED)
    assert harness.state(task) is TaskState.CANCELLED


def test_cancelling_task_reports_its_wait(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    assert present(harness.wait_of(task)).detail == "stopping run 1 at eu"
    unconfirmed = RunCondition(kind=ConditionKind.STOP_UNCONFIRMED)
    harness.update(task, RunState.STOPPING, node="n1", conditions=(unconfirmed,))
    assert present(harness.wait_of(task)).detail == "the end of run 1 on n1 is not confirmed"
    assert harness.events(task)[-1].conditions == (unconfirmed,)
    harness.disconnect()
    assert "gets the cancellation when it reconnects" in present(harness.wait_of(task)).detail


def test_update_of_cancelling_task_repeats_cancel(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    effects = harness.update(task, RunState.STOPPING)
    assert harness.state(task) is TaskState.CANCELLING
    assert len(messages(effects, CancelRun)) == 1


def test_cancel_of_final_task_is_not_found(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    assert one(harness.cancel(task), Fail).error.reason is Reason.NOT_FOUND


def test_cancel_in_other_project_is_not_found(harness: CoreHarness) -> None:
    task = harness.submit()
    rejection = one(harness.cancel(task, project="other"), Fail)
    assert rejection.error.reason is Reason.NOT_FOUND


def test_cancel_with_stale_etag_is_rejected(harness: CoreHarness) -> None:
    task = harness.run_task()
    rejection = one(harness.cancel(task, etag=str(task.version - 1)), Fail)
    assert rejection.error.reason is Reason.ETAG_MISMATCH
    assert harness.state(task) is TaskState.RUNNING
    assert all_of(harness.cancel(task, etag=str(task.version)), Reply)
