"""A node on which different tasks fail is set aside; it gets no work until it is released (I12)."""

from typing import Any

from intertie.model.agent_session import StartRun
from intertie.model.federation_session import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.runtime.effects import Fail
from intertie.values import changed
from regional.domain.effects import Alarm
from regional.domain.events import QuarantineNode, ReleaseNode
from regional.domain.rows import QUARANTINED
from tests.support.regional import Ask, Region

BROKEN = {"staging": "the driver is gone"}


def _fails(region: Region, ask: Ask, spec: TaskSpec, name: str, node: str = "n1") -> list[object]:
    """A task fails on a node, and is closed."""
    task, out = region.assign(changed(spec, name=name), excluded=_others(region, node))
    (order,) = ask.sent(out, StartRun)
    region.runs_on(node, order)
    out = region.ends(node, order, exit_code=None, signal=9, evidence=BROKEN)
    assert region.run(task).result.outcome is Outcome.FAILED
    return list(out)


def _others(region: Region, node: str) -> tuple[str, ...]:
    return tuple(sorted(region.core.pool.nodes.keys() - {node}))


def _order(region: Region, kind: Any, node: str = "n1") -> list[object]:
    event = kind(
        correlation_id=1,
        node=node,
        reason="looked at",
        actor="olga",
        request_id="r",
        request_digest="d",
    )
    return list(region.do(event))


def _alarms(out: list[object]) -> list[str]:
    return [effect.kind for effect in out if isinstance(effect, Alarm)]


def _blamed(region: Region, ask: Ask, spec: TaskSpec) -> list[object]:
    out: list[object] = []
    for name in "abc":
        out += _fails(region, ask, spec, name)
    return out


def test_different_tasks_that_fail_on_one_node_set_it_aside(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    assert _alarms(_blamed(linked, ask, spec)) == ["node_quarantined"]
    row = linked.rows[QUARANTINED, "n1"]
    assert "3 different tasks" in row.reason
    assert any(fact.get("quarantined") == row.reason for fact in linked.facts)
    _, out = linked.assign(spec)
    assert not ask.sent(out, StartRun), "a node that is set aside gets no work (I12)"


def test_one_task_that_fails_again_blames_no_node(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    out: list[object] = []
    for _ in range(6):
        out += _fails(linked, ask, spec, "a")
    assert not _alarms(out)


def test_what_programs_do_wrong_blames_no_node(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    for name in "abcd":
        _, out = linked.assign(changed(spec, name=name))
        (order,) = ask.sent(out, StartRun)
        linked.runs_on("n1", order)
        assert not _alarms(linked.ends("n1", order, exit_code=1))


def test_a_success_clears_a_node(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    _fails(linked, ask, spec, "a")
    _fails(linked, ask, spec, "b")
    _, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    linked.ends("n1", order, exit_code=0)
    assert not _alarms(_fails(linked, ask, spec, "c"))


def test_tasks_that_fail_alike_on_two_nodes_blame_neither(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    linked.attach("n2")
    out: list[object] = []
    for name in "abcdef":
        for node in ("n1", "n2"):
            out += _fails(linked, ask, spec, name, node)
    # The first two were seen on one node only for a moment; three never were.
    assert not _alarms(out)


def test_only_a_part_of_the_pool_is_set_aside_by_itself(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    linked.attach("n2")
    _blamed(linked, ask, spec)
    out: list[object] = []
    for name in "xyz":
        out += _fails(linked, ask, spec, name, "n2")
    assert _alarms(out) == ["node_suspected"]
    assert (QUARANTINED, "n2") not in linked.rows


def test_a_node_stays_aside_over_its_return_and_a_restart_of_the_region(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _blamed(linked, ask, spec)
    linked.restart()
    linked.attach_upward()
    linked.attach("n1", boot="b2")
    assert not ask.sent(linked.assign(spec)[1], StartRun)


def test_an_operator_releases_a_node_and_what_waits_starts(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _blamed(linked, ask, spec)
    linked.assign(spec)
    out = _order(linked, ReleaseNode)
    assert len(ask.sent(out, StartRun)) == 1
    assert (QUARANTINED, "n1") not in linked.rows
    assert any(fact.get("released") == "looked at" for fact in linked.facts)
    assert not _alarms(_fails(linked, ask, spec, "d")), "it begins again"


def test_an_operator_sets_a_node_aside_and_what_runs_there_goes_on(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    _order(linked, QuarantineNode)
    assert linked.rows[QUARANTINED, "n1"].by == "olga"
    assert not ask.sent(linked.assign(spec)[1], StartRun)
    assert linked.run(task).state is RunState.RUNNING
    linked.ends("n1", order, exit_code=0)
    assert linked.run(task).result.outcome is Outcome.SUCCEEDED


def test_nobody_sets_aside_what_is_not_there(linked: Region) -> None:
    assert any(isinstance(e, Fail) for e in _order(linked, QuarantineNode, "n9"))


def test_a_failure_travels_with_its_signature_and_without_its_words(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    out = _fails(linked, ask, spec, "a")
    (update,) = ask.sent(out, RunUpdate)
    (failure,) = update.failures
    assert (failure.node, failure.failure_class) == ("n1", FailureClass.ENVIRONMENT)
    assert failure.signature.startswith("ENVIRONMENT signal 9 ")
    assert "driver" not in failure.signature
