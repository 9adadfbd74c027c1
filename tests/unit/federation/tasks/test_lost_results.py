"""Repeating a task whose outputs are lost, while other tasks read them."""

import pytest

from federation.domain.events import RetryTask
from federation.domain.tasks.lost_results import has_lost_results
from intertie.model.spec import DataItem
from intertie.model.states import FailureClass, Outcome, TaskState
from serverlib.runtime.effects import Fail
from tests.support.federation import make_spec, one
from tests.unit.federation.regions.test_copies import OUTPUT, Scene
from tests.unit.federation.regions.test_input_copies import add_reader


@pytest.fixture
def scene() -> Scene:
    scene = Scene()
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    return scene


def repeat(scene: Scene) -> list[object]:
    harness = scene.harness
    harness.disconnect("eu")
    assert not has_lost_results(scene.current, harness.core.copies.regions)
    harness.advance(61)
    assert has_lost_results(scene.current, harness.core.copies.regions)
    harness.connect("us")
    event = RetryTask(
        correlation_id=1,
        id=scene.task.id,
        project=scene.task.project,
        reason="",
        actor="ann",
        request_id="r",
        request_digest="d",
        failed=scene.current,
        lost=(scene.task.id,),
    )
    return harness.handle(event)


@pytest.mark.parametrize("restarts", [False, True])
def test_the_reader_goes_on_with_the_new_outputs(scene: Scene, restarts: bool) -> None:
    harness = scene.harness
    reader = add_reader(scene)
    repeat(scene)
    if restarts:
        harness.restart()
        harness.connect("us")
    (again,) = harness.place_after_backoff("us")
    assert (again.task.id, again.task.checkpoint) == (scene.task.id, None)
    harness.check_invariants()
    harness.end(scene.task, region="us", outputs=(OUTPUT,))
    (sent,) = harness.place_after_backoff("us")
    assert (sent.task.id, sent.task.producers[0].regions) == (reader.id, ("us",))
    assert sent.to_assignment(b"").inputs_revision
    assert harness.core.router.classes.of_task(sent.task).newer_feature


def test_the_reader_fails_with_the_repetition(scene: Scene) -> None:
    reader = add_reader(scene)
    repeat(scene)
    scene.harness.cancel(scene.task)
    assert scene.harness.task(reader).failure_class is FailureClass.UPSTREAM


def test_results_that_a_run_uses_are_not_replaced(scene: Scene) -> None:
    scene.harness.run_task(make_spec(data=(DataItem(name="d", uri=f"task:{scene.task.id}"),)))
    assert "is using the results" in one(repeat(scene), Fail).error.message
    assert scene.current.state is TaskState.SUCCEEDED
