"""Admitting, cordoning and removing regions, and late messages after such changes."""

import pytest

from federation.domain.effects import CloseSession
from federation.domain.events import AdmitRegion, ChangeRegion, CreateDrain
from federation.domain.membership.registry import RegionRecord
from intertie.errors import Reason
from intertie.model.states import RegionState, RunState, TaskState
from serverlib.model.federation_session import OfferRequest
from serverlib.runtime.effects import Fail, Reply
from tests.support.federation import CoreHarness, all_of, messages, one, present, reply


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


def test_admitted_region_connects_only_from_its_jurisdiction(harness: CoreHarness) -> None:
    record = reply(admit(harness), RegionRecord)
    assert (record.state, record.jurisdiction) == (RegionState.ACTIVE, "DE/DE-HE/fra1")
    assert one(harness.open_session("eu", "FR/FR-IDF/par1"), Fail).error.reason is (
        Reason.PERMISSION_DENIED
    )
    assert all_of(harness.open_session("eu"), Reply)


def test_cordoned_region_keeps_runs_and_gets_no_new_ones(harness: CoreHarness) -> None:
    task = harness.run_task()
    record = reply(change(harness, RegionState.CORDONED), RegionRecord)
    assert (record.state_reason, record.state_actor) == ("maintenance", "root")
    waiting = harness.submit()
    harness.advance(5)
    harness.send_summary()
    assert not harness.place()
    assert (
        "needs an active region, has one that is cordoned"
        in present(harness.wait_of(waiting)).detail
    )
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


def test_timed_cordon_expires_across_restart(harness: CoreHarness) -> None:
    harness.connect()
    cordon_for(harness, 60_000)
    harness.advance(40)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED
    cordon_for(harness, 60_000)
    harness.advance(50)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED, (
        "the newest cordon applies"
    )
    harness.restart()
    harness.advance(11)
    record = harness.core.registry.records["eu"]
    assert (record.state, record.state_reason) == (RegionState.ACTIVE, "the cordon expired")
    assert record.until_ms == 0
    assert harness.core.deadline is None or harness.core.region_states.deadline is None


def test_permanent_cordon_replaces_timed_one(harness: CoreHarness) -> None:
    harness.connect()
    cordon_for(harness, 60_000)
    change(harness, RegionState.CORDONED)
    harness.advance(120)
    assert harness.core.registry.records["eu"].state is RegionState.CORDONED


def test_unknown_region_error_suggests_similar_name(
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
def test_offer_is_ignored_after_state_change(harness: CoreHarness, to: RegionState) -> None:
    harness.connect()
    task = harness.submit()
    harness.advance(0.001)
    [(_, requested)] = messages(harness.effects, OfferRequest)
    change(harness, to)
    harness.offer(requested)
    harness.advance(5)
    assert harness.state(task) is TaskState.PENDING


def test_cordon_survives_restart_and_reconnect(harness: CoreHarness) -> None:
    harness.connect()
    change(harness, RegionState.CORDONED)
    harness.restart()
    harness.connect()
    harness.submit()
    assert not harness.place()


def test_removed_region_is_disconnected_permanently(harness: CoreHarness) -> None:
    harness.connect()
    effects = change(harness, RegionState.REMOVED)
    assert one(effects, CloseSession).region == "eu"
    for rejection in (
        harness.open_session("eu"),
        admit(harness),
        change(harness, RegionState.ACTIVE),
    ):
        assert all_of(rejection, Fail)
    harness.restart()
    assert one(harness.open_session("eu"), Fail).error.reason is Reason.PERMISSION_DENIED


def test_late_messages_of_removed_region_are_ignored(harness: CoreHarness) -> None:
    harness.connect()
    change(harness, RegionState.REMOVED)
    harness.submit()
    assert harness.renew() == []
    assert harness.send_summary() == []
    assert not messages(harness.advance(5), OfferRequest)
    assert harness.core.registry.records["eu"].state is RegionState.REMOVED


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_run_of_removed_region_waits_for_fence(harness: CoreHarness, is_cancelled: bool) -> None:
    task = harness.run_task()
    change(harness, RegionState.REMOVED)
    harness.disconnect("eu")
    harness.advance(60)
    if is_cancelled:
        harness.cancel(task)
    wait = harness.core.explainer.wait_of(harness.task(task), harness.core.effects.now)
    assert wait is not None
    assert "task fence" in wait.next


def test_invalid_transition_lists_valid_ones(harness: CoreHarness) -> None:
    assert one(change(harness, RegionState.CORDONED), Fail).error.reason is Reason.NOT_FOUND
    admit(harness)
    problem = one(change(harness, RegionState.LEFT), Fail).error
    assert problem.reason is Reason.WRONG_STATE
    assert "CORDONED, DRAINING, REMOVED" in problem.remedy


@pytest.mark.parametrize("to", [RegionState.CORDONED, RegionState.ACTIVE])
def test_state_change_is_idempotent(harness: CoreHarness, to: RegionState) -> None:
    admit(harness)
    change(harness, to)
    assert reply(change(harness, to), RegionRecord).state is to
