"""Emptying a region: what moves, what is waited for, and that nothing unfinished is called done."""

from typing import Any

import pytest

from federation.domain.events import CancelDrain, ChangeRegion, CreateDrain
from federation.domain.regions.drains import Drain, DrainState
from intertie.errors import Reason
from intertie.model.federation_session import CancelRun
from intertie.model.states import OnDisconnect, Outcome, RegionState, RunState, TaskState
from intertie.runtime.effects import Fail
from tests.support.federation import CoreHarness, make_spec, messages, one, reply


def begin(harness: CoreHarness, id_: str = "d1", **more: Any) -> list[object]:
    event = CreateDrain(
        correlation_id=1, region="eu", id=id_, reason="new floor", actor="root", **more
    )
    effects: list[object] = harness.handle(event)
    return effects


def drain_of(harness: CoreHarness, id_: str = "d1") -> Drain:
    found = harness.core.drains.by_key[f"eu/{id_}"]
    assert isinstance(found, Drain)
    return found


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


def test_an_empty_region_is_drained_at_once(harness: CoreHarness) -> None:
    harness.connect()
    assert reply(begin(harness), Drain).state is DrainState.DONE
    assert state_of(harness) is RegionState.DRAINING


def test_guests_that_may_move_go_and_run_elsewhere(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    effects = begin(harness)
    drain = reply(effects, Drain)
    assert (drain.state, drain.guests) == (DrainState.RUNNING, 1)
    [stop] = evictions(effects)
    assert stop.task == str(task.name)
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    harness.end(task, Outcome.EVICTED)
    assert harness.state(task) is TaskState.PENDING
    harness.advance(1)
    assert drain_of(harness).state is DrainState.DONE
    assert not harness.place_after_backoff("eu")
    assert harness.place_after_backoff("us")
    assert harness.task(task).attempts == 1, "an eviction is no attempt of the task"


def test_what_may_not_be_interrupted_is_waited_for(harness: CoreHarness) -> None:
    task = harness.run_task()
    assert not evictions(begin(harness))
    assert not evictions(harness.advance(3_600))
    assert harness.core.drains.count_blocking_runs(drain_of(harness)) == 1
    assert drain_of(harness).state is DrainState.RUNNING
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    harness.advance(1)
    assert drain_of(harness).state is DrainState.DONE


def test_what_has_not_begun_moves_whatever_it_bears(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.accept(task)
    harness.update(task, RunState.QUEUED)
    assert len(evictions(begin(harness))) == 1


def test_past_the_deadline_everything_moves(harness: CoreHarness) -> None:
    harness.run_task()
    assert not evictions(begin(harness, wait_ms=60_000))
    assert not evictions(harness.advance(59))
    assert len(evictions(harness.advance(2))) == 1


def test_an_order_that_was_lost_is_given_again(harness: CoreHarness) -> None:
    harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    begin(harness)
    assert 2 <= len(evictions(harness.advance(25))) <= 3


def test_a_region_unreachable_is_never_drained(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    begin(harness, wait_ms=1_000)
    harness.disconnect()
    harness.advance(3_600)
    assert harness.state(task) is TaskState.UNKNOWN
    assert drain_of(harness).state is DrainState.RUNNING


def test_a_drain_outlives_the_process(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    begin(harness)
    harness.restart()
    harness.connect()
    assert evictions(harness.advance(1))
    harness.end(task, Outcome.EVICTED)
    harness.advance(1)
    assert drain_of(harness).state is DrainState.DONE


def test_a_region_leaves_when_it_is_empty_and_may_join_again(harness: CoreHarness) -> None:
    task = harness.run_task()
    begin(harness, leave=True)
    assert state_of(harness) is RegionState.DRAINING
    harness.end(task, Outcome.SUCCEEDED, exit_code=0)
    harness.advance(1)
    assert state_of(harness) is RegionState.LEFT
    assert one(harness.open_session("eu"), Fail).error.reason is Reason.PERMISSION_DENIED


def test_a_drain_that_is_cancelled_half_way_leaves_the_region_cordoned(
    harness: CoreHarness,
) -> None:
    moving = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    staying = harness.run_task()
    begin(harness)
    harness.end(moving, Outcome.EVICTED)
    ended = CancelDrain(correlation_id=2, region="eu", id="d1", reason="not today", actor="root")
    assert reply(harness.handle(ended), Drain).state is DrainState.CANCELLED
    assert state_of(harness) is RegionState.CORDONED
    assert harness.state(staying) is TaskState.RUNNING
    assert not evictions(harness.advance(60))
    assert reply(harness.handle(ended), Drain).state is DrainState.CANCELLED


@pytest.mark.parametrize("to", [RegionState.ACTIVE, RegionState.CORDONED, RegionState.REMOVED])
def test_another_decision_overtakes_a_drain(harness: CoreHarness, to: RegionState) -> None:
    harness.run_task()
    begin(harness)
    decide(harness, to)
    assert drain_of(harness).state is DrainState.CANCELLED


def test_the_same_request_meets_its_drain_and_another_is_refused(harness: CoreHarness) -> None:
    harness.run_task()
    first = reply(begin(harness), Drain)
    assert reply(begin(harness), Drain) == first
    problem = one(begin(harness, "d2"), Fail).error
    assert problem.reason is Reason.ALREADY_EXISTS
    assert problem.metadata["resource"] == "regions/eu/drains/d1"


def test_a_task_that_is_being_cancelled_keeps_its_order(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    harness.cancel(task)
    assert not evictions(begin(harness))
    harness.end(task, Outcome.CANCELLED)
    harness.advance(1)
    assert drain_of(harness).state is DrainState.DONE


def test_a_run_that_may_not_be_interrupted_is_waited_for_also_beside_a_second_one(
    harness: CoreHarness,
) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.DUPLICATE))
    harness.connect("us")
    harness.disconnect("eu")
    harness.advance(4.1)
    harness.send_summary("us")
    assert harness.place("us")
    harness.connect("eu")
    assert harness.state(task) is TaskState.ASSIGNED, "as its second run is"
    assert not evictions(begin(harness))
