"""PoolService: nodes, runs, native tasks and adjustments."""

import json
import uuid
from typing import Any

import pytest

from intertie.api.federation.v1 import states_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import Reason
from intertie.model.spec import FileRef, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.wire.tasks import spec_to_pb
from tests.support.federation_harness import refusal_of
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually


def _request_id(n: int = 1) -> str:
    return str(uuid.UUID(int=n))


def _native(spec: TaskSpec, n: int = 1) -> pb.CreateNativeTaskRequest:
    return pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=_request_id(n))


@pytest.mark.parametrize(
    "identity",
    ["eu:node/n1", "admin/root", "project/vision/ann", "billing/b1"],
)
async def test_only_the_operator_can_list_nodes(harness: RegionHarness, identity: str) -> None:
    await harness.start()
    refusal = await refusal_of(harness.pool(identity).ListNodes(pb.ListNodesRequest()))
    assert refusal.reason is Reason.PERMISSION_DENIED


async def test_nodes_are_paginated_and_show_free_resources(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    for node in ("n1", "n2", "n3"):
        await harness.agent(node)
    await harness.wait_connected()
    pool = harness.pool()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: harness.federation.ack(task), what="the answer")
    first = await pool.ListNodes(pb.ListNodesRequest(page_size=2))
    assert [node.name for node in first.nodes] == ["nodes/n1", "nodes/n2"]
    rest = await pool.ListNodes(pb.ListNodesRequest(page_size=2, page_token=first.next_page_token))
    assert [node.name for node in rest.nodes] == ["nodes/n3"]
    assert rest.next_page_token == ""
    busy = await pool.GetNode(pb.GetNodeRequest(name="nodes/n1"))
    assert (busy.runs, busy.free_cpu_millis) == (1, 3_000)
    assert busy.reachability == states_pb2.REACHABILITY_REACHABLE
    missing = await refusal_of(pool.GetNode(pb.GetNodeRequest(name="nodes/n9")))
    assert missing.reason is Reason.NOT_FOUND


async def test_altered_page_token_is_rejected(harness: RegionHarness) -> None:
    await harness.start()
    for node in ("n1", "n2"):
        await harness.agent(node)
    pool = harness.pool()
    token = (await pool.ListNodes(pb.ListNodesRequest(page_size=1))).next_page_token
    altered = token[:-2] + ("AA" if token[-2:] != "AA" else "BB")
    refusal = await refusal_of(pool.ListNodes(pb.ListNodesRequest(page_token=altered)))
    assert refusal.reason is Reason.TOKEN_INVALID
    other = await refusal_of(pool.ListRuns(pb.ListRunsRequest(page_token=token)))
    assert other.reason is Reason.TOKEN_INVALID


