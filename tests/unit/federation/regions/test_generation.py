"""A store that was restored from an older copy only reads, until a person begins a generation."""

from typing import Any

import pytest

from federation.domain.events import EtcdSeen, LinkUp
from federation.domain.regions.states import HangUp
from federation.domain.restore.generation import (
    GENERATION,
    ONLY,
    FederationAlarm,
    Generation,
    KeepMark,
    next_generation,
)
from intertie.errors import Reason
from intertie.model.federation_session import FederationHello, HighWater, LeaseGrant, RegionHello
from intertie.model.states import Outcome, TaskState
from intertie.runtime.effects import CheckOwnership, Fail, Reply, Write
from intertie.values import changed
from tests.support.federation import Room, one, sends, some


def _mark(room: Room, region: str = "eu") -> HighWater:
    """What a region is told with its next lease."""
    ((_, grant),) = sends(room.renew(region), LeaseGrant)
    assert grant.high_water is not None
    return grant.high_water  # type: ignore[no-any-return]  # of a message


def _attach(room: Room, mark: HighWater | None, region: str = "eu") -> list[object]:
    """A region attaches and shows a mark."""
    room.hello(region)  # numbers the link
    link = room._links[region] = room._links[region] + 100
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
    return list(room.give(LinkUp(correlation_id=link, link=link, hello=hello, welcome=welcome)))


@pytest.fixture
def restored(room: Room) -> tuple[Any, HighWater]:
    """A federation whose store was set back to before a mark that a region was given."""
    room.running()
    old = dict(room.rows)
    room.wait(60)
    mark = _mark(room)
    room.rows = old
    room.restart()
    return room, mark


def test_a_mark_is_durable_in_the_commit_of_the_lease_that_tells_it(room: Room) -> None:
    room.attach()
    effects = room.renew()
    kinds = [e.kind for e in some(effects, Write)]
    assert GENERATION in kinds
    mark = _mark(room)
    assert room.rows[GENERATION, ONLY].mark_ms == mark.mark_ms
    assert GENERATION not in [e.kind for e in some(room.renew(), Write)], "not each time"


def test_a_store_that_is_what_it_was_takes_its_regions_back(room: Room) -> None:
    room.attach()
    mark = _mark(room)
    room.restart()
    assert some(_attach(room, mark), Reply)
    assert not room.core.recovery.generations.behind


def test_a_store_behind_a_mark_refuses_the_region_and_alarms(
    restored: tuple[Any, HighWater],
) -> None:
    room, mark = restored
    effects = _attach(room, mark)
    assert one(effects, Fail).error.reason is Reason.STORE_BEHIND
    (alarm,) = some(effects, FederationAlarm)
    assert alarm.kind == "store_behind"


def test_a_store_that_is_behind_only_reads(restored: tuple[Any, HighWater]) -> None:
    room, mark = restored
    room.attach("us")
    effects = _attach(room, mark)
    assert {e.region for e in some(effects, HangUp)} >= {"us"}
    assert one(room.create(), Fail).error.reason is Reason.STORE_BEHIND
    assert not some(room.wait(86_400), Write)
    assert one(room.hello("us"), Fail).error.reason is Reason.STORE_BEHIND
    assert room.core.deadline is None


def test_the_next_generation_takes_regions_back_and_gives_epochs_beyond_all_before(
    restored: tuple[Any, HighWater],
) -> None:
    room, mark = restored
    room.rows[GENERATION, ONLY] = next_generation(
        room.rows.get((GENERATION, ONLY)), 1, "olga", "disk died"
    )
    room.restart()
    effects = _attach(room, mark)
    assert some(effects, Reply)
    ((_, welcome),) = sends(effects, FederationHello)
    assert (welcome.generation, welcome.shard_epoch) == (2, 1)
    (task,) = room.core.tasks.values()
    room.summarise("eu")
    room.end(task, Outcome.EVICTED)
    room.place_again()
    after = room.task(task)
    assert after.state is TaskState.ASSIGNED
    assert str(after.epoch) == "2-2"


def test_a_mark_that_was_never_given_halts_nothing(room: Room) -> None:
    room.attach()
    mark = _mark(room)
    effects = _attach(room, changed(mark, mark_ms=mark.mark_ms + 10**9))
    assert some(effects, Reply)
    assert [alarm.kind for alarm in some(effects, FederationAlarm)] == ["region_lies"]
    assert not room.core.recovery.generations.behind


def test_a_mark_that_etcd_kept_is_as_good_as_that_of_a_region(
    restored: tuple[Any, HighWater],
) -> None:
    room, mark = restored
    assert one(room.give(EtcdSeen(mark=mark)), FederationAlarm).kind == "store_behind"
    assert one(room.create(), Fail).error.reason is Reason.STORE_BEHIND


def test_what_a_client_asks_for_makes_a_mark_though_no_region_is_attached(room: Room) -> None:
    kept = one(room.create(), KeepMark).mark
    assert room.rows[GENERATION, ONLY].mark_ms == kept.mark_ms
    assert not some(room.create(), KeepMark), "not each time"
    assert not room.give(EtcdSeen(mark=kept)), "it is our own"


def test_a_forged_mark_in_etcd_halts_nothing(room: Room) -> None:
    forged = HighWater(generation=9, mark_ms=0, proof="x")
    assert one(room.give(EtcdSeen(mark=forged)), FederationAlarm).kind == "mark_forged"
    assert some(room.create(), Reply)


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
    room, mark = restored
    room.core.is_shared = True
    assert some(_attach(room, mark), CheckOwnership), "who was followed is fenced before its alarm"
