"""Many nodes that fall silent at once move nothing: the fault may be the region's own."""

from typing import Any

import pytest

from intertie.model.agent_session import StartRun
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.states import Outcome
from intertie.runtime.effects import Fail, Tick
from regional.domain.events import AcknowledgeCircuitBreaker
from tests.support.regional import Ask, Region

NODES = ("n1", "n2", "n3", "n4", "n5")


def _changes(out: list[object]) -> list[bool]:
    return [effect.is_open for effect in out if isinstance(effect, CircuitBreakerChanged)]


@pytest.fixture
def busy(region: Region, ask: Ask) -> tuple[Any, list[str]]:
    """Five nodes, each with a `move` run, and two that wait."""
    region.attach_upward()
    tasks = []
    for node in NODES:
        region.attach(node)
        others = tuple(n for n in NODES if n != node)
        task, out = region.assign(ask.moving(), excluded=others)
        region.runs_on(node, ask.sent(out, StartRun)[0])
        region.heartbeat(node)
        tasks.append(task)
    return region, tasks


def _silence(region: Region, count: int) -> list[object]:
    """So many nodes are silent until their leases are over, and a little longer."""
    for node in NODES[:count]:
        region.detach(node)
    out: list[object] = []
    for _ in range(9):
        region.pass_ms(1_000)
        region.renew()
        for node in NODES[count:]:
            region.heartbeat(node)
        out += region.do(Tick())
    return out


def _given_up(region: Region, tasks: list[str]) -> int:
    """How many runs were given up with their node."""
    return sum(region.run(task).result.outcome is Outcome.LOST for task in tasks)


def test_two_of_five_silent_nodes_lose_their_runs(busy: tuple[Any, list[str]]) -> None:
    region, tasks = busy
    assert not _changes(_silence(region, 2))
    assert _given_up(region, tasks) == 2


def test_three_of_five_silent_nodes_lose_nothing(busy: tuple[Any, list[str]]) -> None:
    region, tasks = busy
    assert _changes(_silence(region, 3)) == [True]
    assert _given_up(region, tasks) == 0
    status = region.core.guard.status()
    assert (status.unreachable, status.held) == (NODES[:3], 3)


def test_an_operator_lets_them_go(busy: tuple[Any, list[str]]) -> None:
    region, tasks = busy
    _silence(region, 3)
    word = AcknowledgeCircuitBreaker(
        correlation_id=1, reason="the rack is off", actor="olga", request_id="r", request_digest="d"
    )
    assert _changes(region.do(word)) == [False]
    region.do(Tick())
    assert _given_up(region, tasks) == 3
    assert any(isinstance(effect, Fail) for effect in region.do(word))


def test_half_back_ends_it(busy: tuple[Any, list[str]]) -> None:
    region, tasks = busy
    _silence(region, 4)
    for node in NODES[:2]:
        region.attach(node)
    region.pass_ms(1_500)
    assert False in _changes(region.do(Tick()))
    region.pass_ms(1_500)
    region.do(Tick())
    assert _given_up(region, tasks) == 2
