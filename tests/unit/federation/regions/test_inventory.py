"""Inventory reconciliation repairs lost messages in both directions."""

from federation.domain.effects import ReadGrant, SendAssignment
from intertie.model.names import TaskName
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.model.token import Epoch, Token
from serverlib.model.federation_session import (
    CancelRun,
    InventoryEntry,
    InventoryRequest,
    RunClosed,
    RunInventory,
)
from serverlib.runtime.effects import Write
from tests.support.federation import CoreHarness, all_of, messages, present


def entry_of(task: Task, state: RunState, sub: int = 1) -> InventoryEntry:
    return InventoryEntry(
        task=str(task.name), token=Token(task.epoch, sub), state=state, revision=1
    )


def test_inventory_is_requested_on_connect_and_periodically(
    harness: CoreHarness,
) -> None:
    assert len(messages(harness.connect(), InventoryRequest)) == 1
    assert len(messages(harness.advance(61), InventoryRequest)) == 1


def test_lost_assignment_is_resent_unchanged(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    (sent,) = harness.place()
    harness.disconnect()
    effects = harness.send_inventory(harness.connect())
    (again,) = all_of(effects, SendAssignment)
    assert again.grant == sent.grant
    assert harness.task(task).epoch.n == 1


def test_resent_assignment_keeps_grant_after_price_change(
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
    assert present(harness.task(task).run).grant_sha256 == present(sent.task.run).grant_sha256
    assert len([key for kind, key in harness.rows if kind == "grant"]) == 1


def test_grant_read_for_ended_run_is_ignored(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    requested = ReadGrant(
        task=task.id,
        epoch=harness.task(task).epoch,
        shard=1,
        sha256=present(harness.task(task).run).grant_sha256,
    )
    harness.reject(task, "NO_CAPACITY")
    assert not harness.handle(harness.read_grant(requested))
    harness.place_after_backoff()
    assert not harness.handle(harness.read_grant(requested)), "a grant of an earlier epoch"


def test_missing_run_is_not_reassigned(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect()
    harness.send_inventory(harness.connect())
    assert harness.state(task) is TaskState.UNKNOWN
    wait = harness.wait_of(task)
    assert (
        present(wait).detail == "eu is connected but does not report the run; nothing was restarted"
    )


def test_lost_update_triggers_resend(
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


def test_lost_cancel_is_repeated(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.cancel(task)
    harness.disconnect()
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.RUNNING)])
    ((_, stop),) = messages(effects, CancelRun)
    assert not stop.superseded


def test_cancel_of_unaccepted_run_is_repeated_until_confirmed(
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


def test_live_run_of_final_task_is_stopped(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.RUNNING)])
    ((_, stop),) = messages(effects, CancelRun)
    assert stop.superseded


def test_ended_run_of_final_task_is_closed_only_after_its_report(harness: CoreHarness) -> None:
    """An inventory does not name the run's last saves."""
    task = harness.run_task()
    harness.end(task)
    effects = harness.send_inventory(harness.connect(), [entry_of(task, RunState.ENDED)])
    assert (len(messages(effects, CancelRun)), messages(effects, RunClosed)) == (1, [])
    assert not all_of(effects, Write)
    assert len(messages(harness.end(task), RunClosed)) == 1


def test_run_of_unknown_task_is_stopped(harness: CoreHarness) -> None:
    stranger = TaskName("demo", "01-00000000-0000-7000-8000-000000000000")
    entry = InventoryEntry(
        task=str(stranger), token=Token(Epoch(1, 1), 1), state=RunState.RUNNING, revision=1
    )
    effects = harness.send_inventory(harness.connect(), [entry])
    assert len(messages(effects, CancelRun)) == 1


def test_inventory_is_applied_after_last_page(
    harness: CoreHarness,
) -> None:
    first, second = harness.run_task(), harness.run_task()
    ((_, requested),) = messages(harness.connect(), InventoryRequest)
    part = RunInventory(id=requested.id, entries=(entry_of(first, RunState.RUNNING),), last=False)
    assert not all_of(harness.receive(part), Write)
    last = RunInventory(id=requested.id, entries=(entry_of(second, RunState.RUNNING),), last=True)
    assert not all_of(harness.receive(last), Write)
    assert harness.state(first) is TaskState.RUNNING


def test_unrequested_inventory_is_ignored(harness: CoreHarness) -> None:
    task = harness.run_task()
    effects = harness.receive(RunInventory(id=999, entries=(), last=True))
    assert not effects
    assert harness.state(task) is TaskState.RUNNING


def test_older_run_at_same_region_is_stopped(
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
