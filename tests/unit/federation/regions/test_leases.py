"""The longest lease is stored, so a restart with a shorter lease still waits for the old one."""

import pytest

from federation.domain.effects import Send
from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import REGION
from intertie.base.values import changed
from intertie.model.states import OnDisconnect, RunState, TaskState
from intertie.model.task import Task
from intertie.model.token import Token
from serverlib.model.federation_session import InventoryEntry, LeaseGrant
from serverlib.runtime.effects import CheckOwnership, Write
from tests.support.federation import CoreHarness, all_of, make_spec

MOVE = OnDisconnect.MOVE
LONG_MS, SHORT_MS = 20_000, 6_000


@pytest.fixture
def moving(harness: CoreHarness) -> Task:
    """A running `move` task under a lease of 20 s."""
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=1_000))
    harness.renew()
    return task


def restart_with(harness: CoreHarness, lease_ms: int) -> None:
    harness.disconnect()
    harness.timing = changed(harness.timing, lease_ms=lease_ms)
    harness.restart()


def test_longer_lease_is_stored_before_it_is_sent(harness: CoreHarness) -> None:
    harness.connect()
    effects = harness.renew()
    writes = [i for i, e in enumerate(effects) if isinstance(e, Write) and e.kind == REGION]
    grants = [
        i
        for i, e in enumerate(effects)
        if isinstance(e, Send) and isinstance(e.message, LeaseGrant)
    ]
    assert (len(writes), len(grants)) == (1, 1)
    assert writes < grants
    assert harness.row(REGION, "eu", RegionRecord).lease_ms == LONG_MS


def test_unchanged_lease_writes_nothing(harness: CoreHarness) -> None:
    harness.connect()
    harness.renew()
    assert not all_of(harness.renew(seq=2), Write)


def test_lease_requires_leadership(harness: CoreHarness) -> None:
    harness.connect()
    harness.core.effects.is_shared = True
    harness.renew()
    kinds = [type(effect) for effect in harness.renew(seq=2)]
    assert kinds.index(CheckOwnership) < kinds.index(Send), "a newer leader fences the commit"


def test_restart_with_shorter_lease_waits_for_longer_one(
    harness: CoreHarness, moving: Task
) -> None:
    restart_with(harness, SHORT_MS)
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_short_renewal_does_not_shorten_earlier_lease(harness: CoreHarness, moving: Task) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.renew()
    harness.disconnect()
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_second_restart_still_waits_for_longer_lease(harness: CoreHarness, moving: Task) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.renew()
    restart_with(harness, SHORT_MS)
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN


def test_stored_lease_shrinks_after_longer_leases_expire(
    harness: CoreHarness, moving: Task
) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.advance(LONG_MS / 1000 + 1.1)
    harness.renew()
    assert harness.row(REGION, "eu", RegionRecord).lease_ms == SHORT_MS
    restart_with(harness, SHORT_MS)
    harness.advance(SHORT_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_missing_run_is_kept_until_longer_lease_expires(harness: CoreHarness, moving: Task) -> None:
    restart_with(harness, SHORT_MS)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(LONG_MS / 1000)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(2)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.PENDING


def test_wall_clock_step_does_not_expire_missing_run(harness: CoreHarness, moving: Task) -> None:
    harness.disconnect()
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.clock.step_utc(3_600)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN


def test_missing_timer_restarts_after_run_reappears(harness: CoreHarness, moving: Task) -> None:
    harness.disconnect()
    harness.send_inventory(harness.connect())
    known = InventoryEntry(
        task=str(moving.name), token=Token(moving.epoch, 1), state=RunState.RUNNING, revision=1
    )
    harness.send_inventory(harness.connect(), [known])
    assert harness.state(moving) is TaskState.RUNNING
    harness.advance(LONG_MS / 1000 + 2)
    harness.send_inventory(harness.connect())
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
