"""A user is notified once of lost work, and a task that keeps falling back is held."""

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.codes import HoldCode
from intertie.model.move_cost import RunInterruption
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.snapshot_choice import check_resume_source
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import CheckpointRef, Task, Wait
from intertie.model.token import Token
from tests.support.federation import CoreHarness


def snapshot(task: Task, step: int, *, is_torn: bool = False) -> CheckpointRef:
    token = Token(task.epoch, 1)
    return CheckpointRef(
        step=step, manifest="b" * 64, size=1, token=token, committed_ms=1, is_torn=is_torn
    )


@pytest.mark.parametrize(
    ("has_checkpoint", "is_torn", "lost_ms", "words"),
    [
        (True, False, 59_000, ()),
        (True, False, 60_000, ("lost 1m", "snapshot 1", "save more often")),
        (False, False, 5_000, ("lost 5s", "from the beginning", "--checkpoint")),
        (True, True, 5_000, ("lost 5s", "snapshot 1", "@1:last-disk")),
        (False, True, 5_000, ("from the beginning", "@1:last-disk")),
    ],
)
def test_lost_work_is_reported_once_with_its_amount_and_remedy(
    has_checkpoint: bool, is_torn: bool, lost_ms: int, words: tuple[str, ...]
) -> None:
    harness = CoreHarness()
    task = harness.run_task()
    checkpoint = snapshot(task, 1) if has_checkpoint else None
    disk = snapshot(task, 2, is_torn=is_torn)
    harness.update(task, RunState.STOPPING, checkpoint=checkpoint, last_disk=disk)
    harness.end(task, Outcome.EVICTED, checkpoint=checkpoint, last_disk=disk, lost_ms=lost_ms)
    harness.place_after_backoff()
    reasons = ("WORK_LOST", "CHECKPOINT_TORN")
    notices = [event.message for event in harness.events(task) if event.reason in reasons]
    assert len(notices) == bool(words)
    assert all(word in notices[0] for word in words), notices


@pytest.mark.parametrize("makes_progress", [False, True])
def test_three_fallbacks_without_progress_hold_the_task(makes_progress: bool) -> None:
    harness = CoreHarness()
    task = harness.run_task()
    for n in (1, 2, 3):
        assert task.state is not TaskState.HELD
        harness.end(
            task,
            Outcome.EVICTED,
            started_ms=1,
            checkpoint=snapshot(task, n) if makes_progress else None,
            last_disk=snapshot(task, n + 1, is_torn=True),
        )
        harness.place_after_backoff()
        task = harness.core.tasks.live[task.id]
    assert (task.state is TaskState.HELD) != makes_progress


def test_an_unreachable_node_wakes_those_who_watch_the_task() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    harness.update(task, RunState.RUNNING)
    before = len(harness.events(task))
    harness.update(task, RunState.RUNNING, wait=Wait(reason=WaitReason.STALE, detail="n1"))
    assert len(harness.events(task)) == before + 1


@pytest.mark.parametrize("has_whole", [False, True])
@pytest.mark.parametrize("minutes", [30, 31])
def test_a_failed_trial_in_another_region_goes_back_within_the_bound(
    has_whole: bool, minutes: int
) -> None:
    harness = CoreHarness()
    task = harness.run_task()
    whole = snapshot(task, 1).snapshots[0] if has_whole else None
    torn = changed(snapshot(task, 2, is_torn=True), previous=whole)
    harness.end(task, Outcome.EVICTED, started_ms=1, checkpoint=torn)
    harness.place_after_backoff()
    task = harness.core.tasks.live[task.id]
    tried = changed(
        snapshot(task, 3, is_torn=True), is_on_trial=True, going_back_ms=minutes * 60_000
    )
    harness.end(
        task,
        Outcome.FAILED,
        failure=FailureClass.USER,
        started_ms=1,
        resumed_step=2,
        checkpoint=tried,
    )
    task = harness.core.tasks.live[task.id]
    assert task.attempts == 0
    if minutes == 30:
        assert (task.state, task.checkpoint) == (TaskState.PENDING, torn.rolled_back())
    else:
        assert (task.state, task.checkpoint) == (TaskState.HELD, tried)
        assert ("@1:previous" if has_whole else "--from-start") in task.message


