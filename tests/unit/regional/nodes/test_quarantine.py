"""A node on which different tasks fail is quarantined until an operator releases it (I12)."""

from intertie.model.agent_session import StartRun
from intertie.model.federation_session import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.runtime.effects import Fail
from intertie.values import changed
from regional.domain.effects import Alarm
from regional.domain.events import QuarantineNode, ReleaseNode
from regional.domain.nodes.quarantine import Quarantined
from regional.domain.rows import QUARANTINED
from tests.support.regional import (
    Region,
    sent,
)

BROKEN = {"staging": "the driver is gone"}


def _fail_task(region: Region, spec: TaskSpec, name: str, node: str = "n1") -> list[object]:
    """Run a task on a node and make it fail."""
    task, out = region.assign(changed(spec, name=name), excluded=_others(region, node))
    (start,) = sent(out, StartRun)
    region.report_running(node, start)
    out = region.report_ended(node, start, exit_code=None, signal=9, evidence=BROKEN)
    assert region.run(task).result.outcome is Outcome.FAILED
    return list(out)


def _others(region: Region, node: str) -> tuple[str, ...]:
    return tuple(sorted(region.core.pool.nodes.keys() - {node}))


def _request(
    region: Region, kind: type[QuarantineNode | ReleaseNode], node: str = "n1"
) -> list[object]:
    event = kind(
        correlation_id=1,
        node=node,
        reason="looked at",
        actor="olga",
        request_id="r",
        request_digest="d",
    )
    return region.handle(event)


def _alarms(out: list[object]) -> list[str]:
    return [effect.kind for effect in out if isinstance(effect, Alarm)]


def _fail_three_tasks(region: Region, spec: TaskSpec) -> list[object]:
    out: list[object] = []
    for name in "abc":
        out += _fail_task(region, spec, name)
    return out


def test_failures_of_different_tasks_quarantine_the_node(connected: Region, spec: TaskSpec) -> None:
    assert _alarms(_fail_three_tasks(connected, spec)) == ["node_quarantined"]
    row = connected.row(Quarantined, QUARANTINED, "n1")
    assert "3 different tasks" in row.reason
    assert any(fact.get("quarantined") == row.reason for fact in connected.facts)
    _, out = connected.assign(spec)
    assert not sent(out, StartRun), "a quarantined node gets no work (I12)"


def test_repeated_failure_of_one_task_does_not_blame_the_node(
    connected: Region, spec: TaskSpec
) -> None:
    out: list[object] = []
    for _ in range(6):
        out += _fail_task(connected, spec, "a")
    assert not _alarms(out)


def test_program_errors_do_not_blame_the_node(connected: Region, spec: TaskSpec) -> None:
    for name in "abcd":
        _, out = connected.assign(changed(spec, name=name))
        (start,) = sent(out, StartRun)
        connected.report_running("n1", start)
        assert not _alarms(connected.report_ended("n1", start, exit_code=1))


def test_success_clears_the_failure_history(connected: Region, spec: TaskSpec) -> None:
    _fail_task(connected, spec, "a")
    _fail_task(connected, spec, "b")
    _, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=0)
    assert not _alarms(_fail_task(connected, spec, "c"))


def test_equal_failures_on_two_nodes_blame_neither(connected: Region, spec: TaskSpec) -> None:
    connected.attach("n2")
    out: list[object] = []
    for name in "abcdef":
        for node in ("n1", "n2"):
            out += _fail_task(connected, spec, name, node)
    # No node ever had three failures that the other one did not have too.
    assert not _alarms(out)


def test_automatic_quarantine_is_limited_to_part_of_the_pool(
    connected: Region, spec: TaskSpec
) -> None:
    connected.attach("n2")
    _fail_three_tasks(connected, spec)
    out: list[object] = []
    for name in "xyz":
        out += _fail_task(connected, spec, name, "n2")
    assert _alarms(out) == ["node_suspected"]
    assert (QUARANTINED, "n2") not in connected.rows


def test_quarantine_survives_reconnect_and_restart(connected: Region, spec: TaskSpec) -> None:
    _fail_three_tasks(connected, spec)
    connected.restart()
    connected.connect_federation()
    connected.attach("n1", boot="b2")
    assert not sent(connected.assign(spec)[1], StartRun)


def test_release_starts_queued_runs(connected: Region, spec: TaskSpec) -> None:
    _fail_three_tasks(connected, spec)
    connected.assign(spec)
    out = _request(connected, ReleaseNode)
    assert len(sent(out, StartRun)) == 1
    assert (QUARANTINED, "n1") not in connected.rows
    assert any(fact.get("released") == "looked at" for fact in connected.facts)
    assert not _alarms(_fail_task(connected, spec, "d")), "the failure history was cleared"


def test_manual_quarantine_keeps_running_runs(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    _request(connected, QuarantineNode)
    assert connected.row(Quarantined, QUARANTINED, "n1").by == "olga"
    assert not sent(connected.assign(spec)[1], StartRun)
    assert connected.run(task).state is RunState.RUNNING
    connected.report_ended("n1", start, exit_code=0)
    assert connected.run(task).result.outcome is Outcome.SUCCEEDED


def test_quarantine_of_an_unknown_node_fail_task(connected: Region) -> None:
    assert any(isinstance(e, Fail) for e in _request(connected, QuarantineNode, "n9"))


def test_failure_is_reported_with_a_signature_instead_of_its_output(
    connected: Region, spec: TaskSpec
) -> None:
    out = _fail_task(connected, spec, "a")
    (update,) = sent(out, RunUpdate)
    (failure,) = update.failures
    assert (failure.node, failure.failure_class) == ("n1", FailureClass.ENVIRONMENT)
    assert failure.signature.startswith("ENVIRONMENT signal 9 ")
    assert "driver" not in failure.signature
