"""Arrays, dependencies and retries on exit codes in the federation's core."""

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.tasks.arrays import MAX_HELD, MIN_WINDOW
from intertie.base.values import changed
from intertie.model.arrays import format_summary, member_id, new_member
from intertie.model.retry import RetryLimits
from intertie.model.spec import FileRef, Tolerance
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import Task
from serverlib.runtime.effects import Fail
from tests.support.federation import CoreHarness, make_spec, one, present


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness()
    harness.connect()
    return harness


def place(harness: CoreHarness) -> list[Task]:
    return [sent.task for sent in harness.place()]


def place_one(harness: CoreHarness) -> Task:
    (task,) = place(harness)
    return task


def fail(harness: CoreHarness, task: Task, exit_code: int = 1) -> None:
    harness.end(task, Outcome.FAILED, FailureClass.USER, exit_code=exit_code)


def summary(harness: CoreHarness, array: Task) -> str:
    return format_summary(present(harness.task(array).members), harness.state(array))


def test_a_huge_array_creates_a_window_and_lets_other_projects_pass(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=1_000_000))
    other = harness.submit(project="other")
    assert len(harness.members(array)) == MIN_WINDOW
    assert summary(harness, array) == "1000000 members: 1000000 pending"
    assert other.id in [task.id for task in place(harness)]


def test_a_new_member_is_not_older_than_the_tasks_submitted_before_it(harness: CoreHarness) -> None:
    harness.submit(make_spec(array=1_000_000, max_parallel=1))
    first = place_one(harness)
    harness.advance(5)
    harness.end(first)
    assert harness.core.projects.queue_info(place_one(harness), 0).waited_ms < 1_000


def test_each_index_runs_once_across_restarts(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=51, indexes="200,0-99:2", max_parallel=7))
    ran: list[int] = []
    while not harness.task(array).is_final:
        started = place(harness)
        assert 0 < len(started) <= 7
        for task in started:
            harness.end(task)
            harness.check_invariants()
        ran += [task.index for task in started]
        harness.restart()
        harness.connect()
    assert ran == [*range(0, 100, 2), 200]
    assert harness.state(array) is TaskState.SUCCEEDED


def test_a_retry_runs_only_the_failed_members_within_max_parallel(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=4, max_parallel=2))
    for task in place(harness):
        fail(harness, task)
    third, fourth = place(harness)
    fail(harness, third, 7)
    harness.end(fourth)
    assert (harness.state(array), harness.task(array).exit_code) == (TaskState.FAILED, 7)
    assert summary(harness, array) == "4 members: 1 succeeded, 3 failed"

    harness.retry(array)
    first, second = place(harness)
    assert present(harness.wait_of(third)).reason is WaitReason.ARRAY_LIMIT
    harness.end(first)
    fail(harness, second)
    harness.end(place_one(harness))
    assert harness.state(array) is TaskState.FAILED

    harness.retry(second)
    harness.check_invariants()
    harness.end(place_one(harness))
    assert summary(harness, array) == "4 members: 4 succeeded"
    assert harness.state(array) is TaskState.SUCCEEDED


def test_a_cancelled_array_waits_for_its_runs_and_creates_no_more(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=100, max_parallel=1))
    (running,) = place(harness)
    harness.update(running, RunState.RUNNING)
    assert harness.state(array) is TaskState.RUNNING
    harness.cancel(array)
    assert harness.state(array) is TaskState.CANCELLING
    assert summary(harness, array) == "100 members: 1 cancelling, 99 not started"
    harness.end(running, Outcome.CANCELLED)
    assert summary(harness, array) == "100 members: 1 cancelled, 99 not started"
    assert harness.read(member_id(array.id, 50)).state is TaskState.CANCELLED
    assert not harness.core.tasks.live


def test_explain_says_why_the_rest_of_a_running_array_waits(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=3))
    for member, state in zip(place(harness), (RunState.RUNNING, RunState.QUEUED), strict=False):
        harness.update(member, state)
    plan = harness.core.explainer.explain(harness.task(array), harness.clock.now())
    assert plan.state is TaskState.RUNNING
    assert present(plan.wait).detail.startswith("member 1: ")


def test_a_member_can_be_cancelled_before_it_is_created(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=3, max_parallel=1))
    harness.cancel(new_member(array, 1))
    harness.restart()
    harness.connect()
    for index in (0, 2):
        (task,) = place(harness)
        assert task.index == index
        harness.end(task)
    assert summary(harness, array) == "3 members: 2 succeeded, 1 cancelled"


def test_an_array_whose_members_are_all_held_stops_growing(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=1_000_000, max_attempts=1, max_parallel=16))
    while started := place(harness):
        for task in started:
            harness.end(task, Outcome.FAILED, FailureClass.ENVIRONMENT)
    assert harness.state(array) is TaskState.HELD
    assert len(harness.members(array)) < MAX_HELD + 16


def test_an_array_ends_at_its_deadline() -> None:
    harness = CoreHarness()
    array = harness.submit(changed(make_spec(array=1_000), tolerance=Tolerance(deadline=5_000)))
    harness.advance(6)
    assert harness.task(array).failure_class is FailureClass.TIME_LIMIT
    assert not harness.core.tasks.live


