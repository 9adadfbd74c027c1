"""Keepalive pings must not cause the server to close an idle stream.

A server closes the connection after the third ping that comes too early without data (gRPC proposal
A8: GOAWAY with "too_many_pings"). It only counts such pings, so a stream that survives a few
survives indefinitely.
"""

from typing import Any

import grpc.aio
import pytest

from intertie.transport.channel import ChannelOptions
from serverlib.rpc.server import ServerOptions
from tests.support.transport_harness import TransportHarness
from tests.support.waiting import eventually, let_pass

CLIENT_MS = ChannelOptions().keepalive_ms
ALLOWED_MS = ServerOptions().min_ping_interval_ms
MIN_PING_MS = 1_000
"""The shortest ping interval that a gRPC client uses."""
PING_TIMEOUT_MS = 20_000
"""A generous ping timeout, for slow machines."""


async def idle_stream(harness: TransportHarness, allowed_ms: int) -> Any:
    """Open a stream and exchange one message. The client pings as often as possible."""
    server = ServerOptions(min_ping_interval_ms=allowed_ms, keepalive_timeout_ms=PING_TIMEOUT_MS)
    client = ChannelOptions(keepalive_ms=MIN_PING_MS, keepalive_timeout_ms=PING_TIMEOUT_MS)
    channel = harness.channel(await harness.serve(options=server), options=client)
    stream = channel.stream_stream("/test.Echo/Chat")()
    await stream.write(b"before")
    assert await stream.read() == b"before"
    return stream


@pytest.mark.heavy
async def test_default_ping_rate_keeps_an_idle_stream_open(harness: TransportHarness) -> None:
    stream = await idle_stream(harness, ALLOWED_MS * MIN_PING_MS // CLIENT_MS)
    await let_pass(6 * MIN_PING_MS / 1000, "six pings")
    await stream.write(b"after")
    assert await stream.read() == b"after"


async def test_excessive_ping_rate_closes_the_stream(harness: TransportHarness) -> None:
    """This shows that the previous test can fail."""
    stream = await idle_stream(harness, 3 * MIN_PING_MS)
    await eventually(stream.done, what="the end of the stream")
    assert await stream.code() is grpc.StatusCode.UNAVAILABLE
    assert "many pings" in await stream.details()
