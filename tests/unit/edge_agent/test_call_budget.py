"""The calls of runs share a budget of bytes."""

from contextlib import AsyncExitStack, aclosing
from functools import partial

import pytest

from intertie.api.federation.v1.debug_service_pb2 import DebugRequest, DebugResponse
from intertie.errors import IntertieError
from serverlib.rpc import call_budget
from serverlib.rpc.call_budget import STREAM_BYTES, CallBudget
from serverlib.rpc.tunnels import Requests, Responses


async def send(size: int) -> Requests:
    yield DebugRequest(call_request=bytes(size))
    yield DebugRequest(call_end={})


async def serve(response: DebugResponse, requests: Requests) -> Responses:
    async for _ in requests:
        pass
    yield response


@pytest.mark.parametrize(
    ("size", "response"),
    [(STREAM_BYTES, DebugResponse(connected=True)), (0, DebugResponse(call_response=b"unread"))],
    ids=["requests", "responses"],
)
async def test_a_project_gets_half_of_the_budget(
    monkeypatch: pytest.MonkeyPatch, size: int, response: DebugResponse
) -> None:
    monkeypatch.setattr(call_budget, "REQUEST_WAIT_S", 0)
    monkeypatch.setattr(call_budget, "RESPONSE_WAIT_S", 0)
    budget, stack = CallBudget(4 * STREAM_BYTES), AsyncExitStack()

    async def start(project: str, size: int = size, response: DebugResponse = response) -> None:
        call = budget.carry(project, partial(serve, response), send(size))
        await anext(await stack.enter_async_context(aclosing(call)))

    for _ in range(2):  # Calls that have ended count nothing.
        async with stack:
            for _ in range(100):
                await start("a", 100, DebugResponse(connected=True))
            await start("a")
            await start("a")
            with pytest.raises(IntertieError, match="too much data"):
                await start("a")
            for other in "bcd":
                await start(other)
