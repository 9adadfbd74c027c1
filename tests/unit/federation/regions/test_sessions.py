"""A message is sent only on the session that it was meant for, and the welcome comes first."""

from collections.abc import Iterable, Iterator

import pytest

from federation.domain.effects import Send, SendAssignment
from federation.server.region.sessions import RegionSession, RegionSessions
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from serverlib.model.federation_session import (
    FederationHello,
    InventoryRequest,
    LeaseGrant,
    RegionHello,
)
from tests.support.federation import CoreHarness, all_of

WELCOME = FederationHello(replica="r1", software="0.1.0", protocol=1, generation=1)
GRANT = LeaseGrant(seq=1, lease_ms=1_000)


def hello(incarnation: str = "eu-1") -> RegionHello:
    return RegionHello(
        region="eu",
        incarnation=incarnation,
        jurisdiction="DE",
        software="0.1.0",
        protocol_min=1,
        protocol_max=1,
    )


@pytest.fixture
def sessions() -> RegionSessions:
    return RegionSessions()


async def sent(session: RegionSession) -> list[str]:
    """Close a session and return the kinds of its queued messages."""
    session.outbox.close()
    return [
        message.WhichOneof("message")
        async for batch in session.outbox.batches()
        for message in batch
    ]


async def test_message_for_old_session_is_dropped(
    sessions: RegionSessions,
) -> None:
    first = sessions.open(hello())
    assert sessions.send("eu", WELCOME, first.number)
    assert sessions.send("eu", GRANT, first.number)
    second = sessions.open(hello())
    assert not sessions.send("eu", GRANT, first.number)
    assert sessions.send("eu", WELCOME, second.number)
    assert sessions.send("eu", GRANT, second.number)
    assert await sent(second) == ["hello", "lease_grant"]


async def test_messages_before_welcome_are_dropped(sessions: RegionSessions) -> None:
    session = sessions.open(hello())
    assert not sessions.send("eu", GRANT)  # Log reads, for example, have no session number.
    assert not sessions.send("eu", GRANT, session.number)
    assert sessions.send("eu", WELCOME, session.number)
    assert sessions.send("eu", GRANT)
    assert await sent(session) == ["hello", "lease_grant"]


async def test_message_without_session_is_dropped(sessions: RegionSessions) -> None:
    assert not sessions.send("eu", GRANT)
    session = sessions.open(hello())
    sessions.send("eu", WELCOME, session.number)
    assert not sessions.send("eu", GRANT, 0)


def test_second_incarnation_is_rejected_while_first_is_connected(sessions: RegionSessions) -> None:
    sessions.open(hello())
    with pytest.raises(IntertieError) as caught:
        sessions.open(hello("eu-2"))
    assert caught.value.reason is Reason.SESSION_TAKEN


def numbers(effects: Iterable[object]) -> Iterator[int]:
    return (e.session for e in effects if isinstance(e, Send | SendAssignment))


def test_effects_carry_current_session_number(harness: CoreHarness) -> None:
    first = harness.connect()
    old = harness.sessions["eu"]
    assert set(numbers(first)) == {old}
    harness.submit()
    assert set(numbers(harness.place())) == {old}
    again = harness.connect()
    new = harness.sessions["eu"]
    assert new != old
    assert set(numbers(again)) == {new}
    welcome, requested, *_ = all_of(again, Send)
    assert isinstance(welcome.message, FederationHello)
    assert isinstance(requested.message, InventoryRequest)


def test_effect_for_disconnected_region_has_session_zero(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.disconnect()
    assert list(numbers(harness.cancel(task))) == [0]


async def test_regions_that_connect_together_share_one_broadcast_of_beacons(
    sessions: RegionSessions,
) -> None:
    opened = []
    for name in ("r1", "r2", "r3"):
        session = sessions.open(changed(hello(), region=name, beacon="b:1"))
        session.send(WELCOME)
        sessions.send_beacons(session)
        opened.append(session)
    batches = opened[0].outbox.batches()
    _, at_join = await anext(batches)
    (broadcast,) = await anext(batches)
    assert (len(at_join.beacons.beacons), len(broadcast.beacons.beacons)) == (1, 3)
    assert await sent(opened[0]) == []
