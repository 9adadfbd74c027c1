"""Leases are extended and stored before a planned stop."""

from federation.domain.events import PlannedStop
from federation.domain.membership.registry import RegionRecord
from intertie.model.states import OnDisconnect, TaskState
from serverlib.model.federation_session import LeaseGrant
from serverlib.runtime.effects import Reply
from tests.support.federation import CoreHarness, make_spec, messages, one


def _stop(harness: CoreHarness) -> list[object]:
    return list(harness.handle(PlannedStop(correlation_id=5)))


def test_planned_stop_extends_leases_of_connected_regions(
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
    assert harness.row("region", "eu", RegionRecord).lease_ms == 40_000
    kinds = [type(effect).__name__ for effect in effects]
    assert kinds.index("Write") < kinds.index("Send"), "stored before it is sent"


def test_lease_extension_requires_leadership(
    harness: CoreHarness,
) -> None:
    harness.connect()
    harness.core.effects.is_shared = True
    harness.renew()
    _stop(harness)
    kinds = [type(effect).__name__ for effect in _stop(harness)]
    assert "Write" not in kinds, "this lease length is already stored"
    assert kinds.index("CheckOwnership") < kinds.index("Send"), "leadership is still checked"


def test_next_leader_waits_for_extended_lease(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec(on_disconnect=OnDisconnect.MOVE))
    harness.renew()
    _stop(harness)
    harness.restart()
    harness.advance(40)
    assert harness.state(task) is TaskState.UNKNOWN
    harness.advance(2)
    assert harness.state(task) is TaskState.PENDING


def test_lease_returns_to_normal_after_extension_expires(harness: CoreHarness) -> None:
    harness.connect()
    harness.renew()
    _stop(harness)
    harness.restart()
    harness.connect()
    harness.advance(42)
    ((_, grant),) = messages(harness.renew(), LeaseGrant)
    assert grant.lease_ms == 20_000
    assert harness.row("region", "eu", RegionRecord).lease_ms == 20_000
