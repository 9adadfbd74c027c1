"""Before a planned stop the leases of the regions are made longer, durably."""

from federation.domain.regions.leases import PlannedStop
from intertie.model.federation_session import LeaseGrant
from intertie.model.states import OnDisconnect, TaskState
from intertie.runtime.effects import Reply
from tests.support.federation import Room, make_spec, one, sends


def _stop(room: Room) -> list[object]:
    return list(room.give(PlannedStop(correlation_id=5)))


def test_each_attached_region_gets_a_longer_lease_for_its_newest_renewal(room: Room) -> None:
    room.attach("eu")
    room.attach("us")
    room.attach("cn")
    room.renew("eu", seq=3)
    room.renew("us", seq=7)
    room.renew("cn", seq=9)
    room.lose("cn")
    effects = _stop(room)
    granted = {to: (grant.seq, grant.lease_ms) for to, grant in sends(effects, LeaseGrant)}
    assert granted == {"eu": (3, 40_000), "us": (7, 40_000)}
    assert one(effects, Reply).value == 2
    assert room.rows["region", "eu"].lease_ms == 40_000
    kinds = [type(effect).__name__ for effect in effects]
    assert kinds.index("Write") < kinds.index("Send"), "durable before it leaves"


def test_a_replica_makes_leases_longer_only_while_the_shards_are_its_own(room: Room) -> None:
    room.attach()
    room.core.is_shared = True
    room.renew()
    _stop(room)
    kinds = [type(effect).__name__ for effect in _stop(room)]
    assert "Write" not in kinds, "so long a lease was granted before: nothing is new"
    assert kinds.index("Hold") < kinds.index("Send"), "yet it leaves only with a commit"


def test_whoever_starts_next_waits_for_the_longer_lease(room: Room) -> None:
    task = room.running(make_spec(on_disconnect=OnDisconnect.MOVE))
    room.renew()
    _stop(room)
    room.restart()
    room.wait(40)
    assert room.state(task) is TaskState.UNKNOWN
    room.wait(2)
    assert room.state(task) is TaskState.PENDING


def test_the_lease_is_as_long_as_ever_once_the_longer_one_is_over(room: Room) -> None:
    room.attach()
    room.renew()
    _stop(room)
    room.restart()
    room.attach()
    room.wait(42)
    ((_, grant),) = sends(room.renew(), LeaseGrant)
    assert grant.lease_ms == 20_000
    assert room.rows["region", "eu"].lease_ms == 20_000
