"""The effects of one task from its submission to its end."""

import pytest

from federation.domain.effects import SendAssignment
from intertie.billing.metering.grant import grant_sha256, parse_grant
from intertie.errors import Reason
from intertie.model.spec import Residency
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import CheckpointRef, Task
from intertie.model.token import Token
from serverlib.model.federation_session import CancelRun, RunClosed
from serverlib.runtime.effects import Erase, Fail, Record, Reply, Reserve, Write
from tests.support.federation import (
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
    reply,
)


def test_submission_is_stored_before_reply(harness: CoreHarness) -> None:
    harness.create()  # The first submission also stores the project.
    effects = harness.create()
    assert [type(effect) for effect in effects] == [Write, Record, Reserve, Reply]
    reserved = one(effects, Reserve)
    assert (reserved.space, reserved.name) == ("request", "demo/request-2")
    assert reserved.result == str(reply(effects, Task).name)


def test_assignment_has_new_epoch_and_matching_grant(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    (sent,) = harness.place()
    after = harness.task(task)
    assert after.state is TaskState.ASSIGNED
    assert (after.region, after.epoch.n, after.attempts) == ("eu", 1, 1)
    grant = parse_grant(sent.grant)
    assert (grant.task, grant.epoch, grant.region) == (task.id, "1-1", "eu")
    assert grant.price_version == "p1"
    assert set(grant.resources) == {"cpu.held_core_ms", "mem.held_mib_ms"}
    assert present(after.run).grant_sha256 == grant_sha256(sent.grant)
    assert harness.rows["grant", present(after.run).grant_sha256] == sent.grant


def test_assignment_is_stored_before_it_is_sent(harness: CoreHarness) -> None:
    harness.connect()
    harness.submit()
    harness.place()
    order = [type(effect) for effect in harness.effects]
    sent = order.index(SendAssignment)
    assert order[:sent].count(Write) >= 3  # the region, the task twice, and its grant


def test_final_task_leaves_memory(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    effects = harness.end(task, exit_code=0)
    assert harness.state(task) is TaskState.SUCCEEDED
    assert task.id in [erased.key for erased in all_of(effects, Erase)]
    assert task.id not in harness.core.tasks.live
    assert messages(effects, RunClosed) == [
        ("eu", RunClosed(task=str(task.name), token=Token(task.epoch, 1)))
    ]
    harness.check_invariants()


def test_repeated_end_is_closed_again_without_write(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = harness.end(task)
    assert not all_of(effects, Write)
    assert len(messages(effects, RunClosed)) == 1


def test_repeated_update_writes_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert not all_of(harness.update(task, RunState.RUNNING), Write)


@pytest.mark.parametrize(
    "failure", [FailureClass.USER, FailureClass.OOM_HOST, FailureClass.TIME_LIMIT]
)
def test_user_failure_is_not_retried(harness: CoreHarness, failure: FailureClass) -> None:
    task = harness.run_task()
    harness.end(task, Outcome.FAILED, failure, exit_code=1)
    assert harness.state(task) is TaskState.FAILED
    assert harness.task(task).failure_class is failure


def test_infrastructure_failure_is_retried_until_attempts_run_out(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(max_attempts=2))
    harness.end(task, Outcome.FAILED, FailureClass.HARDWARE)
    assert harness.state(task) is TaskState.PENDING
    harness.place_after_backoff()
    assert harness.state(task) is TaskState.ASSIGNED
    assert harness.task(task).epoch.n == 2
    harness.update(task, RunState.RUNNING)
    harness.end(task, Outcome.FAILED, FailureClass.HARDWARE)
    assert harness.state(task) is TaskState.HELD


def test_timeout_fails_task_with_time_limit(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task, Outcome.TIMED_OUT)
    assert harness.state(task) is TaskState.FAILED
    assert harness.task(task).failure_class is FailureClass.TIME_LIMIT


@pytest.mark.parametrize("outcome", [Outcome.EVICTED, Outcome.RECLAIMED, Outcome.PREEMPTED])
def test_eviction_does_not_use_attempt(harness: CoreHarness, outcome: Outcome) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, outcome)
    assert harness.state(task) is TaskState.PENDING
    assert harness.task(task).attempts == 0


def test_returned_task_backs_off(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    harness.end(task, Outcome.EVICTED)
    wait = harness.core.queue.wait_of(task.id)
    assert present(wait).reason is WaitReason.BACKOFF
    assert present(wait).next_ms > harness.clock.now().utc_ms
    assert harness.task(task).backoff == 1


def test_older_checkpoint_does_not_replace_newer(harness: CoreHarness) -> None:
    task = harness.run_task()
    newer = CheckpointRef(
        step=7, manifest="a" * 64, size=1, token=Token(task.epoch, 2), committed_ms=1
    )
    older = CheckpointRef(
        step=9, manifest="b" * 64, size=1, token=Token(task.epoch, 1), committed_ms=2
    )
    harness.update(task, RunState.RUNNING, token=Token(task.epoch, 2), checkpoint=newer)
    harness.update(task, RunState.RUNNING, token=Token(task.epoch, 2), checkpoint=older)
    assert harness.task(task).checkpoint == newer


def test_new_run_receives_last_checkpoint(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    saved = CheckpointRef(
        step=7, manifest="a" * 64, size=1, token=Token(task.epoch, 1), committed_ms=1
    )
    harness.update(task, RunState.RUNNING, checkpoint=saved)
    harness.end(task, Outcome.EVICTED, checkpoint=saved)
    (sent,) = harness.place_after_backoff()
    assert sent.task.checkpoint == saved


@pytest.mark.parametrize(
    ("residency", "given"),
    [
        (Residency(), True),
        (Residency(within=("DE",)), True),
        (Residency(data_class="patients"), False),
    ],
)
def test_checkpoint_moves_only_if_residency_allows(
    harness: CoreHarness, residency: Residency, given: bool
) -> None:
    """The policy has no transfer rule for that data class, although the task itself may move."""
    task = harness.run_task(make_spec(residency=residency))
    saved = CheckpointRef(
        step=7, manifest="a" * 64, size=1, token=Token(task.epoch, 1), committed_ms=1
    )
    harness.end(task, Outcome.EVICTED, checkpoint=saved)
    harness.send_summary("eu", accepting=False)
    harness.connect("de", jurisdiction="DE/DE-BE")
    assert [each.task.checkpoint for each in harness.place_after_backoff("de")] == [saved] * given
    if not given:
        assert "does not allow its checkpoint in de" in present(harness.wait_of(task)).detail


def test_array_shares_one_stored_spec(harness: CoreHarness) -> None:
    effects = harness.create(make_spec(array=5))
    tasks = [
        w.value for w in all_of(effects, Write) if w.kind == "task" and isinstance(w.value, Task)
    ]
    assert [task.index for task in tasks if task.group == tasks[0].id] == [0, 1, 2, 3, 4]
    assert all(task.spec is None and task.spec_ref for task in tasks)
    assert len([w for w in all_of(effects, Write) if w.kind == "spec"]) == 1
    harness.restart()
    harness.check_invariants()
    harness.connect()
    assert len(harness.place()) == 5


def test_open_task_limit_rejects_submission() -> None:
    harness = CoreHarness(max_open=1)
    task = harness.submit()
    rejection = one(harness.create(), Fail)
    assert rejection.error.reason is Reason.QUOTA_EXCEEDED
    assert isinstance(harness.submit(project="other").id, str)
    harness.cancel(task)
    assert all_of(harness.create(), Reply)


def test_fail_if_unmatched_rejects_infeasible_task(harness: CoreHarness) -> None:
    harness.connect(classes=(make_node_class(max_cpu=500, free_cpu=500),))
    rejection = one(harness.create(fail_if_unmatched=True), Fail)
    assert rejection.error.reason is Reason.NO_MATCHING_REGION
    assert "capability" in rejection.error.message


def test_task_keeps_only_newest_runs(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(max_attempts=1))
    for _ in range(40):
        harness.end(task, Outcome.EVICTED)
        harness.place_after_backoff()
        harness.update(task, RunState.RUNNING)
    runs = harness.task(task).runs
    assert len(runs) == 32
    assert runs[-1].n == harness.task(task).epoch.n


def test_update_of_superseded_run_is_answered_with_cancel(harness: CoreHarness) -> None:
    task = harness.run_task()
    old = Token(task.epoch, 1)
    harness.end(task, Outcome.EVICTED)
    effects = harness.update(task, RunState.RUNNING, token=old)
    ((_, stop),) = messages(effects, CancelRun)
    assert stop.superseded
    assert stop.epoch == old.epoch


def test_run_rejected_by_node_excludes_region(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    harness.end(task, Outcome.REJECTED, message="US is not in DE")
    after = harness.task(task)
    assert (after.state, after.excluded, after.attempts) == (TaskState.PENDING, ("eu",), 0)
    assert harness.place_after_backoff() == []
