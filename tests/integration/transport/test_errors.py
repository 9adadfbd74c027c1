"""Errors reach the client unchanged, and internal errors reveal no details."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import pytest
from structlog.testing import capture_logs

from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.errors import FieldViolation, IntertieError, Reason, error
from intertie.transport.channel import ChannelOptions
from serverlib.rpc.call import Context
from serverlib.rpc.layers.rate_limit import RateLimits
from serverlib.rpc.server import ServerOptions
from serverlib.telemetry.metrics import RPC_HANDLED, RPC_IN_FLIGHT
from tests.support.silent import count_open, silent_connections
from tests.support.transport_harness import TransportHarness
from tests.support.waiting import eventually

Say = Callable[..., Awaitable[bytes]]


def raising(problem: BaseException) -> Callable[[bytes, Context], Awaitable[bytes]]:
    async def say(_request: bytes, _context: Context) -> bytes:
        raise problem

    return say


async def failure(harness: TransportHarness, call: Say, **arguments: Any) -> IntertieError:
    with pytest.raises(IntertieError) as caught:
        await call(harness.channel(await harness.serve(**arguments)))
    return caught.value


async def test_an_error_arrives_with_all_its_fields(harness: TransportHarness, call: Say) -> None:
    sent = error(
        Reason.INVALID_FIELD,
        "resources.cpu: must be above 0.",
        remedy="Ask for at least 1.",
        fields=[FieldViolation("resources.cpu", "must be above 0")],
        metadata={"limit": "1"},
        retry_after_ms=1500,
    )
    harness.echo.say = raising(sent)
    received = await failure(harness, call)
    assert (received.reason, received.message, received.remedy) == (
        sent.reason,
        sent.message,
        sent.remedy,
    )
    assert (received.fields, received.metadata, received.retry_after_ms) == (
        sent.fields,
        {"limit": "1"},
        1500,
    )
    assert type(received) is type(sent)


async def test_unexpected_exception_reveals_only_an_error_id(
    harness: TransportHarness, call: Say
) -> None:
    harness.echo.say = raising(KeyError("the secret detail"))
    with capture_logs() as logs:
        received = await failure(harness, call)
    assert received.reason is Reason.INTERNAL
    assert "secret" not in str(received)
    lines = [line for line in logs if line["event"] == "unexpected exception"]
    assert [line["error_id"] for line in lines] == [received.metadata["error_id"]]
    assert isinstance(lines[0]["exc_info"], KeyError)


@pytest.mark.parametrize(
    ("problem", "reason"),
    [
        (StoreUnavailableError("disk full"), Reason.STORE_UNAVAILABLE),
        (FencedError("epoch 4"), Reason.NOT_LEADER),
    ],
)
async def test_store_error_asks_the_client_to_retry(
    harness: TransportHarness, call: Say, problem: Exception, reason: Reason
) -> None:
    harness.echo.say = raising(problem)
    received = await failure(harness, call)
    assert received.reason is reason
    assert "request_id" in received.remedy


async def test_handler_abort_passes_through(harness: TransportHarness, call: Say) -> None:
    async def say(_request: bytes, context: Context) -> bytes:
        await context.abort(grpc.StatusCode.NOT_FOUND, "nothing here")

    harness.echo.say = say
    received = await failure(harness, call)
    assert (received.reason, received.message) == (Reason.NOT_FOUND, "nothing here")
    handled = harness.metrics.counter(RPC_HANDLED, "/test.Echo/Say", "NOT_FOUND")
    await eventually(lambda: handled._value.get() == 1)


async def test_call_without_a_deadline_gets_the_server_default(harness: TransportHarness) -> None:
    async def say(_request: bytes, _context: Context) -> bytes:
        await asyncio.Event().wait()
        return b""

    harness.echo.say = say
    target = await harness.serve(options=ServerOptions(default_deadline_s=0.05))
    # Intertie's channels always set a deadline, but other clients may not.
    raw: Any = grpc.aio.secure_channel(
        target,
        harness.channel_credentials("admin/ann"),
        options=[("grpc.ssl_target_name_override", "federation.intertie.example")],
    )
    harness.channels.append(raw)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await raw.unary_unary("/test.Echo/Say")(b"")
    assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    assert "default of 0.05 s" in (caught.value.details() or "")


async def test_client_sets_a_default_deadline(harness: TransportHarness, call: Say) -> None:
    async def say(_request: bytes, _context: Context) -> bytes:
        await asyncio.Event().wait()
        return b""

    harness.echo.say = say
    channel = harness.channel(await harness.serve(), options=ChannelOptions(default_deadline_s=0.1))
    with pytest.raises(IntertieError) as caught:
        await call(channel)
    assert caught.value.reason is Reason.DEADLINE_EXCEEDED
    in_flight = harness.metrics.gauge(RPC_IN_FLIGHT, "/test.Echo/Say")
    await eventually(lambda: in_flight._value.get() == 0)


async def test_rate_limited_call_has_a_retry_delay(harness: TransportHarness, call: Say) -> None:
    options = ServerOptions(limits=RateLimits(calls_per_s=0.1, burst=2))
    target = await harness.serve(options=options)
    ann, bob = harness.channel(target, "admin/ann"), harness.channel(target, "admin/bob")
    for _ in range(2):
        await call(ann)
    with pytest.raises(IntertieError) as caught:
        await call(ann)
    assert caught.value.reason is Reason.RATE_LIMITED
    assert 0 < (caught.value.retry_after_ms or 0) <= 10_001
    assert await call(bob)


async def test_too_many_streams_are_refused_until_one_ends(harness: TransportHarness) -> None:
    options = ServerOptions(limits=RateLimits(streams=1))
    channel = harness.channel(await harness.serve(options=options))
    first = channel.stream_stream("/test.Echo/Chat")()
    await first.write(b"one")
    assert await first.read() == b"one"
    second = channel.stream_stream("/test.Echo/Chat")()
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await second.read()
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    await first.done_writing()
    assert not await first.read()
    third = channel.stream_stream("/test.Echo/Chat")()
    await third.write(b"three")
    assert await third.read() == b"three"


async def test_oversized_message_is_too_large(harness: TransportHarness, call: Say) -> None:
    target = await harness.serve(options=ServerOptions(max_message_bytes=1000))
    with pytest.raises(IntertieError) as caught:
        await call(harness.channel(target), b"x" * 2000)
    assert caught.value.reason is Reason.TOO_LARGE


@pytest.mark.heavy
async def test_silent_connections_are_limited_and_give_their_places_back(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve(
        options=ServerOptions(max_connections=5, handshake_timeout_ms=4_000)
    )
    for _ in range(2):
        async with silent_connections(int(target.rpartition(":")[2]), 50) as flood:
            await eventually(lambda: count_open(flood) == 5)
            await eventually(lambda: count_open(flood) == 0)
    await call(harness.channel(target), b"x")


async def test_unknown_method_is_an_unsupported_version(
    harness: TransportHarness, call: Say
) -> None:
    with pytest.raises(IntertieError) as caught:
        await call(harness.channel(await harness.serve()), method="FromTheFuture")
    assert caught.value.reason is Reason.VERSION_UNSUPPORTED


async def test_authorization_runs_before_the_handler(harness: TransportHarness, call: Say) -> None:
    seen: list[bytes] = []

    async def say(request: bytes, _context: Context) -> bytes:
        seen.append(request)
        return b""

    harness.echo.say = say
    channel = harness.channel(await harness.serve(), "project/genome/bob")
    with pytest.raises(IntertieError) as caught:
        await call(channel, b"not even valid", method="Admin")
    assert caught.value.reason is Reason.PERMISSION_DENIED
    assert seen == []


async def test_call_on_a_closed_channel_is_unreachable(
    harness: TransportHarness, call: Say
) -> None:
    channel = harness.channel(await harness.serve())
    await call(channel)
    await channel.close()
    with pytest.raises(IntertieError) as caught:
        await call(channel)
    assert caught.value.reason is Reason.UNREACHABLE
