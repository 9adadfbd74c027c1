"""One node cannot stop its region (docs/operate/security.md, "A dishonest node")."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from federation.server.region import validation as federation
from intertie.base.values import changed, fields
from intertie.errors import IntertieError
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.health import DeviceError, DeviceReport
from intertie.model.pool import NodeCapability, Performance, Summary
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import FailureClass, RunState
from intertie.model.task import OutputTree, StoredFile
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.model.validate.limits import MAX_CPU
from regional.domain.effects import ToFederation, ToNode
from regional.domain.jobs.job import occupied_rate
from regional.domain.runs.usage import MAX_SKEW_MS
from regional.server.agent import validation
from regional.server.pool.messages import node_to_pb, run_to_pb
from serverlib.model.agent_session import (
    AgentHello,
    AgentRunUpdate,
    CheckpointOffer,
    CheckpointVerdict,
    Heartbeat,
    StartRun,
    UsageSample,
)
from serverlib.model.federation_session import RegionHello
from serverlib.runtime.effects import Tick
from serverlib.wire.agent import agent_message_from_pb, agent_message_to_pb, scheduler_message_to_pb
from serverlib.wire.counts import check_value_count
from serverlib.wire.federation_session import region_message_from_pb, region_message_to_pb
from tests.support.regional import (
    CAPABILITY,
    SITE,
    Region,
    gpu_spec,
    gpus,
    new_region,
    sent,
    task_name,
)

REGION_HELLO = RegionHello(
    region=SITE.region,
    incarnation="r1",
    jurisdiction=SITE.jurisdiction,
    software="1",
    protocol_min=1,
    protocol_max=1,
)
WHOLE_NODE = TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=CAPABILITY.cpu))
EXTREMES: dict[type, list[Any]] = {
    int: [*((1 << bits) - 1 for bits in (63, 62, 53, 50, 46, 43, 31, 21)), 1, 0, -1, -(1 << 63)],
    float: [float("nan"), float("inf"), 1e300, 1e5, 5e-324, 0.0, -1.0],
    str: ["", "²", "nan", "1.", "\x00", "9" * 256, "😀" * 256, "x" * 3_000],
    bool: [False, True],
}


def hello_of(capability: NodeCapability) -> AgentHello:
    region = new_region()
    region.attach("n1")
    return changed(region.core.pool.nodes["n1"].hello, capability=capability)


def is_accepted(message: Any, hello: AgentHello) -> bool:
    try:
        agent_message_from_pb(agent_message_to_pb(message))
    except (ValueError, IntertieError):
        return False
    try:
        if isinstance(message, AgentHello):
            peer = Identity(None, Role.NODE, None, "eu", "n1", "1", 0, 1 << 50)
            validation.check_hello(message, peer, SITE.jurisdiction)
        else:
            validation.check_message(message)
            validation.check_telemetry(message, hello)
    except IntertieError:
        return False
    return True


def check_output(region: Region, out: Sequence[object] = ()) -> Summary:
    """Check the messages, the rows and the operator's listings. Return the next summary."""
    out = [*out, *region.connect_federation()]
    for effect in out:
        if isinstance(effect, ToFederation):
            check_value_count(envelope := region_message_to_pb(effect.message))
            federation.check_message(region_message_from_pb(envelope), REGION_HELLO)
        elif isinstance(effect, ToNode):
            scheduler_message_to_pb(effect.message)
    msgspec.msgpack.encode(list(region.rows.values()))
    node_to_pb(region.core, region.core.pool.nodes["n1"])
    for run in region.live():
        run_to_pb(region.core, run)
    for record in region.records("run_end"):
        assert abs(record["start_ms"] - region.now.utc_ms) < 2 * MAX_SKEW_MS
    return sent(out, Summary)[-1]


def with_extreme(value: Any, rng: Any) -> Any:
    """Replace one field, at any depth."""
    if isinstance(value, msgspec.Struct):
        names = [each.name for each in fields(type(value)) if each.name not in ("task", "token")]
        name = rng.choice(names)
        return changed(value, **{name: with_extreme(getattr(value, name), rng)})
    if isinstance(value, tuple):
        return tuple(with_extreme(each, rng) for each in value)
    if isinstance(value, dict):
        return {key: with_extreme(each, rng) for key, each in value.items()}
    return rng.choice(EXTREMES.get(type(value), [value]))