async def test_repeated_native_task_runs_once(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    agent = await harness.agent()
    pool = harness.pool()
    created = await pool.CreateNativeTask(_native(spec))
    again = await pool.CreateNativeTask(_native(spec))
    assert created.task == again.task
    assert created.native
    other = TaskSpec(run=RunSpec(command=("false",)))
    reused = await refusal_of(pool.CreateNativeTask(_native(other)))
    assert reused.reason is Reason.REQUEST_ID_REUSED
    await eventually(lambda: agent.runs, what="the start")
    agent.end(created.task)
    await eventually(lambda: not agent.runs, what="the end")
    (run,) = (await pool.ListRuns(pb.ListRunsRequest())).runs
    assert run.outcome == states_pb2.OUTCOME_SUCCEEDED
    assert run.exit_code == 0
    assert (await pool.ListRuns(pb.ListRunsRequest(live_only=True))).runs == []
    replay = await pool.CreateNativeTask(_native(spec))
    assert replay.outcome == states_pb2.OUTCOME_SUCCEEDED


async def test_native_task_with_a_credential_is_rejected(harness: RegionHarness) -> None:
    await harness.start()
    spec = TaskSpec(run=RunSpec(command=("x",), env={"HF_TOKEN": "hunter2"}))
    refusal = await refusal_of(harness.pool().CreateNativeTask(_native(spec)))
    assert "run.env.HF_TOKEN: looks like a credential" in refusal.message


async def test_native_task_with_missing_files_is_rejected(harness: RegionHarness) -> None:
    await harness.start()
    spec = TaskSpec(
        run=RunSpec(command=("x",), files=(FileRef(path="a.py", sha256="ab" * 32, size=3),))
    )
    refusal = await refusal_of(harness.pool().CreateNativeTask(_native(spec)))
    assert refusal.reason is Reason.INVALID_FIELD
    assert refusal.fields[0].field == "spec.run.files[0].sha256"


async def test_live_and_finished_runs_are_listed_newest_first(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    tasks = [harness.federation.assign("eu", spec).task for _ in range(3)]
    await eventually(lambda: len(agent.runs) == 3, what="three starts")
    agent.end(tasks[1])
    await eventually(lambda: len(agent.runs) == 2, what="one end")
    pool = harness.pool()

    async def listed() -> list[str]:
        names: list[str] = []
        token = ""
        while True:
            request = pb.ListRunsRequest(page_size=1, page_token=token)
            page = await pool.ListRuns(request)
            names += [run.task for run in page.runs]
            token = page.next_page_token
            if not token:
                return names

    assert await listed() == list(reversed(tasks))


async def test_evicted_guest_has_outcome_evicted(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    request = pb.EvictRunRequest(task=task, reason="maintenance", request_id=_request_id())
    run = await harness.pool().EvictRun(request)
    assert run.state in (states_pb2.RUN_STATE_STOPPING, states_pb2.RUN_STATE_ENDED)
    await eventually(
        lambda: harness.federation.updates[task].outcome is Outcome.EVICTED, what="the end"
    )
    missing = pb.EvictRunRequest(task=task, reason="again", request_id=_request_id(2))
    assert (await refusal_of(harness.pool().EvictRun(missing))).reason is Reason.NOT_FOUND


@pytest.mark.parametrize(
    "req",
    [
        pb.EvictRunRequest(task="nonsense", reason="x", request_id=_request_id()),
        pb.EvictRunRequest(task="", reason="x", request_id=_request_id()),
        pb.EvictRunRequest(reason="x", request_id="no-uuid"),
        pb.EvictRunRequest(reason="", request_id=_request_id()),
    ],
)
async def test_invalid_request_names_the_field(
    harness: RegionHarness, req: pb.EvictRunRequest
) -> None:
    await harness.start()
    refusal = await refusal_of(harness.pool().EvictRun(req))
    assert refusal.reason is Reason.INVALID_FIELD
    assert refusal.fields


async def test_usage_is_corrected_by_adjustment_records(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    agent.end(task)

    def records(kind: str) -> list[dict[str, Any]]:
        parsed = [json.loads(e) for e in harness.witness.mirror.get(harness.origin, [])]
        return [record for record in parsed if record["kind"] == kind]

    await eventually(lambda: records("run_end"), what="the log")
    usage = records("usage")[0]
    pool = harness.pool()
    too_long = pb.CreateAdjustmentRequest(
        seq=usage["seq"], quantity=-1, reason="x" * 513, request_id=_request_id(9)
    )
    assert (await refusal_of(pool.CreateAdjustment(too_long))).reason is Reason.INVALID_FIELD
    rids = []
    for n in (1, 2):
        request = pb.CreateAdjustmentRequest(
            seq=usage["seq"], quantity=-10 * n, reason="agreed", request_id=_request_id(n)
        )
        rids.append((await pool.CreateAdjustment(request)).rid)
        assert (await pool.CreateAdjustment(request)).rid == rids[-1]
    assert rids == [f"{usage['rid']}/adj/1", f"{usage['rid']}/adj/2"]
    await eventually(lambda: len(records("adjustment")) == 2, what="both in the log")
    for quantity in (-usage["quantity"], 10**15):  # The run is closed by now, or soon will be.
        wrong = pb.CreateAdjustmentRequest(
            seq=usage["seq"], quantity=quantity, reason="x", request_id=_request_id(7)
        )
        refused = await refusal_of(pool.CreateAdjustment(wrong))
        assert refused.reason is Reason.INVALID_FIELD
        assert "quantity" in str(refused)
    beyond = pb.CreateAdjustmentRequest(
        seq=10**6, quantity=1, reason="x", request_id=_request_id(8)
    )
    assert (await refusal_of(pool.CreateAdjustment(beyond))).reason is Reason.NOT_FOUND
    end = pb.CreateAdjustmentRequest(
        seq=records("run_end")[0]["seq"], quantity=1, reason="x", request_id=_request_id(9)
    )
    assert (await refusal_of(pool.CreateAdjustment(end))).reason is Reason.INVALID_FIELD
