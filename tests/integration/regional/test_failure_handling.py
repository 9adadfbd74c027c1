"""Quarantine, force-fencing and the circuit breaker, through PoolService."""

import uuid
from typing import Any

import pytest

from intertie.api.federation.v1 import states_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import Reason
from intertie.model.spec import TaskSpec
from intertie.wire.tasks import spec_to_pb
from tests.support.federation_harness import refusal_of
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually


def _id(n: int) -> str:
    return str(uuid.UUID(int=n))


async def test_node_is_quarantined_and_released(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    node = await harness.agent()
    await harness.wait_connected()
    pool = harness.pool()
    asked = pb.QuarantineNodeRequest(name="nodes/n1", reason="smells", request_id=_id(1))
    quarantined = await pool.QuarantineNode(asked)
    assert quarantined.quarantine.reason == "smells"
    assert "operator/o1" in quarantined.quarantine.by
    created = await pool.CreateNativeTask(
        pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=_id(2))
    )
    assert created.state == states_pb2.RUN_STATE_QUEUED
    release = pb.ReleaseNodeRequest(name="nodes/n1", reason="cleaned", request_id=_id(3))
    released = await pool.ReleaseNode(release)
    assert not released.HasField("quarantine")
    await eventually(lambda: node.runs, what="the start of the run")
    missing = pb.QuarantineNodeRequest(name="nodes/n9", reason="smells", request_id=_id(4))
    assert (await refusal_of(pool.QuarantineNode(missing))).reason is Reason.NOT_FOUND


@pytest.mark.short_leases
async def test_operator_can_force_fence_a_run_of_an_unreachable_node(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    node = await harness.agent()
    await harness.wait_connected()
    pool = harness.pool()
    created = await pool.CreateNativeTask(
        pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=_id(1))
    )
    await eventually(lambda: node.runs, what="the start of the run")
    attestation = pb.FenceRunRequest(
        task=created.task, attestation="I pulled the plug myself", request_id=_id(2)
    )
    assert (await refusal_of(pool.FenceRun(attestation))).reason is Reason.WRONG_STATE
    await node.stop()

    async def unknown_node() -> Any:
        node_state = await pool.GetNode(pb.GetNodeRequest(name="nodes/n1"))
        return node_state if node_state.reachability == states_pb2.REACHABILITY_UNKNOWN else None

    node_state = await eventually(unknown_node, what="the node as UNKNOWN")
    assert "1 run waits" in node_state.next

    async def run_names_the_remedy() -> bool:
        (run,) = (await pool.ListRuns(pb.ListRunsRequest(live_only=True))).runs
        return "attests" in run.wait.next

    # A node's state comes from memory, but a run is listed as it was last committed.
    await eventually(run_names_the_remedy, what="the run's reason to wait")
    fenced = await pool.FenceRun(attestation)
    assert fenced.attestation.reason == "I pulled the plug myself"
    assert [failure.node for failure in fenced.failures] == ["n1"]
    assert (await pool.FenceRun(attestation)).attestation == fenced.attestation, (
        "the same request once"
    )


async def test_closed_circuit_breaker_cannot_be_acknowledged(harness: RegionHarness) -> None:
    await harness.start()
    pool = harness.pool()
    assert not (await pool.GetCircuitBreaker(pb.GetCircuitBreakerRequest())).is_open
    attestation = pb.AcknowledgeCircuitBreakerRequest(reason="I looked", request_id=_id(1))
    assert (
        await refusal_of(pool.AcknowledgeCircuitBreaker(attestation))
    ).reason is Reason.WRONG_STATE
