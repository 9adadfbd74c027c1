"""Drains: which runs are evicted, which may finish, and when a drain is done."""

from typing import Any

import pytest

from federation.domain.events import CancelDrain, ChangeRegion, CreateDrain
from federation.domain.regions.drains import RegionDrain, RegionDrainState
from intertie.errors import Reason
from intertie.model.spec import CheckpointSpec
from intertie.model.states import OnDisconnect, Outcome, RegionState, RunState, TaskState
from serverlib.model.federation_session import CancelRun
from serverlib.runtime.effects import Fail
from tests.support.federation import CoreHarness, make_spec, messages, one, reply


def start_drain(harness: CoreHarness, id_: str = "d1", **more: Any) -> list[object]:
    event = CreateDrain(
        correlation_id=1, region="eu", id=id_, reason="new floor", actor="root", **more
    )
    effects: list[object] = harness.handle(event)
    return effects


def drain_of(harness: CoreHarness, id_: str = "d1") -> RegionDrain:
    result = harness.core.drains.by_key[f"eu/{id_}"]
    assert isinstance(result, RegionDrain)
    return result


def state_of(harness: CoreHarness) -> RegionState:
    state = harness.core.registry.records["eu"].state
    assert isinstance(state, RegionState)
    return state


def decide(harness: CoreHarness, to: RegionState) -> list[object]:
    event = ChangeRegion(correlation_id=1, region="eu", to=to, reason="why", actor="root")
    effects: list[object] = harness.handle(event)
    return effects


def evictions(effects: list[object]) -> list[CancelRun]:
    return [stop for _, stop in messages(effects, CancelRun) if stop.evict]


def test_drain_of_empty_region_is_done_at_once(harness: CoreHarness) -> None:
    harness.connect()
    assert reply(start_drain(harness), RegionDrain).state is RegionDrainState.DONE
    assert state_of(harness) is RegionState.DRAINING


def test_drain_waits_for_a_task_that_only_moves_by_default(harness: CoreHarness) -> None:
    harness.run_task(make_spec(on_disconnect=None, checkpoint=CheckpointSpec()))
    assert not evictions(start_drain(harness))


def test_drain_evicts_movable_runs(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    effects = start_drain(harness)
    drain = reply(effects, RegionDrain)
    assert (drain.state, drain.guests) == (RegionDrainState.RUNNING, 1)
    [stop] = evictions(effects)
    assert stop.task == str(task.name)
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    harness.end(task, Outcome.EVICTED)
    assert harness.state(task) is TaskState.PENDING
    harness.advance(1)
    assert drain_of(harness).state is RegionDrainState.DONE
    assert not harness.place_after_backoff("eu")
    assert harness.place_after_backoff("us")
    assert harness.task(task).attempts == 1, "an eviction is no attempt of the task"


def test_drain_waits_for_uninterruptible_runs(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert not evictions(start_drain(harness))
    assert not evictions(harness.advance(3_600))
    assert harness.core.drains.count_blocking_runs(drain_of(harness)) == 1
    assert drain_of(harness).state is RegionDrainState.RUNNING
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    harness.advance(1)
    assert drain_of(harness).state is RegionDrainState.DONE


def test_drain_evicts_runs_that_have_not_started(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.accept(task)
    harness.update(task, RunState.QUEUED)
    assert len(evictions(start_drain(harness))) == 1


def test_drain_evicts_everything_after_its_deadline(harness: CoreHarness) -> None:
    harness.run_task()
    assert not evictions(start_drain(harness, wait_ms=60_000))
    assert not evictions(harness.advance(59))
    assert len(evictions(harness.advance(2))) == 1


def test_drain_repeats_evictions(harness: CoreHarness) -> None:
    harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    start_drain(harness)
    assert 2 <= len(evictions(harness.advance(25))) <= 3


def test_drain_waits_for_unreachable_region(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    start_drain(harness, wait_ms=1_000)
    harness.disconnect()
    harness.advance(3_600)
    assert harness.state(task) is TaskState.UNKNOWN
    assert drain_of(harness).state is RegionDrainState.RUNNING


def test_drain_survives_restart(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    start_drain(harness)
    harness.restart()
    harness.connect()
    assert evictions(harness.advance(1))
    harness.end(task, Outcome.EVICTED)
    harness.advance(1)
    assert drain_of(harness).state is RegionDrainState.DONE


def test_region_leaves_after_drain_and_cannot_reconnect(harness: CoreHarness) -> None:
    task = harness.run_task()
    start_drain(harness, leave=True)
    assert state_of(harness) is RegionState.DRAINING
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    harness.advance(1)
    assert state_of(harness) is RegionState.LEFT
    assert one(harness.open_session("eu"), Fail).error.reason is Reason.PERMISSION_DENIED


def test_cancelled_drain_leaves_region_cordoned(
    harness: CoreHarness,
) -> None:
    moving = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    staying = harness.run_task()
    start_drain(harness)
    harness.end(moving, Outcome.EVICTED)
    ended = CancelDrain(correlation_id=2, region="eu", id="d1", reason="not today", actor="root")
    assert reply(harness.handle(ended), RegionDrain).state is RegionDrainState.CANCELLED
    assert state_of(harness) is RegionState.CORDONED
    assert harness.state(staying) is TaskState.RUNNING
    assert not evictions(harness.advance(60))
    assert reply(harness.handle(ended), RegionDrain).state is RegionDrainState.CANCELLED


@pytest.mark.parametrize("to", [RegionState.ACTIVE, RegionState.CORDONED, RegionState.REMOVED])
def test_state_change_cancels_drain(harness: CoreHarness, to: RegionState) -> None:
    harness.run_task()
    start_drain(harness)
    decide(harness, to)
    assert drain_of(harness).state is RegionDrainState.CANCELLED


def test_drain_is_idempotent_and_rejects_a_second_one(harness: CoreHarness) -> None:
    harness.run_task()
    first = reply(start_drain(harness), RegionDrain)
    assert reply(start_drain(harness), RegionDrain) == first
    problem = one(start_drain(harness, "d2"), Fail).error
    assert problem.reason is Reason.ALREADY_EXISTS
    assert problem.metadata["resource"] == "regions/eu/drains/d1"


def test_drain_does_not_evict_cancelling_task(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    harness.cancel(task)
    assert not evictions(start_drain(harness))
    harness.end(task, Outcome.CANCELLED)
    harness.advance(1)
    assert drain_of(harness).state is RegionDrainState.DONE
