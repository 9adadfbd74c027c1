"""Outputs that a live task reads have a second copy, and a reader waits while none is reachable."""

from typing import Any

from federation.domain.events import DeleteTasks, PurgeTasks
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, DataItem, Residency
from intertie.model.states import FailureClass, Outcome
from intertie.model.task import Task
from serverlib.model.copies import COPY_MISSING, ReleaseCopy
from serverlib.model.federation_session import DeleteData
from tests.support.federation import make_spec, messages, present
from tests.unit.federation.regions.test_copies import OUTPUT, Scene


def produced(*regions: str, **spec: Any) -> Scene:
    scene = Scene(*regions, **spec)
    scene.end(Outcome.SUCCEEDED, outputs=(changed(OUTPUT, is_call_results=True),))
    assert scene.requests() == [], "nothing reads the output yet"
    return scene


def add_reader(scene: Scene) -> Task:
    weights = DataItem(name="model", uri=f"task:{scene.task.id}/model")
    return scene.harness.submit(make_spec(model_weights=(weights,)))


def test_reader_uses_the_copy_after_a_restart_and_a_lost_region_is_replaced() -> None:
    scene = produced("us")
    harness = scene.harness
    add_reader(scene)
    scene.answer()
    harness.restart()
    harness.connect("us")
    assert scene.answer().check_only
    assert harness.place_after_backoff("us")
    assert scene.shown.runs[0].stored_at == "us"

    harness.connect("third")
    assert scene.answer().source.region == "us"
    assert scene.shown.runs[0].copied_to == ("us", "third")


def test_copy_is_released_with_the_last_reader_and_checked_for_the_next() -> None:
    scene = produced("us")
    harness = scene.harness
    readers = [add_reader(scene), add_reader(scene)]
    scene.answer()
    assert not messages(harness.cancel(readers[0]), ReleaseCopy)
    ((region, release),) = messages(harness.cancel(readers[1]), ReleaseCopy)
    assert (region, release.run, release.when_full) == ("us", 1, True)

    harness.disconnect("eu")
    reader = add_reader(scene)
    scene.answer(error=COPY_MISSING)
    assert not harness.place_after_backoff("us")
    assert "are in eu, which is unreachable" in present(harness.wait_of(reader)).detail
    harness.connect("eu")
    scene.answer()
    assert scene.shown.runs[0].copied_to == ("us",)
    assert harness.place_after_backoff("eu")


def test_last_copy_is_neither_purged_nor_released_but_is_deleted_with_its_task() -> None:
    scene = produced("us")
    harness = scene.harness
    reader = add_reader(scene)
    scene.answer()
    harness.disconnect("eu")
    harness.handle(PurgeTasks(correlation_id=1, shard=1, tasks=(scene.task.id,)))
    assert not messages(harness.cancel(reader), ReleaseCopy)
    effects = harness.handle(DeleteTasks(tasks=(scene.current,)))
    assert "us" in dict(messages(effects, DeleteData))


def test_reader_uses_the_writer_after_a_cancelled_departure_and_the_loss_of_the_receiver() -> None:
    scene = produced()
    scene.hand_over_and_stay("us")
    scene.harness.disconnect("us")
    add_reader(scene)
    assert scene.harness.place_after_backoff("eu")
    assert scene.shown.runs[0].stored_at == "eu"


def test_reader_does_not_override_a_single_copy() -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(copies=1))
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    add_reader(scene)
    assert scene.requests() == []
    assert scene.harness.place_after_backoff("eu")


def test_output_is_not_copied_against_its_residency() -> None:
    scene = produced(residency=Residency(within=("DE",)))
    scene.harness.connect("us", jurisdiction="US/US-VA/a")
    add_reader(scene)
    assert scene.requests() == []
    scene.harness.advance(60)
    assert scene.events("COPY_FAILED") == []


def test_members_are_copied_before_their_array_ends() -> None:
    scene = Scene()
    harness = scene.harness
    scene.task = harness.submit(make_spec(array=3))
    harness.place()
    harness.connect("us")
    earlier, later, _ = harness.members(scene.task)
    harness.end(earlier, outputs=(OUTPUT,))
    add_reader(scene)
    harness.end(later, outputs=(OUTPUT,))
    scene.hand_over()
    assert [harness.shown(m).runs[0].copied_to for m in harness.members(scene.task)] == [
        ("us",),
        ("us",),
        (),
    ]


def test_run_that_cannot_reach_its_input_uses_no_attempt() -> None:
    scene = produced()
    reader = add_reader(scene)
    scene.harness.place()
    scene.harness.end(reader, Outcome.EVICTED, FailureClass.UPSTREAM)
    assert scene.harness.task(reader).attempts == 0
    assert scene.harness.place_after_backoff()


def test_reader_does_not_need_the_region_of_a_run_that_another_has_continued() -> None:
    scene = Scene()
    harness = scene.harness
    saved = (changed(OUTPUT, is_saved=True),)
    scene.save(1)
    scene.end(Outcome.EVICTED, outputs=saved)
    harness.connect("us")
    assert harness.place_after_backoff("us")
    scene.end(Outcome.SUCCEEDED, outputs=saved, region="us", resumed_step=1)
    harness.disconnect("eu")
    add_reader(scene)
    assert harness.place_after_backoff("us")
