"""Health scores, quarantine (I12), probation and the circuit breaker."""

import itertools
from collections.abc import Iterable
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.health import (
    CheckDevices,
    DeviceError,
    DeviceReport,
    HealthState,
)
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.telemetry import DeviceTelemetry, DiskProblem, NodeTelemetry
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.effects import Alarm
from regional.domain.events import QuarantineNode, ReleaseNode, RemoveNode
from regional.domain.health.store import Quarantined
from regional.domain.rows import QUARANTINED
from serverlib.model.agent_session import Heartbeat, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Fail, Tick
from tests.support.configs import region_site
from tests.support.regional import (
    CAPABILITY,
    SITE,
    Region,
    gpu_spec,
    gpus,
    sent,
    task_name,
)

BROKEN = {Evidence.STAGING: "the driver is gone"}
MINUTE_MS, DAY_MS = 60_000, 86_400_000
_NUMBERS = itertools.count(1_000)


def _fail_task(
    region: Region, spec: TaskSpec, name: str, node: str = "n1", project: str = "", **end: Any
) -> list[object]:
    """Run a task on a node and make it fail. By default, each name has its own project."""
    task = task_name(next(_NUMBERS)).replace("vision", project or f"team-{name}")
    _, out = region.assign(
        changed(spec, name=name), task, retries=0, excluded=_others(region, node)
    )
    (start,) = sent(out, StartRun)
    region.report_running(node, start)
    out = region.report_ended(
        node, start, **(end or {"exit_code": None, "signal": 9, "evidence": BROKEN})
    )
    assert region.run(task).result.outcome is Outcome.FAILED
    return list(out)


def _others(region: Region, node: str) -> tuple[str, ...]:
    return tuple(sorted(region.core.pool.nodes.keys() - {node}))


