"""Removing a dead node frees its runs, and nothing runs twice if the node comes back."""

from collections.abc import Mapping
from typing import Any

import pytest

from intertie.base.codec import decoder, encode
from intertie.errors import Reason
from intertie.model.pool import NodeCapability
from intertie.model.spec import TaskSpec
from intertie.model.states import RunState
from regional.domain.events import RemoveNode
from regional.domain.nodes.removal import Removed
from serverlib.model.agent_session import AckRun, AgentLease, AgentWelcome, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Fail, Reply, Tick
from tests.support.regional import (
    Region,
    gpu_spec,
    gpus,
    message_types,
    sent,
)

KILL_FAILED = {Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}
LONG_MS = 80_000


def remove(region: Region, node: str = "n1") -> list[object]:
    event = RemoveNode(
        correlation_id=77, node=node, reason="it burnt down", request_id="r", request_digest="d"
    )
    return region.handle(event)


def _rows(region: Region, kind: str) -> list[object]:
    return [value for (k, _), value in region.rows.items() if k == kind]


def _facts(region: Region) -> list[Mapping[str, object]]:
    return [fact for fact in region.facts if fact.get("node") == "n1" and "incarnation" in fact]


@pytest.fixture
def capability() -> NodeCapability:
    return NodeCapability(
        cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", devices=gpus(1)
    )


@pytest.fixture
def removed(region: Region, capability: NodeCapability) -> tuple[Region, StartRun]:
    """A removed node whose `stay` run used the only device in the pool."""
    region.connect_federation()
    region.attach("n1", capability=capability)
    (start,) = sent(region.assign(gpu_spec(1))[1], StartRun)
    region.report_running("n1", start)
    region.detach("n1")
    region.advance_ms(LONG_MS)
    region.renew()
    remove(region)
    return region, start


