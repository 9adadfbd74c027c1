"""What a region does when a node shuts down in order."""

import pytest

from intertie.base.values import changed
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.spec import CheckpointSpec, Gang, TaskSpec
from intertie.model.states import Outcome, RunState
from regional.domain.effects import RejectNode
from regional.domain.events import CreateNative, QuarantineNode
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.pilots import PilotStatus
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, sent, task_name

SHUTDOWN = PilotStatus(leaving="it is shutting down", notice_ms=70_000)
STOPPED = {Evidence.STOPPED: "1"}


def _start(region: Region, spec: TaskSpec) -> StartRun:
    (start,) = sent(region.assign(spec)[1], StartRun)
    region.report_running("n1", start)
    return start


def _is_released(out: list[object]) -> bool:
    return any(isinstance(effect, RejectNode) for effect in out)


def _stay_down(region: Region) -> list[object]:
    """Advance the clock until disconnected nodes are UNKNOWN."""
    out: list[object] = []
    for _ in range(region.core.timing.unknown_after_ms // 1_000 + 10):
        region.advance_ms(1_000)
        region.renew()
        out += region.handle(Tick())
    return out


def test_run_is_preempted_and_only_the_time_after_its_checkpoint_is_reclaimed(
    connected: Region, spec: TaskSpec
) -> None:
    start = _start(connected, spec)
    connected.advance_ms(1_000)
    assert not _is_released(connected.from_node("n1", SHUTDOWN))
    assert "is shutting down" in connected.core.monitor.next_action("n1")[0]
    connected.checkpoint("n1", start, step=1, at_ms=900)
    assert _is_released(connected.report_ended("n1", start, evidence=STOPPED))
    run = connected.run(start.task)
    assert (run.result.outcome, run.attempts.failures) == (Outcome.PREEMPTED, ())
    assert (run.billing.reclaimed_ms, run.billing.hardware_ms) == (100, 0)


def test_node_takes_no_work_until_its_next_agent_connects(
    connected: Region, spec: TaskSpec
) -> None:
    assert _is_released(connected.from_node("n1", SHUTDOWN))
    assert not sent(connected.assign(spec)[1], StartRun)
    connected.detach("n1")
    assert "was shut down" in connected.core.monitor.next_action("n1")[0]
    assert sent(connected.attach("n1", boot="b2", incarnation="a2"), StartRun)


def test_quarantine_outlasts_the_reboot(connected: Region, spec: TaskSpec) -> None:
    connected.handle(
        QuarantineNode(
            correlation_id=1,
            node="n1",
            reason="fan",
            actor="op",
            request_id="q",
            request_digest="d",
        )
    )
    connected.from_node("n1", SHUTDOWN)
    connected.detach("n1")
    connected.attach("n1", boot="b2", incarnation="a2")
    assert not sent(connected.assign(spec)[1], StartRun)


@pytest.mark.parametrize(("write_ms", "notice_ms"), [(40_000, 40_000), (300_000, 70_000)])
def test_notice_is_the_write_time_within_the_limit_of_the_node(
    connected: Region, spec: TaskSpec, write_ms: int, notice_ms: int
) -> None:
    _start(connected, spec)
    _start(connected, changed(spec, checkpoint=CheckpointSpec(write_time=write_ms)))
    stops = sent(connected.from_node("n1", SHUTDOWN), StopRun)
    assert [stop.notice_ms for stop in stops] == [connected.core.timing.notice_ms, notice_ms]


def test_all_ranks_of_a_gang_are_preempted_together(connected: Region, spec: TaskSpec) -> None:
    connected.attach("n2")
    connected.assign(changed(spec, gang=Gang(nodes=2)))
    out = connected.from_node("n1", SHUTDOWN)
    for node in ("n1", "n2"):
        assert [stop.outcome for stop in sent(out, StopRun, node)] == [Outcome.PREEMPTED]


def test_run_that_finished_first_keeps_its_result(connected: Region, spec: TaskSpec) -> None:
    start = _start(connected, spec)
    connected.from_node("n1", SHUTDOWN)
    connected.report_ended("n1", start)
    assert connected.run(start.task).result.outcome is Outcome.SUCCEEDED


@pytest.mark.parametrize("is_announced", [True, False])
def test_native_run_returns_to_the_queue_with_all_its_retries(
    connected: Region, spec: TaskSpec, is_announced: bool
) -> None:
    native = CreateNative(
        correlation_id=1,
        task=task_name(1).replace("vision", "eu"),
        spec=spec,
        principal="op",
        request_id="n",
        request_digest="d",
    )
    (start,) = sent(connected.handle(native), StartRun)
    retries = connected.run(start.task).attempts.retries_left
    if is_announced:
        connected.from_node("n1", SHUTDOWN)
    connected.report_ended("n1", start, evidence={**STOPPED, Evidence.PREEMPTED: "1"})
    run = connected.run(start.task)
    state = RunState.QUEUED if is_announced else RunState.STAGING
    assert (run.state, run.attempts.retries_left) == (state, retries)


def test_run_of_a_node_that_vanishes_during_its_drain_does_not_move(
    connected: Region, spec: TaskSpec
) -> None:
    start = _start(connected, spec)
    connected.from_node("n1", SHUTDOWN)
    connected.detach("n1")
    _stay_down(connected)
    assert connected.run(start.task).state is RunState.STOPPING
    connected.attach("n1", boot="b2", supervisor="k2", incarnation="a2")
    assert connected.run(start.task).result.outcome is Outcome.PREEMPTED


@pytest.mark.parametrize("is_orderly", [True, False])
def test_only_an_unannounced_reboot_counts_as_a_failure(region: Region, is_orderly: bool) -> None:
    region.connect_federation()
    nodes = ("n1", "n2", "n3", "n4", "n5")
    for node in nodes:
        region.attach(node)
    for node in nodes:
        if is_orderly:
            region.from_node(node, SHUTDOWN)
        region.detach(node)
    opened = any(isinstance(each, CircuitBreakerChanged) for each in _stay_down(region))
    region.attach("n1", boot="b2", incarnation="a2")
    has_incident = bool(region.core.health.store.record("n1").incidents)
    assert (opened, has_incident) == (not is_orderly, not is_orderly)
