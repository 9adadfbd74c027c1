"""Cancelling in every state."""

from intertie.errors import Reason
from intertie.model.federation_session import CancelRun, OfferRelease, OfferRequest
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Erase, Fail, Reply, Reserve, Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages, one, reply


def test_a_waiting_task_is_cancelled_at_once(harness: CoreHarness) -> None:
    task = harness.submit()
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLED
    assert not messages(effects, CancelRun)
    assert one(effects, Erase).key == task.id
    assert one(effects, Reserve).name.startswith("demo/")
    harness.check_invariants()


def test_a_task_that_is_cancelled_between_offer_and_assignment_is_sent_nowhere(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    harness.cancel(task)
    effects = harness.offer(asked)
    assert not all_of(effects, Write), "neither an assignment nor its grant"
    assert messages(effects, OfferRelease)
    assert harness.state(task) is TaskState.CANCELLED


def test_a_task_in_backoff_is_cancelled_at_once_and_never_placed(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    harness.end(task, Outcome.EVICTED)
    harness.cancel(task)
    assert harness.state(task) is TaskState.CANCELLED
    assert not harness.place_after_backoff()


def test_a_running_task_is_cancelling_until_its_region_confirms(harness: CoreHarness) -> None:
    task = harness.run_task()
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    ((to, stop),) = messages(effects, CancelRun)
    assert (to, stop.reason, stop.superseded) == ("eu", "enough", False)
    harness.end(task, Outcome.CANCELLED)
    assert harness.state(task) is TaskState.CANCELLED


def test_a_task_that_ends_well_before_its_cancel_arrives_has_succeeded(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    assert harness.state(task) is TaskState.SUCCEEDED


def test_a_cancelling_task_whose_run_fails_is_cancelled_not_retried(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.end(task, Outcome.EVICTED)
    assert harness.state(task) is TaskState.CANCELLED


def test_cancelling_twice_changes_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    effects = harness.cancel(task)
    assert reply(effects, Task).state is TaskState.CANCELLING
    assert not all_of(effects, Write)


def test_a_task_of_unknown_state_stays_cancelling_until_its_region_is_back(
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


def test_a_cancelling_task_says_whom_it_waits_for(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    assert harness.wait_of(task).detail == "stopping run 1 at eu"
    harness.update(task, RunState.STOPPING, message="n1 is unreachable")
    assert harness.wait_of(task).detail == "n1 is unreachable"
    harness.disconnect()
    assert "hears of the cancellation when it is back" in harness.wait_of(task).detail


def test_a_late_update_of_a_cancelling_task_repeats_the_cancel(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    effects = harness.update(task, RunState.STOPPING)
    assert harness.state(task) is TaskState.CANCELLING
    assert len(messages(effects, CancelRun)) == 1


def test_a_task_that_is_over_is_not_found_by_the_core(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    assert one(harness.cancel(task), Fail).error.reason is Reason.NOT_FOUND


def test_a_task_of_another_project_is_not_found(harness: CoreHarness) -> None:
    task = harness.submit()
    refused = one(harness.cancel(task, project="other"), Fail)
    assert refused.error.reason is Reason.NOT_FOUND


def test_an_etag_that_is_not_the_present_one_cancels_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()
    refused = one(harness.cancel(task, etag=str(task.version - 1)), Fail)
    assert refused.error.reason is Reason.ETAG_MISMATCH
    assert harness.state(task) is TaskState.RUNNING
    assert all_of(harness.cancel(task, etag=str(task.version)), Reply)
