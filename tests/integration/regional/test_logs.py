"""A real region receives logs from the real shipper of a node."""

import asyncio
import random
from contextlib import closing
from typing import Any

import grpc.aio
import pytest

from intertie.api.agent.v1.log_service_pb2 import AppendLogRequest, LogOffsets
from intertie.base.background import cancel_and_wait
from intertie.errors import IntertieError, Reason
from intertie.model.spec import TaskSpec
from intertie.model.task_logs import COMBINED, decode_spans, encode_spans
from intertie.transport.rpc_errors import error_from_rpc
from regional.data_plane import DataPlane
from serverlib.blobs.references import StorageClass
from serverlib.model.agent_session import StartRun
from serverlib.model.federation_session import ByteChunk, ReadBytes
from tests.support.node_logs import NodeLogs
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually

MIB = 1 << 20


async def start_run(harness: RegionHarness, spec: TaskSpec) -> StartRun:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    return agent.run_of(task).command


async def end_run(harness: RegionHarness, task: str, **fields: Any) -> None:
    harness.agents[0].end(task, **fields)
    updates = harness.federation.updates
    await eventually(lambda: task in updates and updates[task].outcome, what="the end")


def data_of(harness: RegionHarness) -> DataPlane:
    data = harness.applications[-1].data
    assert data is not None
    return data


async def read(harness: RegionHarness, task: str, since_ms: int = 0) -> list[ByteChunk]:
    request = ReadBytes(
        id=0,
        task=task,
        run=1,
        rank=0,
        stream=COMBINED,
        offset=0,
        limit=MIB,
        wait_ms=0,
        since_ms=since_ms,
    )
    return [chunk async for chunk in data_of(harness).reader.stream(request)]


async def text(harness: RegionHarness, task: str, since_ms: int = 0) -> bytes:
    return b"".join(chunk.data for chunk in await read(harness, task, since_ms))


async def test_output_arrives_without_a_reader_and_survives_restarts(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    command = await start_run(harness, spec)
    node = NodeLogs(harness)
    with closing(node.files(command)) as files:
        files.stdout.write(b"one ")
        shipping = asyncio.create_task(node.shipper().run(lambda: [command]))
        await eventually(lambda: text(harness, command.task), what="the first block")
        await cancel_and_wait(shipping)
        await harness.applications[0].stop()
        await harness.start()
        await eventually(lambda: data_of(harness).node_blobs.is_attached("n1"), what="the node")
        files.stderr.write(b"two ")
        files.stdout.write(b"three")
    await node.shipper().finish(command)
    await end_run(harness, command.task)
    assert await text(harness, command.task) == b"one two three"


async def test_a_long_log_loses_its_middle_and_frees_that_space(
    harness: RegionHarness, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("regional.logs.store.MAX_STORED_BYTES", 7 * MIB)
    command = await start_run(harness, spec)
    node = NodeLogs(harness)
    rng = random.Random(0)
    output = rng.randbytes(2 * MIB) * 2 + rng.randbytes(8 * MIB)  # Two segments share a blob.
    with closing(node.files(command)) as files:
        files.stdout.write(output)
    await node.shipper().finish(command)
    chunks = await read(harness, command.task)
    assert all(each.data == output[each.offset : each.next_offset] for each in chunks)
    assert (chunks[0].offset, chunks[-1].next_offset) == (0, len(output))
    (usage,) = data_of(harness).references.usage.values()
    assert 6 * MIB <= usage[StorageClass.RESULT] <= 7 * MIB


@pytest.mark.parametrize(
    ("project", "kind"), [("other", StorageClass.RESULT), ("eu", StorageClass.LAST_DISK)]
)
async def test_output_waits_on_the_node_while_the_region_is_full(
    harness: RegionHarness, spec: TaskSpec, project: str, kind: StorageClass
) -> None:
    harness.overrides["retention.max_bytes"] = "64MiB"
    command = await start_run(harness, spec)
    references = data_of(harness).references
    filler = references.new(project, "task", "results", kind)
    await references.add(filler, {"0" * 64: 64 * MIB})
    node = NodeLogs(harness)
    shipper = node.shipper()
    with closing(node.files(command)) as files:
        files.stdout.write(b"x" * 3 * MIB)

    async def is_refused() -> bool:
        try:
            await shipper.flush(command, 0)
        except IntertieError as exc:
            return "The store is full" in exc.message
        return False

    await eventually(is_refused, what="the reader learns why")
    assert await references.drop(filler), "a guest's output does not displace it"
    await shipper.finish(command)
    assert await text(harness, command.task) == b"x" * 3 * MIB


async def test_a_log_of_which_nothing_fitted_says_so_after_the_run(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    harness.overrides["retention.max_bytes"] = "64MiB"
    command = await start_run(harness, spec)
    references = data_of(harness).references
    filler = references.new("other", "task", "results", StorageClass.RESULT)
    await references.add(filler, {"0" * 64: 64 * MIB})
    node = NodeLogs(harness)
    with closing(node.files(command)) as files:
        files.stdout.write(b"x" * 3 * MIB)
    with pytest.raises(IntertieError, match="The store is full"):
        await node.shipper().flush(command, 0)
    await end_run(harness, command.task)
    assert (await text(harness, command.task)).endswith(b"or the region was full]\n")


async def test_wrong_clocks_are_corrected_and_bad_blocks_refused(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    command = await start_run(harness, spec)
    await harness.agent("n2")
    before_ms = harness.clock.now().utc_ms
    node_ms = before_ms - 3_600_000
    times = (node_ms - 600_000, node_ms - 900_000, node_ms, node_ms + (1 << 35))
    index = encode_spans((each, 1, False) for each in times)

    async def append(node: str = "n1", **changes: Any) -> Reason | None:
        fields = {"token": str(command.token), "stdout": b"abcd", "index": index, **changes}
        request = AppendLogRequest(task=command.task, now_ms=node_ms, **fields)
        try:
            await NodeLogs(harness, node).stub().AppendLog(request)
        except grpc.aio.AioRpcError as failure:
            return error_from_rpc(failure).reason
        return None

    assert await append("n2") is Reason.NOT_FOUND
    assert await append(token=str(command.token.next())) is Reason.NOT_FOUND
    assert await append(index=index[:-1]) is Reason.INVALID_FIELD
    assert await append(stdout=b"ab", stderr=b"cd") is Reason.INVALID_FIELD
    assert await append(start=LogOffsets(stdout=-1)) is Reason.INVALID_FIELD
    assert [await append(), await append()] == [None, None]
    (chunk,) = await read(harness, command.task)
    stored = [time_ms for time_ms, _, _ in decode_spans(chunk.index, 4)]
    assert stored[0] == stored[1] < before_ms <= stored[2] <= stored[3]
    assert stored[3] <= harness.clock.now().utc_ms
    assert await text(harness, command.task, before_ms) == b"cd"

    await end_run(harness, command.task)  # The last block never comes.
    assert (await text(harness, command.task, before_ms)).startswith(b"cd[intertie: the last")
