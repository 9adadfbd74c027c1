"""A stream that is idle for ten minutes, whose client asks now and then whether the server lives.

A server closes the connection of a client that asks more often than it allows without data in
between (gRPC's proposal A8: GOAWAY with ENHANCE_YOUR_CALM, "too_many_pings"), at the third time. It
remembers nothing but how often that was, so what bears a few questions bears them for ten minutes.
"""

from typing import Any

import grpc.aio

from intertie.transport.channel import ChannelOptions
from intertie.transport.server import ServerOptions
from tests.support.transport_harness import Bench
from tests.support.waiting import eventually, let_pass

CLIENT_MS = ChannelOptions().keepalive_ms
ALLOWED_MS = ServerOptions().min_ping_interval_ms
LEAST_MS = 1_000
"""gRPC's client asks no more often, whatever it is told."""
PATIENT_MS = 20_000
"""For answers: they take as long as ever."""


async def idle_stream(bench: Bench, allowed_ms: int) -> Any:
    """A stream that has passed one word; its client asks as often as it can."""
    server = ServerOptions(min_ping_interval_ms=allowed_ms, keepalive_timeout_ms=PATIENT_MS)
    client = ChannelOptions(keepalive_ms=LEAST_MS, keepalive_timeout_ms=PATIENT_MS)
    channel = bench.channel(await bench.serve(options=server), options=client)
    stream = channel.stream_stream("/test.Echo/Chat")()
    await stream.write(b"before")
    assert await stream.read() == b"before"
    return stream


async def test_a_client_that_asks_as_often_as_ours_does_keeps_its_idle_stream(bench: Bench) -> None:
    stream = await idle_stream(bench, ALLOWED_MS * LEAST_MS // CLIENT_MS)
    await let_pass(6 * LEAST_MS / 1000, "six questions")
    await stream.write(b"after")
    assert await stream.read() == b"after"


async def test_a_client_that_asks_too_often_loses_it(bench: Bench) -> None:
    """So the test above would see it."""
    stream = await idle_stream(bench, 3 * LEAST_MS)
    await eventually(stream.done, what="the end of the stream")
    assert await stream.code() is grpc.StatusCode.UNAVAILABLE
    assert "many pings" in await stream.details()
