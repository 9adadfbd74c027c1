"""Many regions that fall silent at once move nothing: the fault may be ours."""

from typing import Any

import pytest

from federation.domain.events import EtcdSeen
from federation.domain.regions.circuit_breaker import AcknowledgeCircuitBreaker
from intertie.errors import Reason
from intertie.model.circuit_breaker import CircuitBreakerChanged, CircuitBreakerStatus
from intertie.model.spec import Placement
from intertie.model.states import OnDisconnect, TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Fail, Reply
from tests.support.federation import Room, make_spec, one

REGIONS = ("r1", "r2", "r3", "r4", "r5")
LEASE_OVER_S = 21.1


def _acknowledge(room: Room) -> Any:
    return room.give(
        AcknowledgeCircuitBreaker(correlation_id=7, reason="all burnt down", actor="olga")
    )


def _changes(effects: list[object]) -> list[bool]:
    return [effect.frozen for effect in effects if isinstance(effect, CircuitBreakerChanged)]


def _status(room: Room) -> CircuitBreakerStatus:
    return room.core.recovery.guard.status()  # type: ignore[no-any-return]  # of the core


@pytest.fixture
def only() -> Any:
    """A `move` task that runs at one region."""

    def make(region: str) -> Any:
        return make_spec(on_disconnect=OnDisconnect.MOVE, placement=Placement(only=(region,)))

    return make


@pytest.fixture
def placed(room: Room, only: Any) -> list[Task]:
    """A `move` task at each of five regions."""
    return [room.running(only(region), region) for region in REGIONS]


def _states(room: Room, tasks: list[Task]) -> list[TaskState]:
    return [room.state(task) for task in tasks]


def _lose(room: Room, count: int) -> None:
    for region in REGIONS:
        room.renew(region)
    for region in REGIONS[:count]:
        room.lose(region)


def test_two_of_five_silent_regions_move_after_their_lease(room: Room, placed: list[Task]) -> None:
    _lose(room, 2)
    assert not _changes(room.wait(LEASE_OVER_S))
    assert _states(room, placed[:2]) == [TaskState.PENDING] * 2


def test_three_of_five_silent_regions_move_nothing(room: Room, placed: list[Task]) -> None:
    _lose(room, 3)
    assert _changes(room.wait(LEASE_OVER_S)) == [True]
    room.wait(15)
    assert _states(room, placed[:3]) == [TaskState.UNKNOWN] * 3
    status = _status(room)
    assert status.reason == "3 of 5 fell silent within one lease"
    assert (status.unreachable, status.held) == (REGIONS[:3], 3)
    room.check()


def test_half_back_lets_the_rest_move(room: Room, placed: list[Task]) -> None:
    _lose(room, 4)
    room.wait(LEASE_OVER_S + 5)
    for region in REGIONS[:2]:
        room.hello(region)
    assert _changes(room.wait(3)) == [False]
    assert _states(room, placed[2:4]) == [TaskState.PENDING] * 2
    assert _states(room, placed[:2]) == [TaskState.UNKNOWN] * 2, "their digests say more"


def test_an_administrator_lets_all_move(room: Room, placed: list[Task]) -> None:
    _lose(room, 5)
    room.wait(LEASE_OVER_S + 5)
    answer = _acknowledge(room)
    assert one(answer, Reply).value == CircuitBreakerStatus()
    assert _changes(answer) == [False]
    room.wait(2)
    assert _states(room, placed) == [TaskState.PENDING] * 5


def test_nothing_to_acknowledge_is_said(room: Room) -> None:
    assert one(_acknowledge(room), Fail).error.reason is Reason.WRONG_STATE


def test_after_two_leases_they_move_one_hundredth_a_second(room: Room, placed: list[Task]) -> None:
    _lose(room, 5)
    room.wait(4 + 40 + 10)
    assert _states(room, placed).count(TaskState.PENDING) == 0
    room.wait(20)
    assert 0 < _states(room, placed).count(TaskState.PENDING) < 3
    room.wait(120)
    assert _states(room, placed) == [TaskState.PENDING] * 5
    assert not _status(room).frozen


def test_a_pause_of_our_own_moves_nothing_before_what_queued_is_heard(
    room: Room, placed: list[Task]
) -> None:
    _lose(room, 1)
    room.wait(5)
    room.clock.advance_ns(30 * 10**9)
    assert True in _changes(room.wait(0.1))
    assert room.state(placed[0]) is TaskState.UNKNOWN
    room.wait(10)
    assert room.state(placed[0]) is TaskState.PENDING


@pytest.mark.parametrize(
    ("seen", "lost", "is_frozen"),
    [
        (EtcdSeen(answers=False), 1, True),
        (EtcdSeen(has_session=False), 1, True),
        (EtcdSeen(), 1, False),
        (EtcdSeen(), 2, False),
    ],
    ids=["no-etcd", "no-session", "one-cut-off", "two-of-five-cut-off"],
)
def test_what_etcd_says_of_us_counts_as_a_fault_of_our_own(
    room: Room, placed: list[Task], seen: EtcdSeen, lost: int, is_frozen: bool
) -> None:
    room.give(seen)
    _lose(room, lost)
    room.wait(LEASE_OVER_S)
    assert _status(room).frozen is is_frozen
    assert (_states(room, placed)[0] is TaskState.UNKNOWN) is is_frozen
    room.give(EtcdSeen())
    room.wait(8)
    assert not _status(room).frozen
    assert _states(room, placed)[0] is TaskState.PENDING