def reports(start: StartRun, now_ms: int, exit_code: int) -> list[Any]:
    run: dict[str, Any] = {"task": start.task, "token": start.token}
    running = AgentRunUpdate(
        **run,
        state=RunState.RUNNING,
        started_ms=now_ms,
        conditions=(RunCondition(kind=ConditionKind.POSSIBLE_HANG, since_ms=now_ms),),
    )
    diagnosis = Diagnosis(
        failure_class=FailureClass.OOM_DEVICE, confidence=1.0, source=EvidenceSource.LOG, summary=""
    )
    files = (StoredFile(path="stdout", sha256="a" * 64, size=1),)
    ended = changed(running, state=RunState.ENDED, exit_code=exit_code, diagnosis=diagnosis)
    device = DeviceTelemetry(index=0, utilization=0.5, temperature=50.0, clock=1_000.0)
    telemetry = NodeTelemetry(devices=(device,), disk_capacity=1 << 62)
    span: dict[str, Any] = {"start_ms": now_ms, "end_ms": now_ms + 500, "boot_ms": 500}
    return [
        running,
        Heartbeat(seq=1, telemetry=telemetry),
        UsageSample(**run, **span, interval=1, cpu_used_ms=1, memory_peak=1),
        CheckpointOffer(**run, step=1, manifest="a" * 64, size=1, written_boot_ms=1),
        changed(ended, outputs=(OutputTree(sha256="a" * 64, size=1),), logs=files),
    ]


@settings(max_examples=15, deadline=None)
@given(st.randoms(use_true_random=True))
def test_valid_messages_of_a_node_give_valid_messages_of_its_region(rng: Any) -> None:
    honest = changed(
        CAPABILITY,
        devices=gpus(2),
        software={"cuda": "12.4", "driver": "550.54"},
        performance=(
            Performance(
                model="cpu", partition=0, tflops=0.1, memory_bandwidth=9.0, source="measured"
            ),
        ),
    )
    hello = hello_of(honest)
    assert is_accepted(hello, hello)
    for _ in range(rng.choice((2, 10, 60))):
        forged = changed(hello, capability=with_extreme(hello.capability, rng))
        hello = forged if is_accepted(forged, hello) else hello
    region = new_region()
    region.connect_federation()
    region.attach("n2", capability=honest)
    out = region.attach("n1", capability=hello.capability)
    spec = gpu_spec(1)
    out += region.assign(changed(spec, gang=Gang(nodes=2)))[1]
    out += region.assign(changed(spec, requires=("compute_capability>=7", "cuda_major>=12")))[1]
    out += region.assign(spec)[1]
    check_output(region, out)
    for node in ("n1", "n2"):
        for start in sent(out, StartRun, node):
            *earlier, last = reports(start, region.now.utc_ms, rng.choice((0, 1)))
            for message in (*earlier, last) if node == "n2" else earlier:
                forged = message
                for _ in range(12):
                    candidate = with_extreme(forged, rng)
                    forged = candidate if is_accepted(candidate, hello) else forged
                region.advance_ms(500)
                out += region.from_node(node, forged)
    for start in sent(out, StartRun, "n1"):
        out += region.report_ended("n1", start)
    check_output(region, out + region.handle(Tick()))


@pytest.mark.parametrize(
    ("limit", "fields_for"),
    [
        (MAX_CPU, lambda n: {"cpu": n}),
        (1 << 46, lambda n: {"memory": n}),
        (1 << 46, lambda n: {"devices": gpus(1, n)}),
        (32, lambda n: {"devices": tuple(changed(d, model=d.uuid) for d in gpus(n))}),
        (15, lambda n: {"probe_details": {str(i): "x" * (1 << 16) for i in range(n)}}),
    ],
)
def test_limits_of_a_capability(limit: int, fields_for: Any) -> None:
    for size in (limit, limit + 1):
        hello = hello_of(changed(CAPABILITY, **fields_for(size)))
        assert is_accepted(hello, hello) == (size == limit)


