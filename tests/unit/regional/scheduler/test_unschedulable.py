"""Queued runs that no node can take return to the federation."""

from intertie.model.run_update import RunUpdate
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    Region,
    sent,
)

LEASE_EXPIRY_MS = 40_000
PLAIN = TaskSpec(run=RunSpec(command=("true",)))


def _after(region: Region, ms: int) -> list[object]:
    region.advance_ms(ms)
    out: list[object] = region.handle(Tick())
    return out


def _ends(out: list[object]) -> list[Outcome | None]:
    return [u.outcome for u in sent(out, RunUpdate) if u.state is RunState.ENDED]


def test_run_that_excludes_all_suitable_nodes_is_rejected_at_once(region: Region) -> None:
    region.connect_federation()
    region.advance_ms(LEASE_EXPIRY_MS)
    region.attach("n1")
    _, out = region.assign(PLAIN, excluded=("n1",))
    out += _after(region, 3_000)
    assert _ends(out) == [Outcome.REJECTED]


def test_new_scheduler_waits_for_more_nodes_before_rejecting(region: Region) -> None:
    region.connect_federation()
    region.attach("n1")
    task, out = region.assign(PLAIN, excluded=("n1",))
    assert _ends(out + _after(region, 3_000)) == []
    region.attach("n2")
    assert region.run(task).node == "n2"


def test_run_without_any_node_is_evicted_after_one_lease(region: Region) -> None:
    region.connect_federation()
    task, _ = region.assign(PLAIN)
    assert _ends(_after(region, 3_000)) == []
    assert region.run(task).state is RunState.QUEUED
    assert _ends(_after(region, 40_000)) == [Outcome.EVICTED]
