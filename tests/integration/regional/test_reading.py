"""Reading logs, outputs and blobs through a region."""

from typing import Any

import grpc.aio
import pytest

from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.spec import FileRef, TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import CheckpointRef, StoredFile
from intertie.model.token import Epoch, Token
from intertie.transport.rpc_errors import error_from_rpc
from regional.adapters.run_reader import RunReader
from serverlib.model.agent_session import AgentByteChunk, AgentRead
from serverlib.model.federation_session import ReadBytes
from tests.support.fakes.agent import FakeAgent
from tests.support.regional_harness import RegionHarness
from tests.support.stored_trees import output_tree
from tests.support.waiting import eventually


def _read_request(task: str, **changes: Any) -> ReadBytes:
    fields = {
        "id": 0,
        "task": task,
        "run": 1,
        "rank": 0,
        "stream": "stdout",
        "offset": 0,
        "limit": 65_536,
        "wait_ms": 0,
        **changes,
    }
    return ReadBytes(**fields)


async def _running(
    harness: RegionHarness, spec: TaskSpec, *, started: bool = False
) -> tuple[FakeAgent, str]:
    if not started:
        await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    return agent, task


async def test_finished_logs_and_outputs_are_read_from_the_region(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    agent, task = await _running(harness, spec)
    log, output = (
        await harness.blobs(task).put(b"tail of the log"),
        await harness.blobs(task).put(b"result"),
    )
    tree, blobs = output_tree({"out/model.bin": b"result"})
    for data in blobs.values():
        await harness.blobs(task).put(data)
    head = await harness.blobs(task).put(b"begin")
    agent.end(
        task,
        logs=(
            StoredFile(path="stdout", sha256=log, size=15, start=100),
            StoredFile(path="stdout", sha256=head, size=5),
        ),
        outputs=(tree,),
    )
    await eventually(
        lambda: harness.federation.updates[task].outcome is Outcome.SUCCEEDED, what="end"
    )
    chunk = await harness.federation.read("eu", _read_request(task))
    assert (chunk.data, chunk.next_offset, chunk.final) == (b"begin", 5, False)
    chunk = await harness.federation.read("eu", _read_request(task, offset=5))
    assert (chunk.data, chunk.offset, chunk.final) == (b"tail of the log", 100, True)
    chunk = await harness.federation.read("eu", _read_request(task, offset=-3))
    assert (chunk.data, chunk.offset, chunk.final) == (b"log", 112, True)
    chunk = await harness.federation.read("eu", _read_request(task, offset=105, limit=2))
    assert (chunk.data, chunk.next_offset, chunk.final) == (b"of", 107, False)
    chunk = await harness.federation.read("eu", _read_request(task, offset=115))
    assert (chunk.data, chunk.final) == (b"", True)
    chunk = await harness.federation.read("eu", _read_request(task, stream="stderr"))
    assert (chunk.data, chunk.final) == (b"", True)
    chunk = await harness.federation.read("eu", _read_request(task, result_blob=output))
    assert (chunk.data, chunk.final) == (b"result", True)


async def test_failed_read_returns_its_reason(harness: RegionHarness, spec: TaskSpec) -> None:
    agent, task = await _running(harness, spec)
    read = harness.federation.read
    assert (await read("eu", _read_request(task, run=9))).error == Reason.NOT_FOUND
    assert (await read("eu", _read_request(task, result_blob="0" * 64))).error == Reason.NOT_FOUND
    assert (await read("eu", _read_request(task, stream="x"))).error == Reason.INVALID_FIELD
    assert (await read("eu", _read_request(task, limit=0))).error == Reason.INVALID_FIELD
    assert (await read("eu", _read_request("nonsense"))).error == Reason.INVALID_FIELD
    await agent.stop()
    assert (await read("eu", _read_request(task))).error == Reason.NODE_UNREACHABLE


async def test_run_that_ends_during_a_read_is_read_from_the_region(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    region = await harness.start()
    agent, task = await _running(harness, spec, started=True)
    log = await harness.blobs(task).put(b"all of it")
    reader = region.memberships.own.clients[0]._deps.reader
    assert isinstance(reader, RunReader)
    ask_node = reader._log_reader._read_from_node

    async def ask_too_late(node: str, read: AgentRead) -> AgentByteChunk:
        agent.end(task, logs=(StoredFile(path="stdout", sha256=log, size=9),))
        ended = harness.federation.updates
        await eventually(lambda: ended[task].outcome is Outcome.SUCCEEDED, what="end")
        gone: AgentByteChunk = await ask_node(node, read)
        return changed(gone, error=Reason.NOT_FOUND.value, error_message="not on this node")

    reader._log_reader._read_from_node = ask_too_late
    chunk = await harness.federation.read("eu", _read_request(task))
    assert (chunk.data, chunk.final, chunk.error) == (b"all of it", True, "")


async def test_run_that_has_not_reached_its_node_has_an_empty_log(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    region = await harness.start()
    agent = await harness.agent()
    agent.starts_runs = False
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: harness.federation.ack(task), what="the answer")
    reader = region.memberships.own.clients[0]._deps.reader
    assert isinstance(reader, RunReader)

    async def not_here(_node: str, read: AgentRead) -> AgentByteChunk:
        return AgentByteChunk(
            id=read.id,
            data=b"",
            offset=0,
            next_offset=0,
            final=False,
            error=Reason.NOT_FOUND.value,
            error_message="not on this node",
        )

    reader._log_reader._read_from_node = not_here
    chunk = await harness.federation.read("eu", _read_request(task))
    assert (chunk.data, chunk.final, chunk.error) == (b"", False, "")


async def test_queued_run_has_an_empty_log(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: harness.federation.ack(task), what="the answer")
    chunk = await harness.federation.read("eu", _read_request(task))
    assert (chunk.data, chunk.final, chunk.error) == (b"", False, "")


# --- blobs ---------------------------------------------------------------------------------------


async def test_only_the_files_of_a_run_are_fetched_from_the_federation(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    data = b"weights" * 100_000
    sha256, other = [await harness.federation_blobs.put(each) for each in (data, b"other")]
    files = (FileRef(path="weights", sha256=sha256, size=len(data)),)
    _, task = await _running(harness, changed(spec, run=changed(spec.run, files=files)))
    assert await harness.blobs(task).read(sha256) == data
    for blobs, digest in ((harness.blobs(task), other), (harness.blobs(task, run=2), sha256)):
        with pytest.raises(grpc.aio.AioRpcError) as failure:
            await blobs.read(digest)
        assert error_from_rpc(failure.value).reason is Reason.NOT_FOUND


async def test_only_nodes_and_operators_of_the_region_can_upload(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    _, task = await _running(harness, spec)

    async def upload(identity: str) -> str:
        return await harness.blobs(task, identity=identity).put(b"checkpoint")

    assert await upload("eu:node/n1") == await upload("eu:operator/o1")
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await upload("project/vision/ann")
    assert error_from_rpc(failure.value).reason is Reason.PERMISSION_DENIED
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await upload("us:node/n1")
    assert error_from_rpc(failure.value).reason is Reason.UNREACHABLE
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await upload("us:operator/o1")
    assert error_from_rpc(failure.value).reason is Reason.UNREACHABLE


async def test_checkpoint_of_an_assignment_does_not_open_the_blobs_of_the_region(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    agent, task = await _running(harness, spec)
    manifest = await harness.blobs(task).put(encode_manifest(Manifest(files=())))
    ref = CheckpointRef(
        step=1, manifest=manifest, size=0, token=Token(Epoch(1, 1), 1), committed_ms=1
    )
    task = harness.federation.assign("eu", spec, epoch=Epoch(1, 2), checkpoint=ref).task
    await eventually(lambda: len(agent.runs) == 2, what="the start")

    by_owner = _read_request(task, run=2, stream="", checkpoint_blob=manifest)
    assert (await harness.federation.read("eu", by_owner)).error == Reason.NOT_FOUND
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await harness.blobs(task, run=2).read(manifest, restores=True)
    assert error_from_rpc(raised.value).reason is Reason.NOT_FOUND
