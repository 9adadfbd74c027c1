"""The work of a removed member, ann, gets no new run without the consent of a manager, mia."""

import pytest

from intertie.errors import Reason
from intertie.model.members import MemberRole
from intertie.model.spec import Kind, WorkspaceSpec
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from serverlib.model.federation_session import CancelRun, PreparationRequest
from serverlib.runtime.effects import Fail
from tests.support.federation import PROJECT, CoreHarness, make_spec, messages, one

MIA = f"spiffe://example/project/{PROJECT}/mia"


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness()
    harness.set_role("mia", MemberRole.MANAGER)
    harness.connect()
    return harness


@pytest.mark.parametrize("size", [0, 3])
def test_waiting_work_is_held_until_a_manager_retries_it(harness: CoreHarness, size: int) -> None:
    task = harness.submit(make_spec(array=size))
    other = harness.submit(actor="bob")
    harness.set_role("ann", MemberRole.REMOVED)
    assert [each.task.id for each in harness.place()] == [other.id]
    assert harness.state(task) is TaskState.HELD
    for refused in (harness.retry(task), harness.retry(task, actor=MIA, is_dependent=True)):
        assert one(refused, Fail).error.reason is Reason.CONSENT_REQUIRED
    harness.retry(task, actor=MIA)
    harness.restart()
    harness.connect()
    assert len(harness.place()) == max(size, 1)
    harness.check_invariants()


def test_consent_covers_the_running_and_future_members_of_an_array(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=2, max_parallel=1))
    (first,) = harness.place()
    harness.update(first.task, RunState.RUNNING)
    harness.set_role("ann", MemberRole.REMOVED)
    harness.retry(array, actor=MIA)
    for outcome in (Outcome.EVICTED, Outcome.SUCCEEDED):
        harness.end(first.task, outcome)
        assert len(harness.place_after_backoff()) == 1


def test_a_started_run_continues_but_is_not_placed_again(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert not messages(harness.set_role("ann", MemberRole.REMOVED), CancelRun)
    assert messages(harness.update(task, RunState.QUEUED), CancelRun)
    harness.receive(PreparationRequest(task=str(task.name), epoch=task.epoch))
    assert not harness.core.preparations.is_active(task.id, "eu")
    harness.end(task, Outcome.EVICTED)
    assert harness.state(task) is TaskState.HELD


@pytest.mark.parametrize("role", [MemberRole.MANAGER, MemberRole.MEMBER, MemberRole.REMOVED])
def test_consent_ends_with_the_role_of_the_manager(harness: CoreHarness, role: MemberRole) -> None:
    task = harness.run_task()
    harness.set_role("ann", MemberRole.REMOVED)
    harness.retry(task, actor=MIA)
    harness.set_role("mia", role)
    harness.end(task, Outcome.EVICTED)
    assert bool(harness.place_after_backoff()) == (role is MemberRole.MANAGER)


@pytest.mark.parametrize("failure", [None, FailureClass.USER])
def test_a_dependent_is_held_when_its_turn_comes(
    harness: CoreHarness, failure: FailureClass | None
) -> None:
    first = harness.run_task()
    second = harness.submit(make_spec(depends_on=(first.id,)))
    harness.set_role("ann", MemberRole.REMOVED)
    harness.end(first, Outcome.FAILED if failure else Outcome.SUCCEEDED, failure)
    assert not harness.place()
    assert harness.state(second) is (TaskState.FAILED if failure else TaskState.HELD)


def test_a_workspace_starts_only_with_consent(harness: CoreHarness) -> None:
    task = harness.submit(make_spec(name="lab", kind=Kind.WORKSPACE, workspace=WorkspaceSpec()))
    harness.set_role("ann", MemberRole.REMOVED)
    assert harness.state(task) is TaskState.HELD
    assert one(harness.retry(task), Fail).error.reason is Reason.CONSENT_REQUIRED
    harness.retry(task, actor=MIA)
    assert harness.state(task) is TaskState.PENDING
