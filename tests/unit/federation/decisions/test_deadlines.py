"""Deadlines at the federation: what waits too long ends; what is sent takes what is left along."""

from intertie.model.spec import Estimate, TaskSpec, Tolerance
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.values import changed
from tests.support.federation import Room, make_spec


def due(spec: TaskSpec, seconds: int) -> TaskSpec:
    return changed(spec, tolerance=Tolerance(deadline=seconds * 1000))


def test_a_task_that_waits_beyond_its_deadline_fails_by_time_limit(room: Room) -> None:
    task = room.submit(due(make_spec(), 60))
    other = room.submit(make_spec())
    room.wait(59)
    assert room.state(task) is TaskState.PENDING
    room.wait(2)
    ended = room.task(task)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.TIME_LIMIT)
    assert ended.message == "its deadline passed while it waited"
    assert room.events(task)[-1].reason == "DEADLINE"
    assert room.state(other) is TaskState.PENDING
    room.check()


def test_an_assignment_tells_what_is_left_of_the_deadline(room: Room) -> None:
    task = room.submit(due(make_spec(), 60))
    room.wait(10)
    room.attach()
    (sent,) = room.place()
    assert sent.task.id == task.id
    assert 49_000 < sent.deadline_ms <= 50_000
    room.submit(make_spec())
    (sent,) = room.place()
    assert sent.deadline_ms == 0


def test_a_task_that_comes_back_after_its_deadline_is_not_sent_again(room: Room) -> None:
    task = room.running(due(make_spec(), 30))
    room.wait(40)
    assert room.state(task) is TaskState.RUNNING, "its region ends what runs"
    room.end(task, Outcome.RECLAIMED)
    room.wait(0.001)
    assert room.task(task).failure_class is FailureClass.TIME_LIMIT


def test_a_deadline_outlives_a_restart(room: Room) -> None:
    task = room.submit(due(make_spec(), 60))
    room.wait(30)
    room.restart()
    room.wait(31)
    assert room.state(task) is TaskState.FAILED


def test_no_deadline_passes_by_a_clock_that_nobody_has_confirmed(room: Room) -> None:
    task = room.submit(due(make_spec(), 60))
    room.clock.step_utc(9 * 86_400)
    room.restart()
    room.core.clock_holds = lambda: False
    room.wait(5)
    assert room.state(task) is TaskState.PENDING
    room.clock.step_utc(-9 * 86_400)
    room.core.clock_holds = lambda: True
    room.wait(5)
    assert room.state(task) is TaskState.PENDING
    room.wait(51)
    assert room.state(task) is TaskState.FAILED


def test_a_region_that_cannot_be_done_in_time_is_left_out_and_the_remedy_says_so(
    room: Room,
) -> None:
    room.attach()
    asked = changed(due(make_spec(), 1_800), estimate=Estimate(duration=3_600_000))
    task = room.submit(asked)
    room.wait(1)
    wait = room.wait_of(task)
    assert "deadline: needs success within 30m" in wait.detail


def test_work_of_unknown_length_is_not_held_against_its_deadline(room: Room) -> None:
    room.attach()
    room.submit(due(make_spec(), 30))
    assert len(room.place()) == 1
