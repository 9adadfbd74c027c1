"""The circuit breaker pauses rescheduling when many regions become unreachable at once."""

import pytest

from federation.domain.events import AcknowledgeCircuitBreaker, CreateDrain, EtcdObserved
from intertie.errors import Reason
from intertie.model.circuit_breaker import CircuitBreakerChanged, CircuitBreakerStatus
from intertie.model.spec import Placement, TaskSpec
from intertie.model.states import OnDisconnect, RegionState, TaskState
from intertie.model.task import Task
from serverlib.runtime.effects import Fail, Reply
from tests.support.federation import CoreHarness, make_spec, one

REGIONS = ("r1", "r2", "r3", "r4", "r5")
LEASE_EXPIRY_S = 21.1


def _acknowledge(harness: CoreHarness) -> list[object]:
    return harness.handle(
        AcknowledgeCircuitBreaker(correlation_id=7, reason="all burnt down", actor="olga")
    )


def _changes(effects: list[object]) -> list[bool]:
    return [effect.is_open for effect in effects if isinstance(effect, CircuitBreakerChanged)]


def _status(harness: CoreHarness) -> CircuitBreakerStatus:
    return harness.core.circuit_breaker.status()


def only(region: str) -> TaskSpec:
    """Return the spec of a `move` task that may run in one region only."""
    return make_spec(on_disconnect=OnDisconnect.MOVE, placement=Placement(only=(region,)))


@pytest.fixture
def placed(harness: CoreHarness) -> list[Task]:
    """A `move` task at each of five regions."""
    return [harness.run_task(only(region), region) for region in REGIONS]


def _states(harness: CoreHarness, tasks: list[Task]) -> list[TaskState]:
    return [harness.state(task) for task in tasks]


def _lose(harness: CoreHarness, count: int) -> None:
    for region in REGIONS:
        harness.renew(region)
    for region in REGIONS[:count]:
        harness.disconnect(region)


def test_breaker_stays_closed_for_two_of_five_regions(
    harness: CoreHarness, placed: list[Task]
) -> None:
    _lose(harness, 2)
    assert not _changes(harness.advance(LEASE_EXPIRY_S))
    assert _states(harness, placed[:2]) == [TaskState.PENDING] * 2


def test_region_that_has_left_is_not_unreachable(harness: CoreHarness, placed: list[Task]) -> None:
    harness.end(placed[4], region="r5")
    _lose(harness, 2)
    harness.handle(
        CreateDrain(correlation_id=1, region="r5", id="d", reason="r", actor="a", leave=True)
    )
    assert not _changes(harness.advance(LEASE_EXPIRY_S))
    assert harness.core.registry.records["r5"].state is RegionState.LEFT


def test_breaker_opens_for_three_of_five_regions(harness: CoreHarness, placed: list[Task]) -> None:
    _lose(harness, 3)
    assert _changes(harness.advance(LEASE_EXPIRY_S)) == [True]
    harness.advance(15)
    assert _states(harness, placed[:3]) == [TaskState.UNKNOWN] * 3
    status = _status(harness)
    assert status.reason == "3 of 5 became unreachable within one lease"
    assert (status.unreachable, status.held) == (REGIONS[:3], 3)
    harness.check_invariants()


def test_breaker_closes_when_half_reconnect(harness: CoreHarness, placed: list[Task]) -> None:
    _lose(harness, 4)
    harness.advance(LEASE_EXPIRY_S + 5)
    for region in REGIONS[:2]:
        harness.open_session(region)
    assert _changes(harness.advance(3)) == [False]
    assert _states(harness, placed[2:4]) == [TaskState.PENDING] * 2
    assert _states(harness, placed[:2]) == [TaskState.UNKNOWN] * 2, (
        "their inventories are still due"
    )


def test_acknowledgement_releases_all_runs(harness: CoreHarness, placed: list[Task]) -> None:
    _lose(harness, 5)
    harness.advance(LEASE_EXPIRY_S + 5)
    answer = _acknowledge(harness)
    assert one(answer, Reply).value == CircuitBreakerStatus()
    assert _changes(answer) == [False]
    harness.advance(2)
    assert _states(harness, placed) == [TaskState.PENDING] * 5


def test_acknowledging_closed_breaker_fails(harness: CoreHarness) -> None:
    assert one(_acknowledge(harness), Fail).error.reason is Reason.WRONG_STATE


def test_runs_are_released_slowly_after_two_leases(
    harness: CoreHarness, placed: list[Task]
) -> None:
    _lose(harness, 5)
    harness.advance(4 + 40 + 10)
    assert _states(harness, placed).count(TaskState.PENDING) == 0
    harness.advance(20)
    assert 0 < _states(harness, placed).count(TaskState.PENDING) < 3
    harness.advance(120)
    assert _states(harness, placed) == [TaskState.PENDING] * 5
    assert not _status(harness).is_open


def test_process_stall_opens_breaker_briefly(harness: CoreHarness, placed: list[Task]) -> None:
    _lose(harness, 1)
    harness.advance(5)
    harness.clock.advance_ns(30 * 10**9)
    assert True in _changes(harness.advance(0.1))
    assert harness.state(placed[0]) is TaskState.UNKNOWN
    harness.advance(10)
    assert harness.state(placed[0]) is TaskState.PENDING


@pytest.mark.parametrize(
    ("seen", "lost", "is_open"),
    [
        (EtcdObserved(is_reachable=False), 1, True),
        (EtcdObserved(has_session=False), 1, True),
        (EtcdObserved(), 1, False),
        (EtcdObserved(), 2, False),
    ],
    ids=["no-etcd", "no-session", "one-cut-off", "two-of-five-cut-off"],
)
def test_etcd_error_opens_breaker(
    harness: CoreHarness, placed: list[Task], seen: EtcdObserved, lost: int, is_open: bool
) -> None:
    harness.handle(seen)
    _lose(harness, lost)
    harness.advance(LEASE_EXPIRY_S)
    assert _status(harness).is_open is is_open
    assert (_states(harness, placed)[0] is TaskState.UNKNOWN) is is_open
    harness.handle(EtcdObserved())
    harness.advance(8)
    assert not _status(harness).is_open
    assert _states(harness, placed)[0] is TaskState.PENDING
