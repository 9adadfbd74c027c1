"""The outputs of a task that has ended get a copy, even if nothing reads them."""

from typing import Any

import pytest

from federation.domain.events import DeleteTasks
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Placement, Residency
from intertie.model.states import Outcome
from intertie.model.task import OutputTree
from serverlib.model.copies import COPY_MISSING, CopyStatus, ReleaseCopy
from serverlib.model.federation_session import DeleteData
from tests.support.federation import make_spec, messages, present
from tests.unit.federation.regions.test_copies import OUTPUT, Scene
from tests.unit.federation.regions.test_input_copies import add_reader


def released_runs(scene: Scene) -> list[int]:
    return [each.run for _, each in messages(scene.harness.effects, ReleaseCopy) if each.when_full]


def test_outputs_get_a_spare_copy_that_a_later_reader_confirms() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.answer()
    assert (released_runs(scene), scene.requests()) == ([1], [])
    scene.harness.disconnect("eu")
    assert scene.shown.runs[0].stored_at == "us"
    add_reader(scene)
    assert scene.answer().check_only
    assert scene.harness.place_after_backoff("us")


@pytest.mark.parametrize(
    ("spec", "outputs"),
    [
        ({"residency": Residency(within=("DE",))}, (OUTPUT,)),
        ({"placement": Placement(never=("us",))}, (OUTPUT,)),
        ({"checkpoint": CheckpointSpec(copies=1)}, (OUTPUT,)),
        ({}, (changed(OUTPUT, is_call_results=True),)),
        ({}, ()),
    ],
)
def test_no_copy_and_no_warning(spec: dict[str, Any], outputs: tuple[OutputTree, ...]) -> None:
    scene = Scene(**spec)
    scene.harness.connect("us", jurisdiction="US/US-VA/a")
    scene.end(Outcome.SUCCEEDED, outputs=outputs)
    scene.harness.advance(700)
    assert (scene.requests(), scene.events("COPY_FAILED")) == ([], [])


def test_task_that_ends_before_the_holder_has_reconnected_gets_its_copy() -> None:
    scene = Scene("us")
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.harness.connect("us")
    assert scene.answer().run == 1


def test_outputs_can_take_the_space_of_the_tasks_own_checkpoint() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.answer(error="QUOTA_EXCEEDED")
    assert released_runs(scene) == [0]
    scene.harness.advance(121)
    scene.answer()
    assert scene.shown.runs[0].copied_to == ("us",)


