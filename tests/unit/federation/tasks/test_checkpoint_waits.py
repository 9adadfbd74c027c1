"""A task whose checkpoint is unavailable waits, and restarts only if its owner says so."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.task_state.lifecycle import MAX_RUNS
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, IfUnavailable
from intertie.model.states import (
    FailureClass,
    OnDisconnect,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import CheckpointRef, Snapshot, Task, Wait
from intertie.model.token import Token
from serverlib.model.federation_session import CancelRun
from tests.support.federation import CoreHarness, make_spec, messages, present

RESTART = CheckpointSpec(if_unavailable=IfUnavailable.RESTART)
SAVED_MS, UNSAVED_MS = 280_000, 25_000


def saved_at_west(harness: CoreHarness, checkpoint: CheckpointSpec | None = None) -> Task:
    """Run a task at `west` until it has worked a while beyond its snapshot 7."""
    spec = make_spec(on_disconnect=OnDisconnect.MOVE, checkpoint=checkpoint)
    task = harness.run_task(spec, "west")
    started_ms = harness.clock.now().utc_ms
    harness.clock.advance_ns((SAVED_MS + UNSAVED_MS) * 10**6)
    ref = CheckpointRef(
        step=7,
        manifest="ab" * 32,
        size=1,
        token=Token(task.epoch, 1),
        committed_ms=started_ms + SAVED_MS,
        previous=Snapshot(step=6, manifests=("cd" * 32,), size=1),
    )
    harness.update(task, RunState.RUNNING, "west", started_ms=started_ms, checkpoint=ref)
    harness.connect("east")
    return harness.task(task)


def lose_west(harness: CoreHarness) -> None:
    harness.disconnect("west")
    harness.advance(30)


def at_east(harness: CoreHarness) -> SendAssignment:
    """Let only `east` make offers, until it gets the task."""
    for _ in range(20):
        if assignments := harness.place_after_backoff("east"):
            return assignments[0]
        for _ in range(30):
            harness.advance(0.5)
            harness.send_summary("east")
            if assignments := harness.place("east"):
                return assignments[0]
    raise AssertionError("the task was not assigned")


def move_to_east(harness: CoreHarness, task: Task) -> None:
    ended: dict[str, Any] = {"useful_ms": SAVED_MS, "checkpoint": task.checkpoint}
    harness.end(task, Outcome.EVICTED, region="west", **ended)
    at_east(harness)


def fail_to_fetch(harness: CoreHarness, task: Task) -> None:
    message = "east could not fetch the checkpoint from west"
    harness.end(task, Outcome.EVICTED, FailureClass.CHECKPOINT, region="east", message=message)


def event(harness: CoreHarness, task: Task, reason: str) -> str:
    (message,) = [each.message for each in harness.events(task) if each.reason == reason]
    return message


def test_a_task_waits_for_a_lost_region_and_resumes_when_it_returns() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness)
    lose_west(harness)
    assert harness.place_after_backoff("east") == []
    assert "snapshot 7 is at west" in event(harness, task, "CHECKPOINT_UNAVAILABLE")
    lost = present(harness.task(task).run)
    assert lost.useful_ms == SAVED_MS
    assert UNSAVED_MS <= lost.lost_ms <= UNSAVED_MS + harness.timing.unknown_after_ms

    harness.restart()
    harness.connect("east")
    assert harness.place_after_backoff("east") == []
    assert present(harness.wait_of(task)).reason is WaitReason.CHECKPOINT
    harness.connect("west")
    assert at_east(harness).task.checkpoint == task.checkpoint


@pytest.mark.parametrize("checkpoint", [None, RESTART])
def test_a_task_that_still_waits_takes_what_its_run_saved_during_the_outage(
    checkpoint: CheckpointSpec | None,
) -> None:
    harness = CoreHarness()
    task = saved_at_west(harness, checkpoint)
    lose_west(harness)
    harness.connect("west")
    newer = changed(present(task.checkpoint), step=9, previous=None)
    report: dict[str, Any] = {"token": newer.token, "checkpoint": newer, "useful_ms": 1}
    harness.end(task, Outcome.LOST, region="west", **report)
    assigned = at_east(harness).task
    expected = (None, 0) if checkpoint is RESTART else (newer, 1)
    assert (assigned.checkpoint, assigned.runs[0].useful_ms) == expected

    harness.update(task, RunState.RUNNING, "east", placements=1)
    report["checkpoint"] = changed(newer, step=10)
    harness.end(task, Outcome.LOST, region="west", **report)
    assert harness.task(task).checkpoint == assigned.checkpoint


@pytest.mark.parametrize("by_command", [False, True])
def test_a_restart_is_an_event_and_all_earlier_work_is_lost(by_command: bool) -> None:
    harness = CoreHarness()
    task = saved_at_west(harness, None if by_command else RESTART)
    lose_west(harness)
    if by_command:
        harness.retry(task, from_start=True)
    assert "Snapshot 7 of run 1 is not deleted" in event(harness, task, "CHECKPOINT_ABANDONED")
    first = harness.task(task).runs[0]
    assert (first.useful_ms, first.checkpoint) == (0, task.checkpoint)
    assert first.lost_ms >= SAVED_MS + UNSAVED_MS
    assert at_east(harness).task.checkpoint is None


def test_a_short_outage_restarts_nothing_even_if_a_restart_is_allowed() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness, RESTART)
    harness.end(task, Outcome.EVICTED, region="west")
    harness.disconnect("west")
    harness.advance(4)
    harness.connect("west")
    assert at_east(harness).task.checkpoint == task.checkpoint


def test_failed_fetches_use_no_attempts_and_never_lose_the_checkpoint() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness)
    move_to_east(harness, task)
    for _ in range(MAX_RUNS + 2):
        fail_to_fetch(harness, task)
        assert "could not fetch" in present(harness.wait_of(task)).detail
        assigned = at_east(harness).task
        assert (assigned.checkpoint, assigned.attempts) == (task.checkpoint, 1)
        assert assigned.checkpoint_origin == task.checkpoint_origin
    assert harness.core.checkpoints.is_needed(str(task.name), 1)
    fail_to_fetch(harness, task)
    harness.cancel(task)
    assert not harness.core.checkpoints.is_needed(str(task.name), 1)


def test_a_failed_fetch_restarts_a_task_that_allows_it() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness, RESTART)
    move_to_east(harness, task)
    fail_to_fetch(harness, task)
    assert "could not fetch" in event(harness, task, "CHECKPOINT_ABANDONED")
    assert at_east(harness).task.checkpoint is None


def test_the_command_also_ends_a_fetch() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness)
    move_to_east(harness, task)
    wait = Wait(reason=WaitReason.CHECKPOINT)
    harness.update(task, RunState.QUEUED, "east", wait=wait, checkpoint=task.checkpoint)
    assert [to for to, _ in messages(harness.retry(task, from_start=True), CancelRun)] == ["east"]
    harness.end(task, Outcome.EVICTED, region="east", checkpoint=task.checkpoint)
    assert harness.state(task) is TaskState.PENDING
    assert at_east(harness).task.checkpoint is None


def test_resuming_from_the_previous_snapshot_is_an_event() -> None:
    harness = CoreHarness()
    task = saved_at_west(harness)
    move_to_east(harness, task)
    for _ in range(2):
        harness.update(task, RunState.RUNNING, "east", resumed_step=6)
    assert "snapshot 6 was restored" in event(harness, task, "CHECKPOINT_FALLBACK")
