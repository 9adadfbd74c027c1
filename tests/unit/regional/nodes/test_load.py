"""What a node's telemetry changes in placement, offers and the summary."""

import math
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.pool import NodeCapability, Performance
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.model.validate import resource_requests
from regional.domain.events import CreateNative
from regional.server.agent.validation import check_telemetry
from serverlib.model.agent_session import Heartbeat, StartRun, StopRun
from serverlib.model.federation_session import Offer, OfferRequest
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, new_region, sent, task_name

GIB = 1 << 30
TWO_GPUS = changed(CAPABILITY, devices=gpus(2, 80 * GIB))


def _region(*nodes: str, capability: NodeCapability = TWO_GPUS) -> Region:
    region = new_region()
    region.connect_federation()
    for node in nodes:
        region.attach(node, capability=capability)
    return region


def _report(region: Region, node: str, *devices: dict[str, Any], **host: Any) -> list[object]:
    loads = tuple(DeviceTelemetry(index=i, **readings) for i, readings in enumerate(devices))
    return region.from_node(node, Heartbeat(seq=1, telemetry=NodeTelemetry(devices=loads, **host)))


def _saturate(region: Region, node: str, bandwidth: float = 0.9) -> None:
    _report(region, node, *[{"utilization": 0.7, "memory_bandwidth": bandwidth}] * 2)


def _offer(region: Region, spec: TaskSpec, count: int = 1) -> Offer:
    request = OfferRequest(
        id="o", resource_requests=resource_requests(spec), count=count, hold_ms=0
    )
    (offer,) = sent(region.from_federation(request), Offer)
    return offer


@pytest.mark.parametrize("use", [{"owner_memory": 79 * GIB}, {"owner_utilization": 0.6}])
def test_device_of_the_owner_is_not_free_until_the_owner_stops(use: dict[str, Any]) -> None:
    region = _region("n1")
    _report(region, "n1", use, {"owner_memory": 400 << 20, "owner_utilization": 0.05})
    assert [c.free_blocks for c in region.core.pool.classes()] == [{1: 1}]
    refused = _offer(region, gpu_spec(2))
    assert (refused.units, refused.variant) == (0, 0), "the refusal is temporary"
    assert "owner" in refused.refusal
    assert [s.devices for s in sent(region.assign(gpu_spec(1))[1], StartRun)] == [(1,)]
    assert not sent(region.assign(gpu_spec(1))[1], StartRun)
    assert [s.devices for s in sent(_report(region, "n1", {}, {}), StartRun)] == [(0,)]


@pytest.mark.parametrize("busy", ["n1", "n2"])
def test_saturated_node_is_used_last(busy: str) -> None:
    region = _region("n1", "n2")
    _saturate(region, busy)
    assert (_offer(region, gpu_spec(1), 4).units, _offer(region, gpu_spec(1)).saturated) == (2, "")
    for _ in range(2):
        assert region.run(region.assign(gpu_spec(1))[0]).node != busy
    assert _offer(region, gpu_spec(1)).saturated == f"saturated node {busy} (memory bandwidth)"
    last = region.run(region.assign(gpu_spec(1))[0])
    assert last.node == busy
    assert "no other node had space" in last.placement.reason


def test_saturation_ends_only_well_below_its_limit() -> None:
    region = _region("n1")
    states = []
    for bandwidth in (0.84, 0.86, 0.84, 0.78, 0.75, 0.84):
        _saturate(region, "n1", bandwidth)
        (node_class,) = region.core.pool.classes()
        states.append((node_class.saturated, bool(node_class.free_blocks)))
    assert states == [(0, True), (1, False), (1, False), (1, False), (0, True), (0, True)]


def test_full_utilization_is_not_saturation_but_host_pressure_is() -> None:
    region = _region("n1")
    _report(region, "n1", *[{"utilization": 1.0, "memory_bandwidth": 0.5}] * 2)
    assert not _offer(region, gpu_spec(1)).saturated
    _report(region, "n1", memory_pressure=0.5)
    assert "memory pressure" in _offer(region, gpu_spec(1)).saturated


def test_telemetry_is_not_stored() -> None:
    region = _region("n1")
    region.heartbeat("n1")
    rows = dict(region.rows)
    for bandwidth in (0.1, 0.9, 0.2):
        _saturate(region, "n1", bandwidth)
    assert region.rows == rows


