"""Unreachable regions: which runs are rescheduled, and when."""

import pytest

from intertie.model.states import OnDisconnect, Outcome, RunState, TaskState
from intertie.model.token import Token
from serverlib.model.federation_session import CancelRun, InventoryEntry, LeaseGrant
from serverlib.runtime.effects import Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages

LEASE_EXPIRY_S = 21.1
"""20 s, the drift of two clocks, and delta."""
MOVE = OnDisconnect.MOVE


def test_lease_grant_echoes_renewal_number(harness: CoreHarness) -> None:
    harness.connect()
    ((to, grant),) = messages(harness.renew(seq=9), LeaseGrant)
    assert (to, grant.seq, grant.lease_ms) == ("eu", 9, 20_000)


def test_task_of_unreachable_region_becomes_unknown(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect()
    harness.advance(3.9)
    assert harness.state(task) is TaskState.RUNNING
    harness.advance(0.2)
    assert harness.state(task) is TaskState.UNKNOWN
    assert len(harness.task(task).runs) == 1


def test_stay_task_is_never_rescheduled(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.STAY))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(86_400)
    assert harness.state(task) is TaskState.UNKNOWN
    assert harness.task(task).region == "eu"


def test_move_task_waits_for_lease_longer_than_move_after(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.renew()
    harness.disconnect()
    harness.advance(LEASE_EXPIRY_S - 0.1)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING
    assert harness.task(task).runs[-1].outcome is Outcome.LOST


def test_move_task_waits_for_move_after_longer_than_lease(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=100_000))
    harness.renew()
    harness.disconnect()
    harness.advance(99)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(2)
    assert harness.state(task) is TaskState.PENDING


def test_move_after_counts_from_last_message(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=25_000))
    harness.renew()
    harness.advance(3)
    harness.disconnect()
    harness.advance(21.9)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING


def test_restarted_federation_waits_for_full_lease(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.disconnect()
    harness.advance(3)
    harness.restart()
    harness.advance(LEASE_EXPIRY_S - 0.1)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING


def test_region_that_reconnects_in_time_keeps_run(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.disconnect()
    harness.advance(10)
    effects = harness.connect()
    entry = InventoryEntry(
        task=str(task.name), token=Token(task.epoch, 1), state=RunState.RUNNING, revision=1
    )
    harness.send_inventory(effects, [entry])
    assert harness.state(task) is TaskState.RUNNING
    assert len(harness.task(task).runs) == 1
    harness.advance(200)
    assert harness.state(task) is TaskState.RUNNING


def test_replaced_run_is_superseded_on_reconnect(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    old = Token(task.epoch, 1)
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(40)
    harness.send_summary("us")
    assert harness.place("us")
    assert harness.task(task).region == "us"
    harness.connect("eu")
    effects = harness.update(task, RunState.RUNNING, "eu", token=old)
    ((to, stop),) = messages(effects, CancelRun)
    assert (to, stop.superseded, stop.epoch) == ("eu", True, old.epoch)
    assert harness.task(task).region == "us"


def test_reconnect_before_lease_expiry_starts_no_new_run(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.disconnect()
    harness.advance(20)
    harness.connect()
    harness.update(task, RunState.RUNNING)
    harness.advance(100)
    assert harness.task(task).epoch.n == 1


def test_closing_replaced_session_has_no_effect(harness: CoreHarness) -> None:
    task = harness.run_task()
    old = harness.sessions["eu"]
    harness.connect()
    new, harness.sessions["eu"] = harness.sessions["eu"], old
    harness.disconnect()
    harness.sessions["eu"] = new
    harness.advance(10)
    assert harness.state(task) is TaskState.RUNNING


def test_messages_of_replaced_session_are_ignored(harness: CoreHarness) -> None:
    task = harness.run_task()
    old = harness.sessions["eu"]
    harness.connect()
    harness.sessions["eu"] = old
    assert not all_of(harness.end(task), Write)


@pytest.mark.parametrize("state", ["ASSIGNED", "RUNNING", "CANCELLING"])
def test_run_is_lost_only_after_lease_in_every_state(harness: CoreHarness, state: str) -> None:
    harness.connect()
    task = harness.submit(make_spec(on_disconnect=MOVE, move_after=1_000))
    harness.place()
    harness.renew()
    if state != "ASSIGNED":
        harness.update(task, RunState.RUNNING)
    if state == "CANCELLING":
        harness.cancel(task)
    harness.disconnect()
    harness.advance(LEASE_EXPIRY_S - 0.1)
    assert harness.task(task).runs[-1].outcome is None
    harness.advance(0.2)
    assert harness.task(task).runs[-1].outcome is Outcome.LOST
