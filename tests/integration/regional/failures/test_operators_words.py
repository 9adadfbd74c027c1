"""Nodes set aside, vouched deaths and the guard, over the region's own server."""

import uuid
from typing import Any

import grpc.aio
import pytest

from intertie.api.federation.v1 import states_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.api.regional.v1.pool_service_pb2_grpc import PoolServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.spec import TaskSpec
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.tasks import spec_to_pb
from tests.support.regional_harness import Place
from tests.support.waiting import eventually


def _id(n: int) -> str:
    return str(uuid.UUID(int=n))


def _pool_of(place: Place) -> Any:
    channels = place.identity_channels("eu:operator/o1")
    return PoolServiceStub(channels.get(place.address, place.server_name))


async def _refused(call: Any) -> IntertieError:
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await call
    return error_from_rpc(failure.value)


async def test_a_node_is_set_aside_and_released(place: Place, spec: TaskSpec) -> None:
    await place.start()
    node = await place.agent()
    await place.attached()
    pool = _pool_of(place)
    asked = pb.QuarantineNodeRequest(name="nodes/n1", reason="smells", request_id=_id(1))
    aside = await pool.QuarantineNode(asked)
    assert aside.quarantine.reason == "smells"
    assert "operator/o1" in aside.quarantine.by
    made = await pool.CreateNativeTask(
        pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=_id(2))
    )
    assert made.state == states_pb2.RUN_STATE_QUEUED
    release = pb.ReleaseNodeRequest(name="nodes/n1", reason="cleaned", request_id=_id(3))
    released = await pool.ReleaseNode(release)
    assert not released.HasField("quarantine")
    await eventually(lambda: node.runs, what="the start of the run")
    missing = pb.QuarantineNodeRequest(name="nodes/n9", reason="smells", request_id=_id(4))
    assert (await _refused(pool.QuarantineNode(missing))).reason is Reason.NOT_FOUND


async def test_a_run_of_a_silent_node_is_fenced_by_an_operators_word(
    place: Place, spec: TaskSpec
) -> None:
    await place.start()
    node = await place.agent()
    await place.attached()
    pool = _pool_of(place)
    made = await pool.CreateNativeTask(
        pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=_id(1))
    )
    await eventually(lambda: node.runs, what="the start of the run")
    word = pb.FenceRunRequest(
        task=made.task, attestation="I pulled the plug myself", request_id=_id(2)
    )
    assert (await _refused(pool.FenceRun(word))).reason is Reason.WRONG_STATE
    await node.stop()

    async def silent() -> Any:
        shown = await pool.GetNode(pb.GetNodeRequest(name="nodes/n1"))
        return shown if shown.reachability == states_pb2.REACHABILITY_UNKNOWN else None

    shown = await eventually(silent, what="the node as UNKNOWN")
    assert "1 run waits" in shown.next
    (run,) = (await pool.ListRuns(pb.ListRunsRequest(live_only=True))).runs
    assert "vouches" in run.wait.next
    fenced = await pool.FenceRun(word)
    assert fenced.attestation.reason == "I pulled the plug myself"
    assert [failure.node for failure in fenced.failures] == ["n1"]
    assert (await pool.FenceRun(word)).attestation == fenced.attestation, "the same request once"


async def test_the_guard_is_shown_and_has_nothing_to_let_go(place: Place) -> None:
    await place.start()
    pool = _pool_of(place)
    assert not (await pool.GetCircuitBreaker(pb.GetCircuitBreakerRequest())).frozen
    word = pb.AcknowledgeCircuitBreakerRequest(reason="I looked", request_id=_id(1))
    assert (await _refused(pool.AcknowledgeCircuitBreaker(word))).reason is Reason.WRONG_STATE