@pytest.mark.parametrize(
    "devices",
    [
        [{"index": 0, "utilization": math.nan}],
        [{"index": 0, "memory_bandwidth": 90.0}],
        [{"index": 0, "temperature": math.inf}],
        [{"index": 0, "owner_memory": -1}],
        [{"index": 7}],
        [{"index": 0}, {"index": 0}],
    ],
)
def test_absurd_report_is_rejected(devices: list[dict[str, Any]]) -> None:
    hello = _region("n1").core.pool.nodes["n1"].hello
    telemetry = NodeTelemetry(devices=tuple(DeviceTelemetry(**each) for each in devices))
    with pytest.raises(IntertieError, match=r"telemetry\."):
        check_telemetry(Heartbeat(seq=1, telemetry=telemetry), hello)


def test_capability_selects_the_device_on_a_node_with_two_models() -> None:
    h100 = "NVIDIA H100 80GB HBM3"
    t4, fast = (changed(d, model=m) for d, m in zip(gpus(2), ("Tesla T4", h100), strict=True))
    measured = (Performance(h100, 0, 743, 1e5, "measured"),)
    region = _region("n1", capability=changed(CAPABILITY, devices=(t4, fast), performance=measured))

    def spec(**needs: Any) -> TaskSpec:
        resources = Resources(accelerators=Accelerators(count=1, **needs))
        return TaskSpec(run=RunSpec(command=("train",)), resources=resources)

    assert not _offer(region, spec(min_tflops=900)).units, "the measurement replaces the data sheet"
    assert not _offer(region, spec(min_memory_bandwidth=4000)).units, "but cannot exceed it"
    _, out = region.assign(spec(min_tflops=700, min_memory_bandwidth=3000))
    assert [start.devices for start in sent(out, StartRun)] == [(1,)]


def test_host_memory_of_the_owner_is_not_free() -> None:
    region = _region("n1")
    _report(region, "n1", owner_memory=CAPABILITY.memory)
    assert not sent(region.assign(gpu_spec(1))[1], StartRun)
    assert sent(_report(region, "n1"), StartRun)


@pytest.mark.parametrize(("isolation", "credit"), [("sandbox", 100), ("none", 0)])
def test_owners_process_reclaims_all_shares_of_only_its_device(isolation: str, credit: int) -> None:
    region = _region("n1", capability=changed(TWO_GPUS, isolation=isolation))
    whole = gpu_spec(1)
    half = changed(
        whole, resources=changed(whole.resources, accelerators=Accelerators(fraction=400))
    )
    starts = [sent(region.assign(spec)[1], StartRun)[0] for spec in (half, half, whole)]
    loads = [{"has_owner_process": index in starts[0].devices} for index in range(2)]

    stops = sent(_report(region, "n1", *loads) + _report(region, "n1", *loads), StopRun)

    expected = [(start.task, Outcome.RECLAIMED, start.reclaim_notice_ms) for start in starts[:2]]
    assert [(stop.task, stop.outcome, stop.notice_ms) for stop in stops] == expected
    for start in starts[:2]:
        intent = region.run(start.task).stop
        assert intent is not None
        assert intent.credit_percent == credit
        region.report_ended("n1", start)
    assert not sent(region.assign(half)[1], StartRun)


def test_a_pause_affects_only_guests(spec: TaskSpec) -> None:
    region = _region("n1", capability=CAPABILITY)
    guest, _ = region.assign(spec)
    assert [stop.task for stop in sent(_report(region, "n1", is_paused=True), StopRun)] == [guest]
    assert "owner" in _offer(region, spec).refusal
    native = CreateNative(
        correlation_id=1,
        task=task_name(99).replace("vision", "eu"),
        spec=spec,
        principal="op",
        request_id="n",
        request_digest="d",
    )
    assert [start.is_guest for start in sent(region.handle(native), StartRun)] == [False]
    assert not sent(_report(region, "n1", is_paused=True), StopRun)
    assert not sent(region.assign(spec)[1], StartRun)
    assert sent(_report(region, "n1"), StartRun)


def test_an_offline_task_avoids_a_node_without_network_namespaces(spec: TaskSpec) -> None:
    sandboxed = changed(CAPABILITY, isolation="sandbox")
    hardened = changed(sandboxed, sandbox_tags={"network_namespaces": "false"})
    offline = changed(spec, run=changed(spec.run, network="none"))
    assert _offer(_region("n1", capability=sandboxed), offline).units
    assert _offer(_region("n1", capability=hardened), spec).units
    assert not _offer(_region("n1", capability=hardened), offline).units
