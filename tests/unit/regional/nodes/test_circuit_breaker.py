"""Rescheduling pauses when many nodes become unreachable at once."""

import pytest

from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.states import Outcome
from regional.domain.events import AcknowledgeCircuitBreaker
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Fail, Tick
from tests.support.regional import Region, move_spec, sent

NODES = ("n1", "n2", "n3", "n4", "n5")


def _changes(out: list[object]) -> list[bool]:
    return [effect.is_open for effect in out if isinstance(effect, CircuitBreakerChanged)]


@pytest.fixture
def busy(region: Region) -> tuple[Region, list[str]]:
    """Five nodes, each with one `move` run."""
    region.connect_federation()
    tasks = []
    for node in NODES:
        region.attach(node)
        others = tuple(n for n in NODES if n != node)
        task, out = region.assign(move_spec(), excluded=others)
        region.report_running(node, sent(out, StartRun)[0])
        region.heartbeat(node)
        tasks.append(task)
    return region, tasks


def _disconnect(region: Region, count: int) -> list[object]:
    """Disconnect `count` nodes, and advance the clock until after their leases expire."""
    for node in NODES[:count]:
        region.detach(node)
    out: list[object] = []
    for _ in range(9):
        region.advance_ms(1_000)
        region.renew()
        for node in NODES[count:]:
            region.heartbeat(node)
        out += region.handle(Tick())
    return out


def _count_lost(region: Region, tasks: list[str]) -> int:
    """Return how many of the runs ended as LOST."""
    return sum(region.run(task).result.outcome is Outcome.LOST for task in tasks)


def test_two_of_five_unreachable_nodes_lose_their_runs(busy: tuple[Region, list[str]]) -> None:
    region, tasks = busy
    assert not _changes(_disconnect(region, 2))
    assert _count_lost(region, tasks) == 2


def test_three_of_five_unreachable_nodes_open_the_breaker(busy: tuple[Region, list[str]]) -> None:
    region, tasks = busy
    assert _changes(_disconnect(region, 3)) == [True]
    assert _count_lost(region, tasks) == 0
    status = region.core.breaker.status()
    assert (status.unreachable, status.held) == (NODES[:3], 3)


def test_acknowledgement_releases_held_runs(busy: tuple[Region, list[str]]) -> None:
    region, tasks = busy
    _disconnect(region, 3)
    request = AcknowledgeCircuitBreaker(
        correlation_id=1, reason="the rack is off", actor="olga", request_id="r", request_digest="d"
    )
    assert _changes(region.handle(request)) == [False]
    region.handle(Tick())
    assert _count_lost(region, tasks) == 3
    assert any(isinstance(effect, Fail) for effect in region.handle(request))


def test_breaker_closes_when_half_of_the_nodes_return(busy: tuple[Region, list[str]]) -> None:
    region, tasks = busy
    _disconnect(region, 4)
    for node in NODES[:2]:
        region.attach(node)
    region.advance_ms(1_500)
    assert False in _changes(region.handle(Tick()))
    region.advance_ms(1_500)
    region.handle(Tick())
    assert _count_lost(region, tasks) == 2
