"""A store that was restored from an older copy only reads, until a person begins a generation."""

from typing import Any

import pytest

from federation.domain.effects import CloseSession, FederationAlarm, PublishMark
from federation.domain.events import EtcdObserved, SessionOpened
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from intertie.errors import Reason
from intertie.model.federation_session import FederationHello, HighWater, LeaseGrant, RegionHello
from intertie.model.states import Outcome, TaskState
from intertie.runtime.effects import CheckOwnership, Fail, Reply, Write
from intertie.values import changed
from tests.support.federation import CoreHarness, all_of, messages, one


def _mark(harness: CoreHarness, region: str = "eu") -> HighWater:
    """What a region is told with its next lease."""
    ((_, grant),) = messages(harness.renew(region), LeaseGrant)
    assert grant.high_water is not None
    return grant.high_water  # type: ignore[no-any-return]  # of a message


def _attach(harness: CoreHarness, mark: HighWater | None, region: str = "eu") -> list[object]:
    """A region attaches and shows a mark."""
    harness.open_session(region)  # numbers the link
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
def restored(harness: CoreHarness) -> tuple[Any, HighWater]:
    """A federation whose store was set back to before a mark that a region was given."""
    harness.run_task()
    old = dict(harness.rows)
    harness.advance(60)
    mark = _mark(harness)
    harness.rows = old
    harness.restart()
    return harness, mark


def test_a_mark_is_durable_in_the_commit_of_the_lease_that_tells_it(harness: CoreHarness) -> None:
    harness.connect()
    effects = harness.renew()
    kinds = [e.kind for e in all_of(effects, Write)]
    assert GENERATION in kinds
    mark = _mark(harness)
    assert harness.rows[GENERATION, GENERATION_KEY].mark_ms == mark.mark_ms
    assert GENERATION not in [e.kind for e in all_of(harness.renew(), Write)], "not each time"


def test_a_store_that_is_what_it_was_takes_its_regions_back(harness: CoreHarness) -> None:
    harness.connect()
    mark = _mark(harness)
    harness.restart()
    assert all_of(_attach(harness, mark), Reply)
    assert not harness.core.generations.read_only_reason


def test_a_store_behind_a_mark_refuses_the_region_and_alarms(
    restored: tuple[Any, HighWater],
) -> None:
    harness, mark = restored
    effects = _attach(harness, mark)
    assert one(effects, Fail).error.reason is Reason.STORE_BEHIND
    (alarm,) = all_of(effects, FederationAlarm)
    assert alarm.kind == "store_behind"


def test_a_store_that_is_behind_only_reads(restored: tuple[Any, HighWater]) -> None:
    harness, mark = restored
    harness.attach("us")
    effects = _attach(harness, mark)
    assert {e.region for e in all_of(effects, CloseSession)} >= {"us"}
    assert one(harness.create(), Fail).error.reason is Reason.STORE_BEHIND
    assert not all_of(harness.wait(86_400), Write)
    assert one(harness.hello("us"), Fail).error.reason is Reason.STORE_BEHIND
    assert harness.core.deadline is None


def test_the_next_generation_takes_regions_back_and_gives_epochs_beyond_all_before(
    restored: tuple[Any, HighWater],
) -> None:
    harness, mark = restored
    harness.rows[GENERATION, GENERATION_KEY] = next_generation(
        harness.rows.get((GENERATION, GENERATION_KEY)), 1, "olga", "disk died"
    )
    harness.restart()
    effects = _attach(harness, mark)
    assert all_of(effects, Reply)
    ((_, welcome),) = messages(effects, FederationHello)
    assert (welcome.generation, welcome.shard_epoch) == (2, 1)
    (task,) = harness.core.tasks.live.values()
    harness.summarise("eu")
    harness.end(task, Outcome.EVICTED)
    harness.place_after_backoff()
    after = harness.task(task)
    assert after.state is TaskState.ASSIGNED
    assert str(after.epoch) == "2-2"


def test_a_mark_that_was_never_given_halts_nothing(harness: CoreHarness) -> None:
    harness.connect()
    mark = _mark(harness)
    effects = _attach(harness, changed(mark, mark_ms=mark.mark_ms + 10**9))
    assert all_of(effects, Reply)
    assert [alarm.kind for alarm in all_of(effects, FederationAlarm)] == ["region_lies"]
    assert not harness.core.generations.read_only_reason


def test_a_mark_that_etcd_kept_is_as_good_as_that_of_a_region(
    restored: tuple[Any, HighWater],
) -> None:
    harness, mark = restored
    assert one(harness.release(EtcdObserved(mark=mark)), FederationAlarm).kind == "store_behind"
    assert one(harness.create(), Fail).error.reason is Reason.STORE_BEHIND


def test_what_a_client_asks_for_makes_a_mark_though_no_region_is_attached(
    harness: CoreHarness,
) -> None:
    kept = one(harness.create(), PublishMark).mark
    assert harness.rows[GENERATION, GENERATION_KEY].mark_ms == kept.mark_ms
    assert not all_of(harness.create(), PublishMark), "not each time"
    assert not harness.handle(EtcdObserved(mark=kept)), "it is our own"


def test_a_forged_mark_in_etcd_halts_nothing(harness: CoreHarness) -> None:
    forged = HighWater(generation=9, mark_ms=0, proof="x")
    assert one(harness.handle(EtcdObserved(mark=forged)), FederationAlarm).kind == "mark_forged"
    assert all_of(harness.create(), Reply)


def test_generations_are_counted_from_one() -> None:
    first = next_generation(None, 5, "olga", "r")
    assert (first.number, first.by, first.mark_ms) == (2, "olga", 5)
    assert next_generation(first, 9, "olga", "r").number == 3
    assert Generation().number == 1


def test_a_new_generation_is_beyond_one_that_the_copy_never_knew() -> None:
    kept = HighWater(generation=4, mark_ms=5)
    assert next_generation(None, 9, "olga", "an old copy again", kept).number == 5


def test_only_the_owner_of_a_shared_store_says_that_it_is_behind(
    restored: tuple[Any, HighWater],
) -> None:
    harness, mark = restored
    harness.core.effects.is_shared = True
    assert all_of(_attach(harness, mark), CheckOwnership), (
        "who was followed is fenced before its alarm"
    )
