"""Runs that wait where no node can take them go back to the federation."""

from intertie.model.federation_session import RunUpdate
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.runtime.effects import Tick
from tests.support.regional import Ask, Region

LEASE_OVER_MS = 40_000
PLAIN = TaskSpec(run=RunSpec(command=("true",)))


def _after(region: Region, ms: int) -> list[object]:
    region.pass_ms(ms)
    out: list[object] = region.do(Tick())
    return out


def _ends(ask: Ask, out: list[object]) -> list[Outcome | None]:
    return [u.outcome for u in ask.sent(out, RunUpdate) if u.state is RunState.ENDED]


def test_a_run_that_shuns_every_node_that_could_run_it_is_rejected_at_once(
    region: Region, ask: Ask
) -> None:
    region.attach_upward()
    region.pass_ms(LEASE_OVER_MS)
    region.attach("n1")
    _, out = region.assign(PLAIN, excluded=("n1",))
    out += _after(region, 3_000)
    assert _ends(ask, out) == [Outcome.REJECTED]


def test_after_its_start_a_region_waits_for_nodes_that_may_still_find_it(
    region: Region, ask: Ask
) -> None:
    region.attach_upward()
    region.attach("n1")
    task, out = region.assign(PLAIN, excluded=("n1",))
    assert _ends(ask, out + _after(region, 3_000)) == []
    region.attach("n2")
    assert region.run(task).node == "n2"


def test_a_run_without_any_node_is_sent_back_when_a_lease_has_passed(
    region: Region, ask: Ask
) -> None:
    region.attach_upward()
    task, _ = region.assign(PLAIN)
    assert _ends(ask, _after(region, 3_000)) == []
    assert region.run(task).state is RunState.QUEUED
    assert _ends(ask, _after(region, 40_000)) == [Outcome.EVICTED]