def test_removal_reschedules_stay_runs(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(LONG_MS)
    connected.renew()
    assert sent(connected.handle(Tick()), StartRun) == [], "an outage does not move a stay run"
    out = remove(connected)
    assert [e.value for e in out if isinstance(e, Reply)] == [1]
    (retry,) = sent(out, StartRun, "n2")
    assert retry.token > start.token
    assert connected.run(task).attempts.excluded == (), "a reinstalled n1 may run it"


def test_returning_node_stops_its_old_run_before_getting_work(
    removed: tuple[Region, StartRun], capability: NodeCapability
) -> None:
    region, start = removed
    waiting, _ = region.assign(gpu_spec(1))
    out = region.attach("n1", capability=capability, runs=[start])
    assert [stop.token for stop in sent(out, StopRun, "n1")] == [start.token]
    assert sent(out, StartRun) == [], "no new work while the old run is alive"
    assert region.core.pool.nodes["n1"].free_devices() == []
    assert region.run(waiting).state is RunState.QUEUED
    out = region.report_ended("n1", start, exit_code=None, signal=9)
    assert [new.task for new in sent(out, StartRun, "n1")] == [waiting]
    assert _rows(region, "removed") == _rows(region, "unfenced") == []


def test_removal_admits_a_supervisor_with_another_journal(
    connected: Region, spec: TaskSpec
) -> None:
    connected.attach("n1", supervisor="journal-1/1")
    _, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.detach("n1")
    assert message_types(connected.attach("n1", supervisor="journal-2/1")) == []
    connected.attach("n2")
    assert len(sent(remove(connected), StartRun, "n2")) == 1
    assert len(sent(connected.attach("n1", supervisor="journal-2/1"), AgentWelcome)) == 1


def test_returning_node_is_probed_for_an_unlisted_run(
    removed: tuple[Region, StartRun], capability: NodeCapability
) -> None:
    region, start = removed
    region.assign(gpu_spec(1))
    out = region.attach("n1", capability=capability)
    assert [stop.token for stop in sent(out, StopRun, "n1")] == [start.token]
    assert sent(out, StartRun) == []
    out = region.report_ended("n1", start, exit_code=None, evidence={Evidence.LOST: "1"})
    assert len(sent(out, StartRun, "n1")) == 1


@pytest.mark.parametrize("restart", [{"boot": "b2"}, {"supervisor": "k2"}])
def test_restarted_removed_node_is_schedulable_at_once(
    removed: tuple[Region, StartRun], capability: NodeCapability, restart: dict[str, Any]
) -> None:
    region, _ = removed
    region.assign(gpu_spec(1))
    out = region.attach("n1", capability=capability, **restart)
    assert len(sent(out, StartRun, "n1")) == 1
    assert _rows(region, "removed") == _rows(region, "unfenced") == []


def test_removed_node_with_an_unkillable_run_needs_a_reboot(
    removed: tuple[Region, StartRun], capability: NodeCapability, spec: TaskSpec
) -> None:
    region, start = removed
    region.assign(spec)
    region.attach("n1", capability=capability, runs=[start])
    out = region.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert sent(out, AckRun) == [], "the node must keep its record"
    out = region.attach("n1", capability=capability, supervisor="k2")
    assert sent(out, StartRun) == [], "another supervisor proves nothing after a failed kill"
    out = region.attach("n1", capability=capability, supervisor="k3", boot="b2")
    assert len(sent(out, StartRun, "n1")) == 1


def test_returning_node_must_also_end_unknown_runs(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start)
    connected.detach("n1")
    remove(connected)
    connected.assign(spec)
    out = connected.attach("n1", runs=[start])
    assert sent(out, StartRun) == []
    assert len(sent(out, StopRun, "n1")) == 1
    assert len(sent(connected.report_ended("n1", start), StartRun, "n1")) == 1


def test_removal_survives_a_restart(
    removed: tuple[Region, StartRun], capability: NodeCapability
) -> None:
    region, start = removed
    (row,) = region.rows_of(Removed, "removed")
    assert decoder(Removed)(encode(row)) == row
    assert (row.node, row.incarnation, row.reason) == ("n1", "b1/k1", "it burnt down")
    region.restart()
    region.connect_federation()
    region.assign(gpu_spec(1))
    assert sent(region.attach("n1", capability=capability, runs=[start]), StartRun) == []
    assert len(sent(region.report_ended("n1", start, exit_code=None, signal=9), StartRun)) == 1


def test_removal_and_return_are_audited_without_runs(
    connected: Region,
) -> None:
    connected.detach("n1")
    remove(connected)
    assert _facts(connected) == [
        {"node": "n1", "removed": "it burnt down", "incarnation": "b1/k1", "runs": 0}
    ]
    connected.attach("n1", boot="b2")
    assert _facts(connected)[1:] == [{"node": "n1", "back": "b2/k1", "incarnation": "b1/k1"}]


def test_removal_can_be_repeated(
    removed: tuple[Region, StartRun],
) -> None:
    region, _ = removed
    assert [e.value for e in remove(region) if isinstance(e, Reply)] == [0]
    assert len(_rows(region, "unfenced")) == 1, "the unfenced placement is kept"


def test_connected_or_unknown_node_cannot_be_removed(connected: Region) -> None:
    reasons = [
        effect.error.reason
        for node in ("n1", "n9")
        for effect in remove(connected, node)
        if isinstance(effect, Fail)
    ]
    assert reasons == [Reason.WRONG_STATE, Reason.NOT_FOUND]


def test_lease_is_withheld_while_an_abandoned_run_could_start(
    connected: Region, spec: TaskSpec
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.detach("n1")
    remove(connected)
    connected.attach("n1", runs=[start], state=RunState.STARTING)
    assert not sent(connected.heartbeat("n1"), AgentLease)
    connected.report_ended("n1", start, exit_code=None, evidence={Evidence.SUPERSEDED: "1"})
    assert sent(connected.heartbeat("n1"), AgentLease)