def test_only_the_outputs_of_the_last_run_are_copied() -> None:
    scene = Scene()
    scene.end(Outcome.EVICTED, outputs=(OUTPUT,))
    assert scene.harness.place_after_backoff("eu")
    scene.harness.connect("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    assert scene.answer().run == 2
    assert [item.wanted_copies for item in scene.shown.items] == [1, 2]
    assert [run.copied_to for run in scene.shown.runs] == [(), ("us",)]


def test_many_outputs_do_not_delay_a_checkpoint() -> None:
    scene = Scene()
    tasks = [scene.harness.run_task() for _ in range(10)]
    scene.harness.connect("us")
    for task in tasks:
        scene.harness.end(task, outputs=(OUTPUT,))
    scene.save(1)
    assert [request.run for _, request in scene.requests()] == [1, 1, 1, 1, 0]


def test_deletion_reaches_a_copy_that_was_recorded_after_the_task_was_read() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    deletion = DeleteTasks(tasks=(scene.current,))
    scene.answer()
    assert "us" in dict(messages(scene.harness.handle(deletion), DeleteData))


def test_reader_of_outputs_without_a_copy_gets_the_commands() -> None:
    scene = Scene("us", name="train")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    reader = add_reader(scene)
    scene.harness.disconnect("eu")
    commands = present(scene.harness.wait_of(reader)).next.split("`")[1::2]
    assert commands == ["intertie submit TASK.yaml --from train"]

    scene.remove("eu")
    wait = present(scene.harness.wait_of(reader))
    assert "no longer in the federation" in wait.detail
    assert wait.next == f"cancel this task and submit both again: `{commands[0]}`"


@pytest.mark.parametrize("array", [0, 1])
def test_copy_continues_after_a_restart(array: int) -> None:
    scene = Scene()
    harness = scene.harness
    scene.task = harness.submit(make_spec(array=array))
    if array:
        (scene.task,) = (task for task in harness.core.tasks.live.values() if task.group)
    harness.place_after_backoff("eu")
    harness.connect("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    for unfinished in ([0, 1], [1], []):
        scene.requests()
        harness.restart()
        harness.connect("eu")
        harness.connect("us")
        requests = [request for _, request in scene.requests()]
        assert [request.run for request in requests] == unfinished
        if requests:
            harness.receive(CopyStatus(id=requests[0].id, done=True), "us")
    assert (scene.held, scene.shown.runs[0].copied_to) == ({"us": 1}, ("us",))


def test_restart_does_not_copy_a_deleted_task() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    assert scene.requests()
    scene.harness.handle(DeleteTasks(tasks=(scene.current,)))
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.harness.connect("us")
    assert scene.requests() == []


def test_deletion_reaches_a_holder_that_was_asked_before_a_restart() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    assert scene.requests()
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.harness.connect("third")
    scene.answer()
    assert scene.shown.runs[0].copied_to == ("third",)
    scene.harness.connect("us")
    scene.harness.connect("unused")
    effects = scene.harness.handle(DeleteTasks(tasks=(scene.current,)))
    assert dict(messages(effects, DeleteData)).keys() == {"eu", "us", "third"}


def lose_source_and_confirmation(scene: Scene, how: str) -> None:
    """`us` was asked for a copy. Its answer never arrives, and `eu` never returns."""
    assert scene.requests()
    if how == "restart":
        scene.harness.restart()
    else:
        scene.harness.disconnect("us")
        scene.harness.disconnect("eu")
    if how == "removal":
        scene.remove("eu")
    scene.harness.advance(1)
    scene.harness.connect("us")
    if how == "outage":
        scene.answer(error="REGION_UNREACHABLE")
        scene.harness.advance(61)


def answer_checks(scene: Scene, *, step: int, has_outputs: bool = False) -> None:
    """Answer as a region that has this snapshot, and cannot fetch anything."""
    while requests := scene.requests():
        for region, request in requests:
            if request.snapshots or (request.run and not request.check_only):
                continue
            has_it = request.keep.step == step if request.keep else has_outputs
            status = CopyStatus(id=request.id, done=True, error="" if has_it else COPY_MISSING)
            scene.harness.receive(status, region)


@pytest.mark.parametrize("how", ["restart", "outage", "removal"])
@pytest.mark.parametrize("is_complete", [True, False])
def test_unconfirmed_outputs_are_found_without_their_source(how: str, is_complete: bool) -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    lose_source_and_confirmation(scene, how)
    answer_checks(scene, step=0, has_outputs=is_complete)
    assert scene.shown.runs[0].stored_at == ("us" if is_complete else "eu")
    assert not list(messages(scene.harness.effects, ReleaseCopy))
    assert scene.events("COPY_LOST") == []


@pytest.mark.parametrize("how", ["restart", "outage", "removal"])
@pytest.mark.parametrize("has_ended", [True, False])
@pytest.mark.parametrize("step", [0, 1, 2])
def test_unconfirmed_snapshot_is_found_without_its_source(
    how: str, has_ended: bool, step: int
) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.save(2)
    if has_ended:
        scene.end(Outcome.SUCCEEDED)
    lose_source_and_confirmation(scene, how)
    answer_checks(scene, step=step)
    assert scene.held == ({"us": step} if step else {})
    assert all(each.when_full for _, each in messages(scene.harness.effects, ReleaseCopy))


def test_unconfirmed_last_snapshot_replaces_the_older_one_of_its_copy() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(2)
    scene.end(Outcome.SUCCEEDED)
    lose_source_and_confirmation(scene, "restart")
    answer_checks(scene, step=2)
    assert scene.held == {"us": 2}


def test_task_waits_the_longest_time_if_the_age_of_its_copy_is_unknown() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.save(6)
    scene.end(Outcome.EVICTED)
    lose_source_and_confirmation(scene, "restart")
    answer_checks(scene, step=1)
    assert scene.held == {"us": 1}
    scene.harness.advance(240)
    assert present(scene.current.checkpoint).step == 6
    scene.harness.advance(400)
    assert present(scene.current.checkpoint).step == 1
