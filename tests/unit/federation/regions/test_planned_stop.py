"""Before a planned stop the leases of the regions are made longer, durably."""

from federation.domain.events import PlannedStop
from intertie.model.federation_session import LeaseGrant
from intertie.model.states import OnDisconnect, TaskState
from intertie.runtime.effects import Reply
from tests.support.federation import CoreHarness, make_spec, messages, one


def _stop(harness: CoreHarness) -> list[object]:
    return list(harness.handle(PlannedStop(correlation_id=5)))


def test_each_attached_region_gets_a_longer_lease_for_its_newest_renewal(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("us")
    harness.connect("cn")
    harness.renew("eu", seq=3)
    harness.renew("us", seq=7)
    harness.renew("cn", seq=9)
    harness.disconnect("cn")
    effects = _stop(harness)
    granted = {to: (grant.seq, grant.lease_ms) for to, grant in messages(effects, LeaseGrant)}
    assert granted == {"eu": (3, 40_000), "us": (7, 40_000)}
    assert one(effects, Reply).value == 2
    assert harness.rows["region", "eu"].lease_ms == 40_000
    kinds = [type(effect).__name__ for effect in effects]
    assert kinds.index("Write") < kinds.index("Send"), "durable before it leaves"


def test_a_replica_makes_leases_longer_only_while_the_shards_are_its_own(
    harness: CoreHarness,
) -> None:
    harness.connect()
    harness.core.effects.is_shared = True
    harness.renew()
    _stop(harness)
    kinds = [type(effect).__name__ for effect in _stop(harness)]
    assert "Write" not in kinds, "so long a lease was granted before: nothing is new"
    assert kinds.index("CheckOwnership") < kinds.index("Send"), "yet it leaves only with a commit"


def test_whoever_starts_next_waits_for_the_longer_lease(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    harness.renew()
    _stop(harness)
    harness.restart()
    harness.advance(40)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(2)
    assert harness.state(task) is TaskState.PENDING


def test_the_lease_is_as_long_as_ever_once_the_longer_one_is_over(harness: CoreHarness) -> None:
    harness.connect()
    harness.renew()
    _stop(harness)
    harness.restart()
    harness.connect()
    harness.advance(42)
    ((_, grant),) = messages(harness.renew(), LeaseGrant)
    assert grant.lease_ms == 20_000
    assert harness.rows["region", "eu"].lease_ms == 20_000
