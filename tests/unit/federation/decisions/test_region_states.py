"""What is decided about regions: admitted, cordoned, removed, and what late words are worth."""

import pytest

from federation.domain.effects import CloseSession
from federation.domain.events import AdmitRegion, ChangeRegion, CreateDrain
from federation.domain.regions.registry import RegionRecord
from intertie.errors import Reason
from intertie.model.federation_session import OfferRequest
from intertie.model.states import RegionState, RunState, TaskState
from intertie.runtime.effects import Fail, Reply
from tests.support.federation import CoreHarness, all_of, messages, one, reply


def admit(
    harness: CoreHarness, region: str = "eu", jurisdiction: str = "DE/DE-HE/fra1"
) -> list[object]:
    event = AdmitRegion(correlation_id=1, region=region, jurisdiction=jurisdiction, actor="root")
    effects: list[object] = harness.handle(event)
    return effects


def change(harness: CoreHarness, to: RegionState, region: str = "eu") -> list[object]:
    event = ChangeRegion(correlation_id=1, region=region, to=to, reason="maintenance", actor="root")
    effects: list[object] = harness.handle(event)
    return effects


def test_a_region_that_was_admitted_attaches_where_it_was_admitted(harness: CoreHarness) -> None:
    record = reply(admit(harness), RegionRecord)
    assert (record.state, record.jurisdiction) == (RegionState.ACTIVE, "DE/DE-HE/fra1")
    assert one(harness.open_session("eu", "FR/FR-IDF/par1"), Fail).error.reason is (
        Reason.PERMISSION_DENIED
    )
    assert all_of(harness.open_session("eu"), Reply)


def test_a_cordoned_region_keeps_its_runs_and_gets_no_new_ones(harness: CoreHarness) -> None:
    task = harness.run_task()
    record = reply(change(harness, RegionState.CORDONED), RegionRecord)
    assert (record.state_reason, record.state_actor) == ("maintenance", "root")
    waiting = harness.submit()
    harness.advance(5)
    harness.send_summary()
    assert not harness.place()
    assert "needs an active region, has one that is cordoned" in harness.wait_of(waiting).detail
    harness.update(task, RunState.RUNNING)
    assert harness.state(task) is TaskState.RUNNING
    change(harness, RegionState.ACTIVE)
    assert harness.place_after_backoff()


def cordon_for(harness: CoreHarness, for_ms: int) -> None:
    harness.handle(
        ChangeRegion(
            correlation_id=1,
            region="eu",
            to=RegionState.CORDONED,
            reason="upgrade",
            actor="root",
            for_ms=for_ms,
        )
    )


def test_a_cordon_for_a_time_ends_by_itself_also_over_a_restart(harness: CoreHarness) -> None:
    harness.connect()
    cordon_for(harness, 60_000)
    harness.advance(40)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED
    cordon_for(harness, 60_000)
    harness.advance(50)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED, (
        "the newest word counts"
    )
    harness.restart()
    harness.advance(11)
    record = harness.core.registry.records["eu"]
    assert (record.state, record.state_reason) == (RegionState.ACTIVE, "the cordon is over")
    assert record.until_ms == 0
    assert harness.core.deadline is None or harness.core.region_states.deadline is None


def test_a_cordon_without_an_end_overrules_one_with(harness: CoreHarness) -> None:
    harness.connect()
    cordon_for(harness, 60_000)
    change(harness, RegionState.CORDONED)
    harness.advance(120)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED


def test_a_region_that_there_is_not_is_not_found_and_the_nearest_is_named(
    harness: CoreHarness,
) -> None:
    harness.connect("suzhou-edge")
    drain = CreateDrain(
        correlation_id=1,
        region="suzhou-egde",
        id="d",
        reason="x",
        actor="root",
        wait_ms=0,
        leave=False,
    )
    for effects in (change(harness, RegionState.CORDONED, "suzhou-egde"), harness.handle(drain)):
        error = one(effects, Fail).error
        assert error.reason is Reason.NOT_FOUND
        assert "regions/suzhou-egde; the nearest is suzhou-edge." in error.message


@pytest.mark.parametrize("to", [RegionState.CORDONED, RegionState.REMOVED])
def test_an_offer_that_comes_after_the_decision_is_not_taken(
    harness: CoreHarness, to: RegionState
) -> None:
    harness.connect()
    task = harness.submit()
    harness.advance(0.001)
    [(_, asked)] = messages(harness.effects, OfferRequest)
    change(harness, to)
    harness.offer(asked)
    harness.advance(5)
    assert harness.state(task) is TaskState.PENDING


def test_a_cordon_outlives_the_process_and_a_new_link(harness: CoreHarness) -> None:
    harness.connect()
    change(harness, RegionState.CORDONED)
    harness.restart()
    harness.connect()
    harness.submit()
    assert not harness.place()


def test_a_removed_region_loses_its_link_and_stays_removed(harness: CoreHarness) -> None:
    harness.connect()
    effects = change(harness, RegionState.REMOVED)
    assert one(effects, CloseSession).region == "eu"
    for refused in (
        harness.open_session("eu"),
        admit(harness),
        change(harness, RegionState.ACTIVE),
    ):
        assert all_of(refused, Fail)
    harness.restart()
    assert one(harness.open_session("eu"), Fail).error.reason is Reason.PERMISSION_DENIED


def test_a_heartbeat_in_flight_does_not_revive_a_removed_region(harness: CoreHarness) -> None:
    harness.connect()
    change(harness, RegionState.REMOVED)
    harness.submit()
    assert harness.renew() == []
    assert harness.send_summary() == []
    assert not messages(harness.advance(5), OfferRequest)
    assert harness.core.registry.records["eu"].state is RegionState.REMOVED


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_run_that_a_removed_region_left_behind_waits_for_somebody_who_vouches(
    harness: CoreHarness, is_cancelled: bool
) -> None:
    task = harness.run_task()
    change(harness, RegionState.REMOVED)
    harness.disconnect("eu")
    harness.advance(60)
    if is_cancelled:
        harness.cancel(task)
    wait = harness.core.explainer.wait_of(harness.task(task), harness.core.effects.now)
    assert wait is not None
    assert "task fence" in wait.next


def test_what_cannot_follow_is_refused_and_says_what_can(harness: CoreHarness) -> None:
    assert one(change(harness, RegionState.CORDONED), Fail).error.reason is Reason.NOT_FOUND
    admit(harness)
    problem = one(change(harness, RegionState.LEFT), Fail).error
    assert problem.reason is Reason.WRONG_STATE
    assert "CORDONED, DRAINING, REMOVED" in problem.remedy


@pytest.mark.parametrize("to", [RegionState.CORDONED, RegionState.ACTIVE])
def test_the_same_decision_twice_is_no_harm(harness: CoreHarness, to: RegionState) -> None:
    admit(harness)
    change(harness, to)
    assert reply(change(harness, to), RegionRecord).state is to
