"""`run_if` and counterparts in the federation's core."""

import pytest

from federation.domain.tasks.arrays import MAX_WINDOW
from intertie.model.arrays import format_summary, member_id
from intertie.model.spec import DataItem, RunIf
from intertie.model.states import FailureClass, Outcome, TaskState, WaitReason
from serverlib.model.run_variables import run_variables
from tests.support.federation import make_spec, present


@pytest.fixture
def harness(harness):
    harness.connect()
    return harness


def place(harness):
    return {sent.task.display_name: sent.task for sent in harness.place()}


def end(harness, task, state):
    if state is TaskState.CANCELLED:
        harness.cancel(task)
        harness.end(task, Outcome.CANCELLED)
    elif state is TaskState.FAILED:
        harness.end(task, Outcome.FAILED, FailureClass.USER, exit_code=3)
    else:
        harness.end(task)


def after(harness, name, *upstream, **more):
    return harness.submit(make_spec(name=name, depends_on=upstream, **more))


def summary(harness, array):
    return format_summary(present(harness.task(array).members), harness.state(array))


@pytest.mark.parametrize("is_submitted_later", [False, True])
@pytest.mark.parametrize("array", [0, 1])
@pytest.mark.parametrize("run_if", [RunIf.FAILURE, RunIf.ALWAYS])
@pytest.mark.parametrize("state", [TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED])
def test_run_if_decides_by_the_outcome(harness, state, run_if, array, is_submitted_later):
    first = harness.run_task()
    if is_submitted_later:
        end(harness, first, state)
    step = after(harness, "step", first.id, run_if=run_if, array=array)
    if not is_submitted_later:
        assert not place(harness)
        end(harness, first, state)
    if run_if is RunIf.FAILURE and state is not TaskState.FAILED:
        assert (harness.state(step), harness.task(step).is_unneeded) == (TaskState.CANCELLED, True)
        assert not place(harness)
        return
    (placed,) = place(harness).values()
    code = {TaskState.SUCCEEDED: "0", TaskState.FAILED: "3", TaskState.CANCELLED: ""}[state]
    assert run_variables(placed) == {
        "INTERTIE_UPSTREAM_STATE": state.value,
        "INTERTIE_UPSTREAM_EXIT_CODE": code,
    }


def test_a_failure_further_up_reaches_the_last_step(harness):
    first = harness.run_task()
    second = after(harness, "second", first.id)
    after(harness, "alert", second.id, run_if=RunIf.FAILURE)
    end(harness, first, TaskState.FAILED)
    assert list(place(harness)) == ["alert"]


def test_a_step_after_an_unneeded_one_is_unneeded_unless_it_always_runs(harness):
    first = harness.run_task()
    alert = after(harness, "alert", first.id, run_if=RunIf.FAILURE)
    ticket = after(harness, "ticket", alert.id)
    after(harness, "clean", first.id, ticket.id, run_if=RunIf.ALWAYS)
    harness.end(first)
    assert harness.task(ticket).is_unneeded
    assert run_variables(place(harness)["clean"])["INTERTIE_UPSTREAM_STATE"] == "SUCCEEDED"


@pytest.mark.parametrize("ends_first", [False, True])
def test_a_clean_up_waits_for_a_step_that_was_retried(harness, ends_first):
    first, second = harness.run_task(), harness.run_task()
    after(harness, "clean", first.id, second.id, run_if=RunIf.ALWAYS)
    end(harness, first, TaskState.FAILED)
    harness.retry(first)
    harness.restart()
    harness.connect()
    assert len(place(harness)) == 1
    for task in (first, second) if ends_first else (second, first):
        assert not place(harness)
        harness.end(task)
    assert run_variables(place(harness)["clean"])["INTERTIE_UPSTREAM_STATE"] == "SUCCEEDED"


def test_a_member_waits_only_for_its_counterpart(harness):
    first = harness.submit(make_spec(name="a", array=3))
    data = (DataItem(name="in", uri=f"task:{first.id}[i]/out"),)
    second = harness.submit(make_spec(name="b", array=3, max_parallel=1, data=data))
    running = place(harness)
    assert list(running) == ["a[0]", "a[1]", "a[2]"]
    assert present(harness.wait_of(second)).reason is WaitReason.DEPENDENCY
    harness.end(running["a[2]"])
    end(harness, running["a[1]"], TaskState.FAILED)
    (member,) = place(harness).values()
    assert [each.task for each in member.producers] == [member_id(first.id, 2)]
    harness.end(running["a[0]"])
    assert not place(harness), "max_parallel"
    harness.end(member)
    harness.end(place(harness)["b[0]"])
    assert summary(harness, second) == "3 members: 2 succeeded, 1 failed"

    harness.retry(first)
    harness.retry(second)
    harness.end(place(harness)["a[1]"])
    harness.end(place(harness)["b[1]"])
    assert harness.state(second) is TaskState.SUCCEEDED


@pytest.mark.parametrize("is_submitted_later", [False, True])
def test_slow_counterparts_delay_no_others_and_few_members_are_live(harness, is_submitted_later):
    size, slow = 700, 40
    first = harness.submit(make_spec(name="a", array=size))

    def finish_others():
        while placed := place(harness):
            assert len(harness.core.tasks.live) < 3 * MAX_WINDOW
            for task in placed.values():
                if task.group != first.id or task.index >= slow:
                    harness.end(task)

    if is_submitted_later:
        finish_others()
    second = after(harness, "b", f"{first.id}[i]", array=size, max_parallel=8)
    harness.restart()
    harness.connect()
    finish_others()
    assert summary(harness, second) == f"{size} members: {size - slow} succeeded, {slow} pending"


def test_members_that_handle_failures_do_not_fail_their_array(harness):
    first = harness.submit(make_spec(name="a", array=2))
    second = after(harness, "b", f"{first.id}[i]", array=2, run_if=RunIf.FAILURE)
    running = place(harness)
    harness.end(running["a[0]"])
    end(harness, running["a[1]"], TaskState.FAILED)
    harness.end(place(harness)["b[1]"])
    assert harness.state(second) is TaskState.SUCCEEDED
    assert summary(harness, second) == "2 members: 1 succeeded, 1 not needed"


def test_counterparts_that_were_never_created_fail_their_members(harness):
    first = harness.submit(make_spec(name="a", array=100, max_parallel=1))
    second = after(harness, "b", f"{first.id}[i]", array=100)
    harness.cancel(first)
    assert summary(harness, second) == "100 members: 100 failed"
    assert "a[99] was cancelled" in harness.members(second)[-1].message


def test_a_member_without_a_counterpart_fails(harness):
    first = harness.submit(make_spec(name="a", array=2, indexes="0,2"))
    second = after(harness, "b", f"{first.id}[i]", array=3)
    assert "does not exist" in harness.members(second)[1].message
