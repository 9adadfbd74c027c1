"""What the federation does with the run limits of regions, and with a task at its limit."""

from typing import Any

import pytest

from federation.domain.events import SetProjectHome
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Estimate, RunSpec, TaskSpec, Tolerance
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef, Task
from intertie.model.token import Token
from intertie.model.units import HOUR_MS
from tests.support.federation import PROJECT, CoreHarness, make_spec
from tests.unit.federation.routing.test_home import terms


def timed(timeout_ms: int, **more: Any) -> TaskSpec:
    return make_spec(run=RunSpec(command=("train",), timeout=timeout_ms), **more)


def limited_home(harness: CoreHarness, **limits: int) -> None:
    harness.connect("eu", lending=terms(home_projects=(PROJECT,), **limits))
    harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="eu"))


def test_a_task_that_asks_for_more_waits_until_the_limit_is_raised(harness: CoreHarness) -> None:
    limited_home(harness, longest_home_run_ms=HOUR_MS)
    task = harness.submit(timed(HOUR_MS + 1))
    assert not harness.place()
    plan = harness.core.explainer.explain(harness.task(task), harness.clock.now())
    assert "Set `run.timeout: 1h` or less" in plan.remedy
    harness.send_summary(lending=terms(home_projects=(PROJECT,), longest_home_run_ms=HOUR_MS + 1))
    harness.advance(2)
    assert harness.place()


@pytest.mark.parametrize(
    ("spec", "warning"),
    [
        (timed(3 * HOUR_MS), "cannot run at home"),
        (timed(0, estimate=Estimate(duration=HOUR_MS + 60_000)), "cannot run at home"),
        (timed(0, estimate=Estimate(duration=HOUR_MS)), "stopped after 1h in eu"),
        (timed(2 * HOUR_MS), ""),
    ],
)
def test_a_submission_is_warned(harness: CoreHarness, spec: TaskSpec, warning: str) -> None:
    limited_home(harness, default_run_ms=HOUR_MS, longest_home_run_ms=2 * HOUR_MS)
    harness.connect("away")
    plan = harness.core.explainer.explain(harness.submit(spec), harness.clock.now())
    assert [warning in each for each in plan.warnings] == [True] * bool(warning)
    assert all(each.feasible for each in plan.verdicts if each.region == "away")


def time_out(harness: CoreHarness, task: Task, *, saves: bool = True) -> Task:
    """Place a pending task, and end its run at the limit."""
    harness.advance(1)
    assert harness.place()
    harness.update(task, RunState.RUNNING)
    ref = harness.task(task).checkpoint
    if saves:
        token = Token(harness.task(task).epoch, 1)
        ref = CheckpointRef(
            step=token.epoch.n, manifest="a" * 64, size=1, committed_ms=1, token=token
        )
    harness.end(task, Outcome.TIMED_OUT, FailureClass.TIME_LIMIT, checkpoint=ref)
    return harness.task(task)


def requeuing(harness: CoreHarness, **tolerance: Any) -> Task:
    harness.connect()
    checkpoint = CheckpointSpec(max_requeues=2, copies=1)
    return harness.submit(
        changed(timed(HOUR_MS), checkpoint=checkpoint, tolerance=Tolerance(**tolerance))
    )


def test_requeues_are_bounded_and_use_no_attempt(harness: CoreHarness) -> None:
    task = requeuing(harness, max_attempts=1)
    for count in (1, 2):
        task = time_out(harness, task)
        assert (task.state, task.requeues, task.attempts) == (TaskState.PENDING, count, 0)
    task = time_out(harness, task)
    assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.TIME_LIMIT)
    assert "is used up" in task.message
    harness.retry(task)
    assert time_out(harness, task).requeues == 1


def test_a_run_that_saves_nothing_new_ends_the_task(harness: CoreHarness) -> None:
    task = time_out(harness, time_out(harness, requeuing(harness)), saves=False)
    assert task.state is TaskState.FAILED
    assert "saved nothing new" in task.message


def test_a_task_is_not_requeued_after_its_deadline(harness: CoreHarness) -> None:
    task = requeuing(harness, deadline=5_000 + 500)
    harness.advance(5)
    assert harness.place()
    harness.update(task, RunState.RUNNING)
    harness.clock.advance(1)
    ref = CheckpointRef(
        step=1, manifest="a" * 64, size=1, committed_ms=1, token=Token(harness.task(task).epoch, 1)
    )
    harness.end(task, Outcome.TIMED_OUT, FailureClass.TIME_LIMIT, checkpoint=ref)
    assert (harness.task(task).state, harness.task(task).requeues) == (TaskState.FAILED, 0)
