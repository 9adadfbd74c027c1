"""A restored store is read-only until an operator starts the next generation."""

import pytest

from federation.domain.effects import CloseSession, FederationAlarm, PublishMark
from federation.domain.events import ConfirmFederationRestore, EtcdObserved, SessionOpened
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.states import Outcome, TaskState
from serverlib.model.federation_session import (
    FederationHello,
    HighWater,
    LeaseGrant,
    RegionHello,
    ResyncPage,
)
from serverlib.runtime.effects import CheckOwnership, Fail, Reply, Write
from tests.support.federation import CoreHarness, all_of, messages, one


def _mark(harness: CoreHarness, region: str = "eu") -> HighWater:
    """Return the mark in the region's next lease."""
    ((_, grant),) = messages(harness.renew(region), LeaseGrant)
    assert grant.high_water is not None
    return grant.high_water


def _connect_with_mark(
    harness: CoreHarness, mark: HighWater | None, region: str = "eu"
) -> list[object]:
    """Open a session whose hello has the given mark."""
    harness.open_session(region)  # Allocates a session number.
    link = harness.sessions[region] = harness.sessions[region] + 100
    hello = RegionHello(
        region=region,
        incarnation=f"{region}-1",
        jurisdiction="DE/DE-HE/fra1",
        software="0.1.0",
        protocol_min=1,
        protocol_max=1,
        high_water=mark,
    )
    welcome = FederationHello(replica="r1", software="0.1.0", protocol=1, generation=1)
    return list(
        harness.handle(
            SessionOpened(correlation_id=link, session=link, hello=hello, welcome=welcome)
        )
    )


@pytest.fixture
def restored(harness: CoreHarness) -> tuple[CoreHarness, HighWater]:
    """A federation that was restored to a state before the returned mark."""
    harness.run_task()
    old = dict(harness.rows)
    harness.advance(60)
    mark = _mark(harness)
    harness.rows = old
    harness.restart()
    return harness, mark


def test_mark_is_stored_with_its_lease(harness: CoreHarness) -> None:
    harness.connect()
    effects = harness.renew()
    kinds = [e.kind for e in all_of(effects, Write)]
    assert GENERATION in kinds
    mark = _mark(harness)
    assert harness.row(GENERATION, GENERATION_KEY, Generation).mark_ms == mark.mark_ms
    assert GENERATION not in [e.kind for e in all_of(harness.renew(), Write)], "not each time"


def test_current_store_accepts_region_mark(harness: CoreHarness) -> None:
    harness.connect()
    mark = _mark(harness)
    harness.restart()
    assert all_of(_connect_with_mark(harness, mark), Reply)
    assert not harness.core.generations.read_only_reason


def test_newer_mark_rejects_region_and_raises_alarm(
    restored: tuple[CoreHarness, HighWater],
) -> None:
    harness, mark = restored
    effects = _connect_with_mark(harness, mark)
    assert one(effects, Fail).error.reason is Reason.STORE_BEHIND
    (alarm,) = all_of(effects, FederationAlarm)
    assert alarm.kind == "store_behind"


def test_restored_store_is_read_only(restored: tuple[CoreHarness, HighWater]) -> None:
    harness, mark = restored
    harness.connect("us")
    effects = _connect_with_mark(harness, mark)
    assert {e.region for e in all_of(effects, CloseSession)} >= {"us"}
    assert one(harness.create(), Fail).error.reason is Reason.STORE_BEHIND
    assert not all_of(harness.advance(86_400), Write)
    assert one(harness.open_session("us"), Fail).error.reason is Reason.STORE_BEHIND
    assert harness.core.deadline is None


def test_next_generation_accepts_regions_and_uses_higher_epochs(
    restored: tuple[CoreHarness, HighWater],
) -> None:
    harness, mark = restored
    harness.rows[GENERATION, GENERATION_KEY] = next_generation(
        harness.row(GENERATION, GENERATION_KEY, Generation), 1, "olga", "disk died"
    )
    harness.restart()
    effects = _connect_with_mark(harness, mark)
    assert all_of(effects, Reply)
    ((_, welcome),) = messages(effects, FederationHello)
    assert (welcome.generation, welcome.shard_epoch) == (2, 1)
    harness.receive(ResyncPage())
    (task,) = harness.core.tasks.live.values()
    harness.send_summary("eu")
    pause = harness.core.generations.current.pause
    harness.handle(ConfirmFederationRestore(correlation_id=9, pause=pause))
    harness.end(task, Outcome.EVICTED)
    harness.retry(task)
    harness.place_after_backoff()
    after = harness.task(task)
    assert after.state is TaskState.ASSIGNED
    assert str(after.epoch) == "2-2"


def test_forged_region_mark_only_raises_alarm(harness: CoreHarness) -> None:
    harness.connect()
    mark = _mark(harness)
    effects = _connect_with_mark(harness, changed(mark, mark_ms=mark.mark_ms + 10**9))
    assert all_of(effects, Reply)
    assert [alarm.kind for alarm in all_of(effects, FederationAlarm)] == ["region_mark_forged"]
    assert not harness.core.generations.read_only_reason


def test_mark_in_etcd_detects_restore(
    restored: tuple[CoreHarness, HighWater],
) -> None:
    harness, mark = restored
    assert one(harness.handle(EtcdObserved(mark=mark)), FederationAlarm).kind == "store_behind"
    assert one(harness.create(), Fail).error.reason is Reason.STORE_BEHIND


def test_client_request_advances_mark(
    harness: CoreHarness,
) -> None:
    published = one(harness.create(), PublishMark).mark
    assert harness.row(GENERATION, GENERATION_KEY, Generation).mark_ms == published.mark_ms
    assert not all_of(harness.create(), PublishMark), "not each time"
    assert not harness.handle(EtcdObserved(mark=published)), "it is our own"


def test_forged_etcd_mark_only_raises_alarm(harness: CoreHarness) -> None:
    forged = HighWater(generation=9, mark_ms=0, proof="x")
    assert one(harness.handle(EtcdObserved(mark=forged)), FederationAlarm).kind == "mark_forged"
    assert all_of(harness.create(), Reply)


def test_generations_count_from_one() -> None:
    first = next_generation(None, 5, "olga", "r")
    assert (first.number, first.by, first.mark_ms) == (2, "olga", 5)
    assert next_generation(first, 9, "olga", "r").number == 3
    assert Generation().number == 1


def test_next_generation_exceeds_published_mark() -> None:
    published = HighWater(generation=4, mark_ms=5)
    assert next_generation(None, 9, "olga", "an old copy again", published).number == 5


def test_restore_alarm_requires_leadership(
    restored: tuple[CoreHarness, HighWater],
) -> None:
    harness, mark = restored
    harness.core.effects.is_shared = True
    assert all_of(_connect_with_mark(harness, mark), CheckOwnership), (
        "a deposed leader raises no alarm"
    )
