"""A small result arrives in one call, and the members of an array are read in one."""

from typing import Any

import grpc.aio
import pytest

from intertie.api.federation.v1.member_outputs_pb2 import ReadMemberOutputsResponse
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.arrays import member_id, new_array_id
from intertie.model.member_outputs import MAX_MEMBER_BYTES, MEMBERS_STREAM, MemberRead
from intertie.model.spec import Residency, TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import OutputTree
from intertie.transport.rpc_errors import error_from_rpc
from intertie.tree.sources import Bytes
from serverlib.model.federation_session import ByteChunk, ReadBytes
from tests.support.fakes.agent import FakeAgent
from tests.support.regional_harness import RegionHarness
from tests.support.stored_trees import output_tree
from tests.support.waiting import eventually


async def connected_agent(harness: RegionHarness) -> FakeAgent:
    agent = await harness.agent()
    await harness.wait_connected()
    return agent


async def start(harness: RegionHarness, agent: FakeAgent, spec: TaskSpec, task: str = "") -> str:
    task = harness.federation.assign("eu", spec, task=task).task
    await eventually(lambda: any(name == task for name, _ in agent.runs), what="the start")
    return task


async def end(harness: RegionHarness, agent: FakeAgent, task: str, tree: OutputTree) -> None:
    agent.end(task, outputs=(tree,))
    updates = harness.federation.updates
    await eventually(lambda: updates[task].outcome is Outcome.SUCCEEDED, what="the end")


async def run_member(
    harness: RegionHarness, agent: FakeAgent, spec: TaskSpec, name: str, files: dict[str, bytes]
) -> OutputTree:
    tree, blobs = output_tree(files)
    await start(harness, agent, spec, name)
    assert await harness.blobs(name).put_small_trees(blobs.values(), tree.sha256)
    await end(harness, agent, name, tree)
    return tree


async def read(harness: RegionHarness, task: str, **changes: Any) -> ByteChunk:
    request = ReadBytes(
        id=0, task=task, run=1, rank=0, stream="", offset=0, limit=512 << 10, wait_ms=0
    )
    return await harness.federation.read("eu", changed(request, **changes))


async def read_members(
    harness: RegionHarness, array: str, *members: MemberRead, **changes: Any
) -> list[set[bytes]]:
    chunk = await read(harness, array, stream=MEMBERS_STREAM, members=members, **changes)
    assert not chunk.error, chunk.error_message
    return [set(each.contents) for each in ReadMemberOutputsResponse.FromString(chunk.data).members]


async def test_an_acknowledged_result_survives_a_kill(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    process = await harness.spawn()
    agent = await connected_agent(harness)
    task = await start(harness, agent, spec)
    tree, blobs = output_tree({"result": b"42"})
    assert await harness.blobs(task).put_small_trees(blobs.values(), tree.sha256)
    await process.kill()

    await harness.spawn()
    await eventually(lambda: agent.is_attached, what="the agent")
    await end(harness, agent, task, tree)
    for sha256, content in blobs.items():
        assert (await read(harness, task, result_blob=sha256)).data == content


async def test_a_result_must_have_all_of_its_blobs(harness: RegionHarness, spec: TaskSpec) -> None:
    await harness.start()
    task = await start(harness, await connected_agent(harness), spec)
    tree, blobs = output_tree({"result": b"42"})
    del blobs[Bytes(b"42").sha256]
    with pytest.raises(grpc.aio.AioRpcError) as refusal:
        await harness.blobs(task).put_small_trees(blobs.values(), tree.sha256)
    assert error_from_rpc(refusal.value).reason is Reason.INVALID_FIELD


async def test_a_second_result_does_not_replace_the_first(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await connected_agent(harness)
    task = await start(harness, agent, spec)
    (first, first_blobs), (second, second_blobs) = (output_tree({"a": c}) for c in (b"1", b"2"))
    uploads = harness.blobs(task)
    assert await uploads.put_small_trees(first_blobs.values(), first.sha256)
    assert await uploads.put_small_trees(first_blobs.values(), first.sha256), "a repeated call"
    assert not await uploads.put_small_trees(second_blobs.values(), second.sha256)
    for content in second_blobs.values():
        await uploads.put(content)
    await end(harness, agent, task, second)
    assert (await read(harness, task, result_blob=Bytes(b"2").sha256)).data == b"2"
    unreported = await read(harness, task, result_blob=Bytes(b"1").sha256)
    assert unreported.error == Reason.NOT_FOUND


async def test_members_give_their_listings_and_the_files_that_are_asked_for(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await connected_agent(harness)
    array = new_array_id(harness.federation.new_task())
    large = bytes(MAX_MEMBER_BYTES)
    files = {"eval/metrics.json": b"{}", "other": b"other", "large": large}
    await run_member(harness, agent, spec, member_id(array, 3), files)
    listing = set(output_tree(files)[1].values()) - {large.join([b"{}", b"other"])}
    absent, member = MemberRead(index=0, run=1), MemberRead(index=3, run=1)

    assert await read_members(harness, array, absent, member) == [set(), listing]
    assert await read_members(harness, array, member, with_metrics=True) == [{*listing, b"{}"}]
    digests = (Bytes(b"other").sha256, Bytes(large).sha256)
    assert await read_members(harness, array, changed(member, files=digests)) == [{b"other"}]
    assert await read_members(harness, array, changed(member, run=2)) == [set()]


async def test_a_member_cannot_name_the_tree_of_another_task(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await connected_agent(harness)
    other = harness.federation.new_task()
    foreign = await run_member(harness, agent, spec, other, {"metrics.json": b"private"})
    array = new_array_id(harness.federation.new_task())
    await end(harness, agent, await start(harness, agent, spec, member_id(array, 0)), foreign)
    member = MemberRead(index=0, run=1)
    assert await read_members(harness, array, member, with_metrics=True) == [set()]


async def test_the_members_of_a_restricted_array_stay_in_their_area(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await connected_agent(harness)
    array = new_array_id(harness.federation.new_task())
    restricted = changed(spec, residency=Residency(within=("DE",)))
    await run_member(harness, agent, restricted, member_id(array, 0), {"metrics.json": b"{}"})
    member = MemberRead(index=0, run=1)
    assert all(await read_members(harness, array, member, relay="DE", reader="DE"))
    for place in ({"relay": "US", "reader": "DE"}, {"relay": "DE", "reader": "US"}):
        chunk = await read(harness, array, stream=MEMBERS_STREAM, members=(member,), **place)
        assert (chunk.error, chunk.data) == (Reason.RESIDENCY_VIOLATION, b"")
