"""What silence means: who is moved, when, and what a restarted grantor must wait for."""

import pytest

from intertie.model.federation_session import CancelRun, InventoryEntry, LeaseGrant
from intertie.model.states import OnDisconnect, Outcome, RunState, TaskState
from intertie.model.token import Token
from intertie.runtime.effects import Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages

LEASE_OVER_S = 21.1
"""20 s, the drift of two clocks, and delta."""
MOVE = OnDisconnect.MOVE


def test_a_renewal_is_answered_with_its_own_number(harness: CoreHarness) -> None:
    harness.connect()
    ((to, grant),) = messages(harness.renew(seq=9), LeaseGrant)
    assert (to, grant.seq, grant.lease_ms) == ("eu", 9, 20_000)


def test_a_silent_region_is_shown_as_unknown_and_nothing_is_restarted(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect()
    harness.advance(3.9)
    assert harness.state(task) is TaskState.RUNNING
    harness.advance(0.2)
    assert harness.state(task) is TaskState.UNKNOWN
    assert len(harness.task(task).runs) == 1


def test_a_task_that_stays_is_never_moved_by_silence(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.STAY))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(86_400)
    assert harness.state(task) is TaskState.UNKNOWN
    assert harness.task(task).region == "eu"


def test_a_task_that_moves_waits_for_the_lease_when_its_window_is_shorter(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.renew()
    harness.disconnect()
    harness.advance(LEASE_OVER_S - 0.1)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING
    assert harness.task(task).runs[-1].outcome is Outcome.LOST


def test_a_task_that_moves_waits_for_its_window_when_the_lease_is_shorter(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=100_000))
    harness.renew()
    harness.disconnect()
    harness.advance(99)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(2)
    assert harness.state(task) is TaskState.PENDING


def test_the_window_counts_from_when_the_region_was_last_heard(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=25_000))
    harness.renew()
    harness.advance(3)
    harness.disconnect()
    harness.advance(21.9)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING


def test_a_restarted_grantor_waits_the_longest_lease_before_it_moves_anything(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.disconnect()
    harness.advance(3)
    harness.restart()
    harness.advance(LEASE_OVER_S - 0.1)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(task) is TaskState.PENDING


def test_a_region_that_comes_back_in_time_keeps_its_run(harness: CoreHarness) -> None:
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


def test_a_run_that_was_replaced_is_superseded_when_its_region_is_back(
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


def test_a_break_that_heals_before_the_replacement_starts_nothing(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=5_000))
    harness.disconnect()
    harness.advance(20)
    harness.connect()
    harness.update(task, RunState.RUNNING)
    harness.advance(100)
    assert harness.task(task).epoch.n == 1


def test_a_stream_that_ends_after_its_successor_began_changes_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()
    old = harness.sessions["eu"]
    harness.connect()
    new, harness.sessions["eu"] = harness.sessions["eu"], old
    harness.disconnect()
    harness.sessions["eu"] = new
    harness.advance(10)
    assert harness.state(task) is TaskState.RUNNING


def test_words_that_come_by_an_earlier_stream_are_not_heard(harness: CoreHarness) -> None:
    task = harness.run_task()
    old = harness.sessions["eu"]
    harness.connect()
    harness.sessions["eu"] = old
    assert not all_of(harness.end(task), Write)


@pytest.mark.parametrize("state", ["ASSIGNED", "RUNNING", "CANCELLING"])
def test_each_state_that_holds_a_run_is_given_up_only_after_the_lease(
    harness: CoreHarness, state: str
) -> None:
    harness.connect()
    task = harness.submit(make_spec(on_disconnect=MOVE, move_after=1_000))
    harness.place()
    harness.renew()
    if state != "ASSIGNED":
        harness.update(task, RunState.RUNNING)
    if state == "CANCELLING":
        harness.cancel(task)
    harness.disconnect()
    harness.advance(LEASE_OVER_S - 0.1)
    assert harness.task(task).runs[-1].outcome is None
    harness.advance(0.2)
    assert harness.task(task).runs[-1].outcome is Outcome.LOST