def test_the_cores_of_a_large_region_add_up(region: Region) -> None:
    for n in range(220):
        region.attach(f"n{n}", capability=changed(CAPABILITY, cpu=MAX_CPU, disk=(1 << 63) - 1))
    assert check_output(region).classes[0].free_cpu == 220 * MAX_CPU


@pytest.mark.parametrize(("nodes", "entries", "length"), [(32, 0, 0), (8, 256, 0), (1, 256, 256)])
def test_a_full_summary_keeps_the_ordinary_classes(
    connected: Region, nodes: int, entries: int, length: int
) -> None:
    software = {str(n): "x" * length for n in range(entries)}
    for n in range(nodes):
        devices = tuple(changed(d, model=f"{n}-{d.index}") for d in gpus(32))
        connected.attach(
            f"x{n}", capability=changed(CAPABILITY, software=software, devices=devices)
        )
    assert "" in {each.model for each in check_output(connected).classes}


def test_a_checkpoint_leaves_steps_for_the_next_node(connected: Region) -> None:
    task, out = connected.assign(WHOLE_NODE)
    out = connected.checkpoint("n1", sent(out, StartRun)[0], validation.MAX_STEP - 1)
    assert not sent(out, CheckpointVerdict)[0].committed
    assert connected.run(task).checkpoint is None


def test_a_run_counts_as_at_most_its_node_when_the_node_shrinks(connected: Region) -> None:
    request = connected.run(connected.assign(WHOLE_NODE)[0]).resources
    assert occupied_rate(request, [changed(CAPABILITY, disk=0, devices=gpus(8))]) == 8


@pytest.mark.parametrize("count", [128, 140])
def test_a_node_with_too_many_failed_devices_is_quarantined(region: Region, count: int) -> None:
    region.attach("n1", capability=changed(CAPABILITY, devices=gpus(count)))
    errors = (
        DeviceError(id=d.uuid, device=d.uuid, code="lost", message="", fatal=True)
        for d in gpus(count)
    )
    region.from_node("n1", DeviceReport(errors=tuple(errors)))
    assert len(region.core.pool.nodes["n1"].reliability.quarantined) == 128
    assert region.core.pool.nodes["n1"].quarantined == (count > 128)


def fail_all(region: Region, evidence: dict[str, str]) -> int:
    """Queue ten tasks, and fail each run that n1 gets. Return how many that were."""
    out = [effect for _ in range(10) for effect in region.assign(WHOLE_NODE, retries=0)[1]]
    count = 0
    while starts := sent(out, StartRun, "n1"):
        count += 1
        region.advance_ms(10)
        out = region.report_ended("n1", starts[0], exit_code=1, evidence=evidence)
    return count


@pytest.mark.parametrize(
    "evidence", ["residency", "internal", "staging", "staging_transient", "lost", "preempted"]
)
def test_a_node_that_fails_every_run_does_not_empty_the_queue(
    connected: Region, evidence: str
) -> None:
    connected.attach("n2")
    assert fail_all(connected, {evidence: "1"}) == 2
    out = []
    for _ in range(14):
        connected.advance_ms(5_000)
        out += connected.renew() + connected.heartbeat("n1") + connected.heartbeat("n2")
    assert sent(out, StartRun, "n1"), "it gets another chance"


def test_the_failures_of_a_project_do_not_close_a_node_to_others(connected: Region) -> None:
    connected.attach("n2")
    fail_all(connected, {"internal": "1"})
    _, out = connected.assign(WHOLE_NODE, task_name(999).replace("vision", "speech"))
    assert sent(out, StartRun, "n1")


def test_the_only_suitable_node_stays_in_use(connected: Region) -> None:
    assert fail_all(connected, {"internal": "1"}) == 10


def test_the_exit_code_of_a_task_does_not_count_against_its_node(connected: Region) -> None:
    connected.attach("n2")
    assert fail_all(connected, {}) == 9
