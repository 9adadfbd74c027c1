"""The longest lease ever granted is durable: a restart with a shorter one waits for the old one."""

from typing import Any

import pytest

from federation.domain.effects import Send
from federation.domain.rows import REGION
from intertie.model.federation_session import InventoryEntry, LeaseGrant
from intertie.model.states import OnDisconnect, RunState, TaskState
from intertie.model.token import Token
from intertie.runtime.effects import CheckOwnership, Write
from intertie.values import changed
from tests.support.federation import CoreHarness, all_of, make_spec

MOVE = OnDisconnect.MOVE
LONG_MS, SHORT_MS = 20_000, 6_000


@pytest.fixture
def moving(harness: CoreHarness) -> Any:
    """A task that moves when its region is silent, under a lease of 20 s."""
    task = harness.run_task(make_spec(on_disconnect=MOVE, move_after=1_000))
    harness.renew()
    return task


def restart_with(harness: CoreHarness, lease_ms: int) -> None:
    harness.disconnect()
    harness.timing = changed(harness.timing, lease_ms=lease_ms)
    harness.restart()


def test_a_longer_lease_is_durable_before_it_is_granted(harness: CoreHarness) -> None:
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
    assert harness.rows[REGION, "eu"].lease_ms == LONG_MS


def test_a_renewal_by_the_same_lease_writes_nothing(harness: CoreHarness) -> None:
    harness.connect()
    harness.renew()
    assert not all_of(harness.renew(seq=2), Write)


def test_a_lease_is_granted_only_while_the_shards_are_ours(harness: CoreHarness) -> None:
    harness.connect()
    harness.core.effects.is_shared = True
    harness.renew()
    kinds = [type(effect) for effect in harness.renew(seq=2)]
    assert kinds.index(CheckOwnership) < kinds.index(Send), (
        "it leaves with a commit that a successor fences"
    )


def test_a_restart_with_a_shorter_lease_waits_for_the_longer_one(
    harness: CoreHarness, moving: Any
) -> None:
    restart_with(harness, SHORT_MS)
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_a_short_renewal_does_not_end_a_longer_lease_of_an_earlier_life(
    harness: CoreHarness, moving: Any
) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.renew()
    harness.disconnect()
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_a_second_restart_still_waits_for_the_longer_lease(
    harness: CoreHarness, moving: Any
) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.renew()
    restart_with(harness, SHORT_MS)
    harness.advance(LONG_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN


def test_the_longest_lease_shrinks_when_every_longer_one_is_over(
    harness: CoreHarness, moving: Any
) -> None:
    restart_with(harness, SHORT_MS)
    harness.connect()
    harness.advance(LONG_MS / 1000 + 1.1)
    harness.renew()
    assert harness.rows[REGION, "eu"].lease_ms == SHORT_MS
    restart_with(harness, SHORT_MS)
    harness.advance(SHORT_MS / 1000 + 1)
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(0.2)
    assert harness.state(moving) is TaskState.PENDING


def test_a_run_that_its_region_forgot_is_kept_until_the_longer_lease_is_over(
    harness: CoreHarness, moving: Any
) -> None:
    restart_with(harness, SHORT_MS)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(LONG_MS / 1000)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.advance(2)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.PENDING


def test_a_step_of_the_wall_clock_gives_up_no_run_that_its_region_forgot(
    harness: CoreHarness, moving: Any
) -> None:
    harness.disconnect()
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN
    harness.clock.step_utc(3_600)
    harness.send_inventory(harness.connect())
    assert harness.state(moving) is TaskState.UNKNOWN


def test_a_run_that_is_known_again_is_waited_for_anew_when_it_is_forgotten_once_more(
    harness: CoreHarness, moving: Any
) -> None:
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
