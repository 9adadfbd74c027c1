"""Reverse tunnels over real gRPC: each project's share of a peer, and callers that leave."""

import logging
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc.aio
import pytest

from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1 import debug_service_pb2_grpc as pb_grpc
from intertie.errors import Reason
from intertie.model.debug import DialBack
from intertie.transport.rpc_errors import error_from_rpc
from serverlib.rpc.call import Context
from serverlib.rpc.tunnels import DialBacks, Requests, Responses, Tunnels, read_start
from tests.support.transport_harness import TransportHarness
from tests.support.waiting import eventually

TASK_ID = "00-01a22e8e-0230-759c-9d3b-b56ea8ead435"


async def serve(start: pb.DebugStart, requests: Requests) -> Responses:
    yield pb.DebugResponse(connected=True)
    while start.exec.command == ["yes"]:
        yield pb.DebugResponse(stdout=bytes(1 << 18))
    await anext(requests)


class Relay:
    """A server that relays each session to the region `eu`."""

    def __init__(self, harness: TransportHarness) -> None:
        pki = harness.pki
        self.server = harness.server(pki.directory("federation/r1"))
        servicer: Any = self
        pb_grpc.add_DebugServiceServicer_to_server(servicer, self.server)
        target = f"127.0.0.1:{self.server.listen('127.0.0.1:0')}"
        self.channel: Any = partial(harness.channel, target)
        region = self.channel("eu:scheduler")
        self.dial_backs = DialBacks(partial(pb_grpc.DebugServiceStub, region), serve)
        self.tunnels = Tunnels(self._send, Reason.REGION_UNREACHABLE)

    def _send(self, _peer: str, message: DialBack) -> bool:
        self.dial_backs.dial(message)
        return True

    async def Debug(self, requests: Requests, _: Context) -> Responses:
        start = await read_start(requests)
        async with aclosing(self.tunnels.open("eu", start, requests)) as responses:
            async for response in responses:
                yield response

    async def DialBack(self, requests: Any, context: Context) -> None:
        await self.tunnels.accept("eu", requests, context)

    OpenLink = GetLinkRoute = Debug

    async def open(self, project: str, user: str, count: int, command: str = "cat") -> list[Any]:
        """Open sessions until there are `count`, or until one is refused."""
        stub: Any = pb_grpc.DebugServiceStub(self.channel(f"project/{project}/{user}"))
        start = pb.DebugStart(
            task=f"projects/{project}/tasks/{TASK_ID}", exec={"command": [command]}
        )
        calls = []
        for _ in range(count):
            call = stub.Debug()
            await call.write(pb.DebugRequest(start=start))
            try:
                await call.read()
            except grpc.aio.AioRpcError as failure:
                if error_from_rpc(failure).reason is not Reason.RATE_LIMITED:
                    raise
                break
            calls.append(call)
        return calls


@pytest.fixture
async def relay(harness: TransportHarness) -> AsyncIterator[Relay]:
    relay = Relay(harness)
    await relay.server.start()
    yield relay
    await relay.dial_backs.stop()


async def test_a_project_leaves_streams_for_the_others(relay: Relay) -> None:
    greedy = [call for user in "abcde" for call in await relay.open("greedy", user, 200)]
    other = await relay.open("vision", "ann", 3)
    assert (len(greedy), len(other)) == (480, 3)
    for call in greedy + other:
        call.cancel()
    await eventually(lambda: len(relay.server.streams) == 0)
    assert await relay.open("greedy", "a", 1)


async def test_callers_that_leave_during_a_write_cause_no_error_in_the_log(
    relay: Relay, caplog: pytest.LogCaptureFixture
) -> None:
    for user in "abcde":
        for call in await relay.open("vision", user, 8, "yes"):
            await call.read()
            call.cancel()
    await eventually(lambda: len(relay.server.streams) == 0)
    assert [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR] == []
