"""Digests repair whatever was lost on a link, in both directions."""

from typing import Any

from federation.domain.effects import ReadGrant, SendAssignment
from intertie.model.federation_session import (
    CancelRun,
    InventoryEntry,
    InventoryRequest,
    RunClosed,
    RunInventory,
)
from intertie.model.names import TaskName
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.token import Epoch, Token
from intertie.runtime.effects import Write
from tests.support.federation import CoreHarness, all_of, messages


def entry_of(task: Any, state: RunState, sub: int = 1) -> InventoryEntry:
    return InventoryEntry(
        task=str(task.name), token=Token(task.epoch, sub), state=state, revision=1
    )


def test_a_digest_is_asked_for_when_a_region_attaches_and_then_regularly(
    harness: CoreHarness,
) -> None:
    assert len(messages(harness.connect(), InventoryRequest)) == 1
    assert len(messages(harness.advance(61), InventoryRequest)) == 1


def test_an_assignment_that_was_lost_is_sent_again_unchanged(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    (sent,) = harness.place()
    harness.disconnect()
    effects = harness.send_inventory(harness.connect())
    (again,) = all_of(effects, SendAssignment)
    assert again.grant == sent.grant
    assert harness.task(task).epoch.n == 1


def test_an_assignment_that_is_sent_again_after_new_prices_cites_the_grant_it_had(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    (sent,) = harness.place()
    harness.prices = "p2"
    harness.restart()
    effects = harness.send_inventory(harness.connect())
    (again,) = all_of(effects, SendAssignment)
    assert again.grant == sent.grant
    assert harness.task(task).run.grant_sha256 == sent.task.run.grant_sha256
    assert len([key for kind, key in harness.rows if kind == "grant"]) == 1


def test_a_grant_that_is_read_when_its_run_is_over_goes_nowhere(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    asked = ReadGrant(
        task=task.id,
        epoch=harness.task(task).epoch,
        shard=1,
        sha256=harness.task(task).run.grant_sha256,
    )
    harness.reject(task, "NO_CAPACITY")
    assert not harness.handle(harness.read_grant(asked))
    harness.place_after_backoff()
    assert not harness.handle(harness.read_grant(asked)), "a grant of an earlier epoch"


def test_a_run_that_its_region_has_forgotten_is_not_given_to_another(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect()
    harness.send_inventory(harness.connect())
    assert harness.state(task) is TaskState.UNKNOWN
    wait = harness.wait_of(task)
    assert wait.detail == "eu is in touch and does not report the run; nothing was restarted"


def test_an_update_that_was_lost_is_asked_for_by_sending_the_assignment_again(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.disconnect()
    effects = harness.send_inventory(
        harness.connect(), [entry_of(harness.task(task), RunState.RUNNING)]
    )
    assert len(all_of(effects, SendAssignment)) == 1


def test_a_cancel_that_was_lost_is_repeated(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.disconnect()
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.RUNNING)])
    ((_, stop),) = messages(effects, CancelRun)
    assert not stop.superseded


def test_a_cancel_of_a_run_that_was_never_accepted_is_repeated_until_the_region_says_so(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.cancel(task)
    harness.disconnect()
    effects = harness.send_inventory(harness.connect())
    assert len(messages(effects, CancelRun)) == 1
    harness.reject(task, "CANCELLED")
    assert harness.state(task) is TaskState.CANCELLED


def test_a_live_run_of_a_task_that_is_over_is_stopped(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.RUNNING)])
    ((_, stop),) = messages(effects, CancelRun)
    assert stop.superseded


def test_an_ended_run_of_a_task_that_is_over_is_closed(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.ENDED)])
    assert len(messages(effects, RunClosed)) == 1
    assert not all_of(effects, Write)


def test_a_run_of_a_task_that_never_was_is_stopped(harness: CoreHarness) -> None:
    stranger = TaskName("demo", "01-00000000-0000-7000-8000-000000000000")
    entry = InventoryEntry(
        task=str(stranger), token=Token(Epoch(1, 1), 1), state=RunState.RUNNING, revision=1
    )
    effects = harness.send_inventory(harness.connect(), [entry])
    assert len(messages(effects, CancelRun)) == 1


def test_parts_of_a_digest_count_together_and_only_when_the_last_has_come(
    harness: CoreHarness,
) -> None:
    first, second = harness.run_task(), harness.run_task()
    ((_, asked),) = messages(harness.connect(), InventoryRequest)
    part = RunInventory(id=asked.id, entries=(entry_of(first, RunState.RUNNING),), last=False)
    assert not all_of(harness.receive(part), Write)
    last = RunInventory(id=asked.id, entries=(entry_of(second, RunState.RUNNING),), last=True)
    assert not all_of(harness.receive(last), Write)
    assert harness.state(first) is TaskState.RUNNING


def test_a_digest_that_was_not_asked_for_is_passed_over(harness: CoreHarness) -> None:
    task = harness.run_task()
    effects = harness.receive(RunInventory(id=999, entries=(), last=True))
    assert not effects
    assert harness.state(task) is TaskState.RUNNING


def test_an_older_run_of_a_task_that_is_at_the_region_again_is_stopped(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    old = InventoryEntry(
        task=str(task.name), token=Token(task.epoch, 1), state=RunState.RUNNING, revision=1
    )
    harness.end(task, Outcome.EVICTED)
    harness.place_after_backoff()
    assert harness.task(task).epoch.n == 2
    effects = harness.send_inventory(harness.connect(), [old])
    ((_, stop),) = messages(effects, CancelRun)
    assert (stop.epoch, stop.superseded) == (task.epoch, True)
    assert len(all_of(effects, SendAssignment)) == 1