def _request(
    region: Region, kind: type[QuarantineNode | ReleaseNode], node: str = "n1", device: str = ""
) -> list[object]:
    event = kind(
        correlation_id=1,
        node=node,
        device=device,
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


def _state(region: Region, node: str = "n1", device: int = -1) -> HealthState:
    return region.core.health.store.status(region.core.pool.nodes[node])[device + 1].state


def _diagnosis(failure_class: FailureClass, source: EvidenceSource) -> Diagnosis:
    return Diagnosis(failure_class=failure_class, confidence=0.9, source=source, summary="text")


@pytest.mark.heavy
def test_long_run_needs_72_connected_hours_across_restarts(connected: Region) -> None:
    connected.stay_connected(hours=40)
    connected.advance_ms(100 * 3_600_000)
    connected.restart()
    connected.attach("n1")
    connected.stay_connected(hours=31)
    assert connected.core.pool.nodes["n1"].hardware.tags["long_run"] == "false"
    connected.stay_connected(hours=1)
    assert connected.core.pool.nodes["n1"].hardware.tags["long_run"] == "true"


@pytest.mark.heavy
def test_one_project_cannot_quarantine_a_node(connected: Region, spec: TaskSpec) -> None:
    connected.stay_connected(hours=72)
    connected.connect_federation()
    for name in "abcdefghijkl":
        assert not _alarms(_fail_task(connected, spec, name, project="mallory"))
    assert _state(connected) is HealthState.WATCH
    assert connected.core.pool.nodes["n1"].tags["long_run"] == "true"
    assert connected.core.health.store.region_score() == 1


def test_log_text_never_quarantines_a_node(connected: Region, spec: TaskSpec) -> None:
    forged = _diagnosis(FailureClass.HARDWARE, EvidenceSource.LOG)
    for name in "abcdef":
        assert not _alarms(_fail_task(connected, spec, name, exit_code=1, diagnosis=forged))
    assert _state(connected) is not HealthState.QUARANTINED


def test_unexplained_gang_failure_is_shared_once(connected: Region, spec: TaskSpec) -> None:
    nodes = ("n1", "n2", "n3", "n4")
    for node in nodes[1:]:
        connected.attach(node)
    _, out = connected.assign(changed(spec, gang=Gang(nodes=4)), retries=0)
    starts = {node: sent(out, StartRun, node)[0] for node in nodes}
    for node, start in starts.items():
        connected.report_running(node, start)
    for node, start in starts.items():
        connected.report_ended(node, start, exit_code=None, signal=9)
    records = connected.core.health.store.records
    assert [[i.weight for i in records[node].incidents] for node in nodes] == [[0.25]] * 4


def test_failure_that_a_task_can_cause_weighs_little(connected: Region, spec: TaskSpec) -> None:
    _, out = connected.assign(spec, retries=0)
    (start,) = sent(out, StartRun, "n1")
    connected.report_running("n1", start)
    diagnosis = _diagnosis(FailureClass.IO, EvidenceSource.LOG)
    connected.report_ended("n1", start, exit_code=1, diagnosis=diagnosis)
    assert [each.weight for each in connected.core.health.store.records["n1"].incidents] == [0.25]


def test_device_that_is_missing_after_a_restart_is_reported(connected: Region) -> None:
    for count in (3, 2, 2):
        connected.attach(capability=changed(CAPABILITY, devices=gpus(count)))
    (incident,) = connected.core.health.store.records["n1"].incidents
    assert incident.reason == "devices missing after a restart: 2"


def test_nodes_and_their_devices_are_expected_after_a_restart(connected: Region) -> None:
    connected.attach(capability=changed(CAPABILITY, devices=gpus(3)))
    for _ in range(2):
        connected.restart()
        assert connected.core.removal.absent_nodes() == ["n1"]
        connected.attach(capability=changed(CAPABILITY, devices=gpus(2)))
        assert connected.core.pool.nodes["n1"].missing_devices == [gpus(3)[2].uuid]
    connected.handle(
        ReleaseNode(
            correlation_id=1,
            node="n1",
            actor="ann",
            reason="sold",
            request_id="r1",
            request_digest="",
        )
    )
    assert not connected.core.pool.nodes["n1"].missing_devices
    connected.restart()
    connected.handle(
        RemoveNode(correlation_id=2, request_id="r2", request_digest="", node="n1", reason="sold")
    )
    connected.restart()
    assert not connected.core.removal.absent_nodes()


@pytest.mark.parametrize(
    "full", [NodeTelemetry(disk_capacity=1), NodeTelemetry(disk_problem=DiskProblem.NO_INODES)]
)
def test_a_run_waits_for_disk_space(connected: Region, spec: TaskSpec, full: NodeTelemetry) -> None:
    connected.from_node("n1", Heartbeat(seq=10, telemetry=full))
    assert not sent(connected.assign(spec)[1], StartRun)
    freed = Heartbeat(seq=11, telemetry=NodeTelemetry(disk_capacity=1 << 40))
    assert sent(connected.from_node("n1", freed), StartRun)


def test_quarantined_node_returns_on_probation(connected: Region, spec: TaskSpec) -> None:
    _fail_three_tasks(connected, spec)
    _wait(connected, 9 * MINUTE_MS)
    assert _state(connected) is HealthState.QUARANTINED
    _wait(connected, 2 * MINUTE_MS)
    assert _state(connected) is HealthState.PROBATION
    assert sent(connected.assign(spec)[1], StartRun)
    _wait(connected, 40 * DAY_MS)
    assert _state(connected) is HealthState.OK
    assert not connected.core.health.store.records


# --- devices -------------------------------------------------------------------------------------


def _attach(region: Region, node: str = "n1", devices: int = 4) -> None:
    region.attach(node, capability=changed(CAPABILITY, devices=gpus(devices)))


def _wait(region: Region, ms: int) -> list[object]:
    """Move the wall clock, then send heartbeats until the region has reviewed the pool."""
    region.base_ms += ms
    out: list[object] = []
    for _ in range(3):
        region.advance_ms(2_000)
        region.renew()
        out += [effect for node in region.sessions for effect in region.heartbeat(node)]
    return out


def _report(
    devices: Iterable[int], *, fatal: bool = True, code: str = "xid-79", at: int = 0
) -> DeviceReport:
    return DeviceReport(
        errors=tuple(
            DeviceError(
                id=f"{at}/{i}/{fatal}", device=f"u{i}", code=code, message=code, fatal=fatal
            )
            for i in devices
        )
    )


@pytest.fixture
def pool(region: Region) -> Region:
    region.connect_federation()
    _attach(region)
    return region


def _run_on_gpu(region: Region) -> tuple[str, StartRun]:
    task, out = region.assign(gpu_spec(1))
    (start,) = sent(out, StartRun)
    region.report_running("n1", start)
    return task, start


def test_fatal_error_quarantines_one_device_and_moves_its_run(pool: Region) -> None:
    (task, start), (other, _) = _run_on_gpu(pool), _run_on_gpu(pool)
    (stop,) = sent(pool.from_node("n1", _report(start.devices)), StopRun)
    assert (stop.task, stop.notice_ms) == (task, 0)
    assert _state(pool, device=start.devices[0]) is HealthState.QUARANTINED
    assert pool.run(other).state is RunState.RUNNING
    out = pool.report_ended("n1", start, exit_code=None, signal=9)
    assert sent(out, CheckDevices) == [CheckDevices(devices=(f"u{start.devices[0]}",))]
    (again,) = sent(out, StartRun, "n1")
    assert again.devices != start.devices
    (failure,) = pool.run(task).attempts.failures
    assert failure.diagnosis is not None
    assert (failure.failure_class, failure.diagnosis.is_verified) == (FailureClass.HARDWARE, True)
    assert len(pool.core.health.store.records["n1"].incidents) == 1


def test_degrading_error_gives_the_run_time_to_save(pool: Region) -> None:
    _, start = _run_on_gpu(pool)
    (stop,) = sent(pool.from_node("n1", _report(start.devices, fatal=False)), StopRun)
    assert stop.outcome is Outcome.EVICTED
    assert stop.notice_ms > 0
    (stop,) = sent(pool.from_node("n1", _report(start.devices)), StopRun)
    assert stop.notice_ms == 0, "a fatal error ends the grace period"


def test_device_quarantine_survives_a_restart_and_a_release_is_final(pool: Region) -> None:
    pool.from_node("n1", _report([0]))
    pool.restart()
    pool.connect_federation()
    _attach(pool)
    pool.from_node("n1", _report([0]))
    assert not sent(pool.assign(gpu_spec(4))[1], StartRun)
    assert sent(_request(pool, ReleaseNode, device="0"), StartRun)
    assert not sent(pool.from_node("n1", _report([0])), StopRun), "the error is not new"
    assert _state(pool, device=0) is HealthState.OK


def test_device_returns_only_after_its_time_and_a_check(pool: Region) -> None:
    passed = DeviceReport(passed=("u0",))
    pool.from_node("n1", _report([0]))
    pool.from_node("n1", passed)
    assert not sent(_wait(pool, 9 * MINUTE_MS), CheckDevices)
    assert sent(_wait(pool, 2 * MINUTE_MS), CheckDevices)
    assert _state(pool, device=0) is HealthState.QUARANTINED
    pool.from_node("n1", passed)
    assert _state(pool, device=0) is HealthState.PROBATION
    assert _run_on_gpu(pool)[1].devices != (0,), "a device on probation is used last"
    pool.from_node("n1", _report([0], at=1))
    assert not sent(_wait(pool, 35 * MINUTE_MS), CheckDevices), "the second one is longer"
    assert sent(_wait(pool, 6 * MINUTE_MS), CheckDevices)


def test_operator_quarantine_of_a_device_never_ends_by_itself(pool: Region) -> None:
    _request(pool, QuarantineNode, device="u2")
    assert not sent(_wait(pool, 9 * DAY_MS), CheckDevices)
    pool.from_node("n1", DeviceReport(passed=("u2",)))
    assert _state(pool, device=2) is HealthState.QUARANTINED
    assert any(isinstance(e, Fail) for e in _request(pool, QuarantineNode, device="7"))


def test_circuit_breaker_holds_mass_quarantine(pool: Region) -> None:
    for _ in range(4):
        _run_on_gpu(pool)
    out = pool.from_node("n1", _report(range(4)))
    assert _alarms(out) == ["device_quarantined"] * 2 + ["node_suspected"] * 2
    assert len(sent(out, StopRun)) == 2
    assert _state(pool, device=2) is HealthState.SUSPECT
    _request(pool, ReleaseNode, device="0")
    assert len(sent(_wait(pool, 0), StopRun)) == 1
    assert _state(pool, device=2) is HealthState.QUARANTINED
    pool.from_node("n1", _report([3], code="lost", at=1))
    assert _state(pool, device=3) is HealthState.QUARANTINED, "a lost device is of no use"


def test_long_tasks_get_the_reliable_node_and_routing_sees_the_score(pool: Region) -> None:
    pool.restart(site=changed(SITE, placement=PlacementPolicy(policy="best_fit")))
    pool.connect_federation()
    _attach(pool, devices=5)
    _run_on_gpu(pool)  # Packing alone would now fill n1.
    _attach(pool, "n2")
    _attach(pool, "n3", devices=5)
    pool.from_node("n1", _report([4]))
    pool.from_node("n3", _report([4]))
    pool.advance_ms(2_500)
    assert sent(pool.handle(Tick()), Summary)[-1].health < 1
    short, long = (changed(gpu_spec(1).run, timeout=ms) for ms in (MINUTE_MS, DAY_MS))
    assert sent(pool.assign(changed(gpu_spec(1), run=short))[1], StartRun, "n1")
    assert sent(pool.assign(changed(gpu_spec(1), run=long))[1], StartRun, "n2")
    gang = changed(gpu_spec(1), run=long, gang=Gang(nodes=2))
    assert sent(pool.assign(gang)[1], StartRun, "n2")


@pytest.mark.parametrize(
    ("readings", "word"),
    [
        ({"clock": 1_000}, "slower"),
        ({"temperature": 84}, "hotter"),
        ({"throttled": 0.6}, "throttled"),
        ({"temperature": 84, "power": 0.95}, ""),
        ({"clock": 300, "utilization": 0.1}, ""),
    ],
)
def test_device_is_compared_with_peers_at_equal_load(
    pool: Region, readings: dict[str, float], word: str
) -> None:
    usual = DeviceTelemetry(
        index=0, utilization=0.95, clock=1_700, temperature=62, throttled=0.0, power=0.7
    )
    devices = (changed(usual, **readings), *(changed(usual, index=i) for i in (1, 2, 3)))
    pool.from_node("n1", Heartbeat(seq=1, telemetry=NodeTelemetry(devices=devices)))
    for _ in range(5):
        _wait(pool, 0)
    reasons = [each.reason for each in pool.core.health.store.record("n1").incidents]
    assert [word in reason for reason in reasons] == [True] * bool(word)
    assert _state(pool, device=0) is (HealthState.WATCH if word else HealthState.OK)


@pytest.mark.parametrize(("share", "count"), [(0.5, 2), (0.75, 3)])
def test_operator_sets_how_many_devices_may_be_quarantined(
    region: Region, share: float, count: int
) -> None:
    region.restart(site=region_site(f"health.max_quarantined={share}"))
    region.connect_federation()
    _attach(region)
    assert _alarms(region.from_node("n1", _report(range(4)))).count("device_quarantined") == count