def test_a_pipeline_fails_with_its_upstream_task_and_continues_after_a_retry(
    harness: CoreHarness,
) -> None:
    prepare = harness.submit(make_spec(name="prepare"))
    sweep = harness.submit(make_spec(name="sweep", array=2, depends_on=(prepare.id,)))
    evaluate = harness.submit(make_spec(depends_on=(sweep.id,)))
    assert present(harness.wait_of(sweep)).detail == "waits for prepare (PENDING)"
    fail(harness, place_one(harness))
    for task in map(harness.task, (sweep, evaluate)):
        assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.UPSTREAM)
        assert f"intertie task retry {prepare.id}" in task.message
    assert "prepare failed" in one(harness.retry(sweep), Fail).error.message

    for task in (prepare, sweep, evaluate):
        harness.retry(task)
    harness.restart()
    harness.connect()
    harness.end(place_one(harness))
    first, second = place(harness)
    assert [producer.regions for producer in first.producers] == [("eu",)]
    harness.end(first)
    assert place(harness) == []
    harness.end(second)
    assert [task.id for task in place(harness)] == [evaluate.id]
    harness.check_invariants()


def test_a_task_fails_if_the_member_that_it_needs_is_never_created(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(name="sweep", array=1_000))
    task = harness.submit(make_spec(depends_on=(member_id(array.id, 900),)))
    harness.cancel(array)
    assert "sweep[900] was cancelled" in harness.task(task).message


def test_only_listed_exit_codes_are_retried_up_to_max_attempts(harness: CoreHarness) -> None:
    spec = changed(make_spec(), tolerance=Tolerance(retry_on_exit_codes=(75,), max_attempts=2))
    listed, other = harness.submit(spec), harness.submit(spec)
    place(harness)
    fail(harness, other, 1)
    fail(harness, listed, 75)
    assert [sent.task.id for sent in harness.place_after_backoff()] == [listed.id]
    fail(harness, listed, 75)
    assert (harness.state(listed), harness.task(listed).exit_code) == (TaskState.FAILED, 75)


def test_later_members_use_the_image_digest_of_the_first(harness: CoreHarness) -> None:
    digest = "sha256:" + "1" * 64
    harness.submit(make_spec(array=2, max_parallel=1))
    (first,) = place(harness)
    harness.end(first, image_digest=digest)
    harness.restart()
    harness.connect()
    assert list(one(harness.place(), SendAssignment).image_digests.values()) == [digest]


@pytest.mark.parametrize("image", ["old", "new"])
def test_corrected_code_leaves_a_running_member_its_files_and_image(
    harness: CoreHarness, image: str
) -> None:
    digest = "sha256:" + "1" * 64
    spec = make_spec(array=2)
    old = changed(spec.run, image="old", files=(FileRef(path="f", sha256="a" * 64, size=1),))
    new = changed(old, image=image, files=(FileRef(path="f", sha256="b" * 64, size=1),))
    array = harness.submit(changed(spec, run=old))
    failed, running = place(harness)
    harness.end(failed, Outcome.FAILED, FailureClass.USER, image_digest=digest)
    harness.retry(array, code=new)
    harness.update(running, RunState.RUNNING, image_digest=digest)
    (sent,) = harness.place()
    assert present(sent.task.spec).run == new
    assert list(sent.image_digests.values()) == ([digest] if image == "old" else [])
    assert present(harness.task(running).spec).run == old
    harness.check_invariants()

    fail(harness, running)
    harness.retry(array)
    later = harness.task(running)
    assert (present(later.spec).run, later.code_changed_run) == (new, 1)
    harness.check_invariants()


@pytest.mark.parametrize("names_member", [False, True])
def test_an_array_records_that_its_members_ran_different_code(
    harness: CoreHarness, names_member: bool
) -> None:
    spec = make_spec(array=2)
    array = harness.submit(spec)
    failed, good = place(harness)
    harness.end(good)
    fail(harness, failed)
    assert not present(harness.task(array).members).has_changed_code
    corrected = changed(spec.run, env={"A": "1"})
    harness.retry(harness.task(failed) if names_member else array, code=corrected)
    harness.restart()
    assert present(harness.task(array).members).has_changed_code


@pytest.mark.parametrize("size", [0, 2])
def test_allow_failed_members_needs_a_member_that_succeeded(
    harness: CoreHarness, size: int
) -> None:
    upstream = harness.submit(make_spec(array=size))
    task = harness.submit(make_spec(depends_on=(upstream.id,), allow_failed_members=True))
    for member in place(harness):
        fail(harness, member)
    assert harness.task(task).failure_class is FailureClass.UPSTREAM


def test_a_member_keeps_a_limit_above_the_new_one_of_its_array(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=2))
    harness.retry(harness.members(array)[0], limits=RetryLimits(memory_bytes=16 << 30))
    harness.retry(array, limits=RetryLimits(memory_bytes=8 << 30))
    sizes = [present(member.spec).resources.memory for member in harness.members(array)]
    assert sizes == [16 << 30, 8 << 30]


def test_an_array_gets_new_limits_while_it_waits_for_a_task(harness: CoreHarness) -> None:
    first = harness.submit()
    array = harness.submit(make_spec(array=2, depends_on=(first.id,)))
    harness.retry(array, limits=RetryLimits(memory_bytes=2 << 30))
    harness.end(place_one(harness))
    assert [present(task.spec).resources.memory for task in place(harness)] == [2 << 30] * 2
    harness.check_invariants()


def test_an_array_counts_each_started_rank_once_also_after_a_retry(harness: CoreHarness) -> None:
    array = harness.submit(make_spec(array=2))
    failed, good = place(harness)
    harness.end(good, node="n1")
    harness.end(failed, Outcome.FAILED, FailureClass.USER, node="n1")
    assert present(harness.task(array).members).started_ranks == 2
    harness.retry(array)
    (again,) = place(harness)
    harness.end(again, node="n1")
    assert present(harness.task(array).members).started_ranks == 3