@pytest.mark.parametrize(
    ("node", "old_gib", "ending"),
    [
        ("b", 1, "moved 4.0GiB"),
        ("b", 2, "moved 4.0GiB; 2.0GiB of that were old saves, so keep fewer saves to move faster"),
        ("a", 2, "restored 4.0GiB on the same node"),
    ],
)
def test_the_cost_of_a_move_is_reported_once(node: str, old_gib: int, ending: str) -> None:
    harness = CoreHarness()
    task = harness.run_task()
    started_ms = harness.clock.now().utc_ms
    harness.advance(2)
    harness.end(
        task,
        Outcome.EVICTED,
        node="a",
        started_ms=started_ms,
        lost_ms=1_000,
        checkpoint=changed(snapshot(task, 1), size=4 << 30),
        interruption=RunInterruption(at_ms=started_ms + 1_000, old_saves_bytes=old_gib << 30),
    )
    harness.place_after_backoff()
    for at_ms in (started_ms + 3_000, started_ms + 9_000):
        harness.update(task, RunState.RUNNING, node=node, started_ms=at_ms, resumed_step=1)
    messages = [event.message for event in harness.events(task) if event.reason == "MOVE_COST"]
    assert messages == [f"after run 1: paused 2s, 1s of work unsaved, {ending}"]


def test_a_success_whose_last_snapshot_is_missing_is_no_source_of_a_new_task() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    outdated = RunCondition(kind=ConditionKind.CHECKPOINT_OUTDATED)
    harness.end(task, Outcome.SUCCEEDED, checkpoint=snapshot(task, 1), conditions=(outdated,))
    ended = harness.task(task)
    assert ended.state is TaskState.SUCCEEDED
    with pytest.raises(IntertieError, match="was not stored") as refusal:
        check_resume_source(ended)
    assert f"{task.id}@1" in refusal.value.remedy


def test_a_retry_accepts_only_the_uneven_saves_that_the_user_has_seen() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    harness.end(task, Outcome.FAILED, FailureClass.USER, exit_code=1)
    harness.retry(task)
    harness.place_after_backoff()
    task = harness.task(task)
    uneven = changed(snapshot(task, 1), has_uneven_saves=True)
    harness.end(task, Outcome.EVICTED, checkpoint=uneven)
    assert harness.task(task).state is TaskState.HELD


def fail_with_uneven_saves(harness: CoreHarness) -> Task:
    task = harness.run_task()
    uneven = changed(snapshot(task, 1), has_uneven_saves=True)
    harness.end(task, Outcome.FAILED, FailureClass.USER, exit_code=1, checkpoint=uneven)
    return task


def test_the_retry_of_a_failed_gang_is_held_for_its_uneven_saves() -> None:
    harness = CoreHarness()
    task = fail_with_uneven_saves(harness)
    harness.retry(task)
    held = harness.task(task).held
    assert held is not None
    assert held.code == HoldCode.UNEVEN_SAVES
    harness.retry(task)
    assert harness.task(task).state is TaskState.PENDING


def test_a_retry_from_the_start_accepts_no_uneven_saves() -> None:
    harness = CoreHarness()
    task = fail_with_uneven_saves(harness)
    harness.retry(task, from_start=True)
    harness.place_after_backoff()
    task = harness.task(task)
    uneven = changed(snapshot(task, 1), has_uneven_saves=True)
    harness.end(task, Outcome.EVICTED, checkpoint=uneven, started_ms=1)
    assert harness.task(task).state is TaskState.HELD
