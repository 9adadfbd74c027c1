"""The waiting reads of one project must not block the reads of another."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from edge_agent.adapters.region import logs
from regional.adapters import run_reader
from serverlib.model.agent_session import AgentByteChunk, AgentRead
from serverlib.model.federation_session import ReadBytes
from tests.support.edge_agent import TASK
from tests.support.waiting import eventually

OTHER = "projects/other/tasks/" + TASK.rpartition("/")[2]


async def test_on_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "MAX_READS", 4)
    replies: list[AgentByteChunk] = []
    reads = logs.LogReads(
        lambda *_: (Mock(), True), Mock(flush=AsyncMock(return_value=False)), replies.append, Mock()
    )
    for n, (task, wait_ms) in enumerate([*[(TASK, 30_000)] * 4, (OTHER, 0)]):
        reads.read(
            AgentRead(id=n, task=task, run=1, stream="combined", offset=0, limit=1, wait_ms=wait_ms)
        )
    await eventually(lambda: any(reply.id == 4 for reply in replies))
    reads.stop()
    assert [reply.error for reply in replies] == ["RATE_LIMITED", "RATE_LIMITED", ""]


async def test_in_a_region(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_reader, "MAX_READS", 4)
    release = asyncio.Event()

    async def list_rows(*_: object, **__: object) -> list[object]:
        await release.wait()
        return []

    reader = run_reader.RunReader(
        Mock(list_rows=list_rows),
        Mock(references=Mock(get=list_rows)),
        Mock(),
        Mock(),
        Mock(),
        Mock(),
    )

    async def read(task: str) -> str:
        request = ReadBytes(
            id=0, task=task, run=1, rank=0, stream="stdout", offset=0, limit=1, wait_ms=0
        )
        return (await reader.read(request)).error

    reads = asyncio.gather(*map(read, [TASK] * 4 + [OTHER]))
    await asyncio.sleep(0)
    release.set()
    assert await reads == [*["NOT_FOUND"] * 2, *["RATE_LIMITED"] * 2, "NOT_FOUND"]
    assert await read(TASK) == "NOT_FOUND"
