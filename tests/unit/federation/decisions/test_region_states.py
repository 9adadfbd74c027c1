"""What is decided about regions: admitted, cordoned, removed, and what late words are worth."""

import pytest

from federation.domain.regions.drains import CreateDrain
from federation.domain.regions.registry import RegionRecord
from federation.domain.regions.states import AdmitRegion, ChangeRegion, HangUp
from federation.domain.tasks.explain import wait_of
from intertie.errors import Reason
from intertie.model.federation_session import OfferRequest
from intertie.model.states import RegionState, RunState, TaskState
from intertie.runtime.effects import Fail, Reply
from tests.support.federation import Room, one, reply, sends, some


def admit(room: Room, region: str = "eu", jurisdiction: str = "DE/DE-HE/fra1") -> list[object]:
    event = AdmitRegion(correlation_id=1, region=region, jurisdiction=jurisdiction, actor="root")
    effects: list[object] = room.give(event)
    return effects


def change(room: Room, to: RegionState, region: str = "eu") -> list[object]:
    event = ChangeRegion(correlation_id=1, region=region, to=to, reason="maintenance", actor="root")
    effects: list[object] = room.give(event)
    return effects


def test_a_region_that_was_admitted_attaches_where_it_was_admitted(room: Room) -> None:
    record = reply(admit(room), RegionRecord)
    assert (record.state, record.jurisdiction) == (RegionState.ACTIVE, "DE/DE-HE/fra1")
    assert one(room.hello("eu", "FR/FR-IDF/par1"), Fail).error.reason is (Reason.PERMISSION_DENIED)
    assert some(room.hello("eu"), Reply)


def test_a_cordoned_region_keeps_its_runs_and_gets_no_new_ones(room: Room) -> None:
    task = room.running()
    record = reply(change(room, RegionState.CORDONED), RegionRecord)
    assert (record.state_reason, record.state_actor) == ("maintenance", "root")
    waiting = room.submit()
    room.wait(5)
    room.summarise()
    assert not room.place()
    assert "needs an active region, has one that is cordoned" in room.wait_of(waiting).detail
    room.update(task, RunState.RUNNING)
    assert room.state(task) is TaskState.RUNNING
    change(room, RegionState.ACTIVE)
    assert room.place_again()


def cordon_for(room: Room, for_ms: int) -> None:
    room.give(
        ChangeRegion(
            correlation_id=1,
            region="eu",
            to=RegionState.CORDONED,
            reason="upgrade",
            actor="root",
            for_ms=for_ms,
        )
    )


def test_a_cordon_for_a_time_ends_by_itself_also_over_a_restart(room: Room) -> None:
    room.attach()
    cordon_for(room, 60_000)
    room.wait(40)
    assert room.core.records["eu"].state is RegionState.CORDONED
    cordon_for(room, 60_000)
    room.wait(50)
    assert room.core.records["eu"].state is RegionState.CORDONED, "the newest word counts"
    room.restart()
    room.wait(11)
    record = room.core.records["eu"]
    assert (record.state, record.state_reason) == (RegionState.ACTIVE, "the cordon is over")
    assert record.until_ms == 0
    assert room.core.deadline is None or room.core.states.deadline is None


def test_a_cordon_without_an_end_overrules_one_with(room: Room) -> None:
    room.attach()
    cordon_for(room, 60_000)
    change(room, RegionState.CORDONED)
    room.wait(120)
    assert room.core.records["eu"].state is RegionState.CORDONED


def test_a_region_that_there_is_not_is_not_found_and_the_nearest_is_named(room: Room) -> None:
    room.attach("suzhou-edge")
    drain = CreateDrain(
        correlation_id=1,
        region="suzhou-egde",
        id="d",
        reason="x",
        actor="root",
        wait_ms=0,
        leave=False,
    )
    for effects in (change(room, RegionState.CORDONED, "suzhou-egde"), room.give(drain)):
        error = one(effects, Fail).error
        assert error.reason is Reason.NOT_FOUND
        assert "regions/suzhou-egde; the nearest is suzhou-edge." in error.message


@pytest.mark.parametrize("to", [RegionState.CORDONED, RegionState.REMOVED])
def test_an_offer_that_comes_after_the_decision_is_not_taken(room: Room, to: RegionState) -> None:
    room.attach()
    task = room.submit()
    room.wait(0.001)
    [(_, asked)] = sends(room.said, OfferRequest)
    change(room, to)
    room.offer(asked)
    room.wait(5)
    assert room.state(task) is TaskState.PENDING


def test_a_cordon_outlives_the_process_and_a_new_link(room: Room) -> None:
    room.attach()
    change(room, RegionState.CORDONED)
    room.restart()
    room.attach()
    room.submit()
    assert not room.place()


def test_a_removed_region_loses_its_link_and_stays_removed(room: Room) -> None:
    room.attach()
    effects = change(room, RegionState.REMOVED)
    assert one(effects, HangUp).region == "eu"
    for refused in (room.hello("eu"), admit(room), change(room, RegionState.ACTIVE)):
        assert some(refused, Fail)
    room.restart()
    assert one(room.hello("eu"), Fail).error.reason is Reason.PERMISSION_DENIED


def test_a_heartbeat_in_flight_does_not_revive_a_removed_region(room: Room) -> None:
    room.attach()
    change(room, RegionState.REMOVED)
    room.submit()
    assert room.renew() == []
    assert room.summarise() == []
    assert not sends(room.wait(5), OfferRequest)
    assert room.core.records["eu"].state is RegionState.REMOVED


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_run_that_a_removed_region_left_behind_waits_for_somebody_who_vouches(
    room: Room, is_cancelled: bool
) -> None:
    task = room.running()
    change(room, RegionState.REMOVED)
    room.lose("eu")
    room.wait(60)
    if is_cancelled:
        room.cancel(task)
    wait = wait_of(room.core, room.task(task), room.core.now)
    assert wait is not None
    assert "task fence" in wait.next


def test_what_cannot_follow_is_refused_and_says_what_can(room: Room) -> None:
    assert one(change(room, RegionState.CORDONED), Fail).error.reason is Reason.NOT_FOUND
    admit(room)
    problem = one(change(room, RegionState.LEFT), Fail).error
    assert problem.reason is Reason.WRONG_STATE
    assert "CORDONED, DRAINING, REMOVED" in problem.remedy


@pytest.mark.parametrize("to", [RegionState.CORDONED, RegionState.ACTIVE])
def test_the_same_decision_twice_is_no_harm(room: Room, to: RegionState) -> None:
    admit(room)
    change(room, to)
    assert reply(change(room, to), RegionRecord).state is to
