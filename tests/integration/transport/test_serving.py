"""The server's lifecycle: ports, health, reflection, certificate rotation and graceful stop."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.identity.load import IdentityDirectory
from intertie.model.units import DAY_MS
from serverlib.rpc.call import Context
from serverlib.rpc.channels import monitored_channels
from serverlib.rpc.server import ServerOptions
from serverlib.telemetry.metrics import CERTIFICATE_EXPIRY, CERTIFICATE_ROTATIONS, CHANNELS_REBUILT
from tests.support.pki import Forgery
from tests.support.transport_harness import TransportHarness
from tests.support.waiting import eventually

Say = Callable[..., Awaitable[bytes]]
SERVER_NAME = "federation.intertie.example"


async def test_port_in_use_is_reported(harness: TransportHarness) -> None:
    address = await harness.serve()
    second = harness.server(harness.pki.directory("federation/r2"))
    with pytest.raises(IntertieError) as caught:
        second.listen(address)
    assert caught.value.reason is Reason.PORT_IN_USE
    assert address in caught.value.message


@pytest.mark.parametrize("address", ["203.0.113.7:0", "127.0.0.1:notaport"])
async def test_an_address_that_cannot_be_bound_is_named(
    harness: TransportHarness, address: str
) -> None:
    server = harness.server(harness.pki.directory("federation/r1"))
    with pytest.raises(IntertieError) as caught:
        server.listen(address)
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert address in caught.value.message


async def test_method_without_an_authorization_rule_cannot_be_added(
    harness: TransportHarness,
) -> None:
    server = harness.server(harness.pki.directory("federation/r1"))
    with pytest.raises(AssertionError, match=r"test\.New/Say"):
        server.add_registered_method_handlers("test.New", harness.echo.handlers())


async def test_health_reports_each_service_and_the_server(harness: TransportHarness) -> None:
    stub = health_pb2_grpc.HealthStub(harness.channel(await harness.serve()))
    serving = health_pb2.HealthCheckResponse.SERVING
    for service in ("", "test.Echo"):
        answer = await stub.Check(health_pb2.HealthCheckRequest(service=service))
        assert answer.status == serving
    await harness.servers[0].set_serving(serving=False)
    answer = await stub.Check(health_pb2.HealthCheckRequest())
    assert answer.status == health_pb2.HealthCheckResponse.NOT_SERVING


async def test_reflection_lists_the_services(harness: TransportHarness) -> None:
    target = await harness.serve()
    credentials = harness.channel_credentials("admin/ann")

    def list_services() -> list[str]:
        options = [("grpc.ssl_target_name_override", SERVER_NAME)]
        with grpc.secure_channel(target, credentials, options) as channel:
            return list(ProtoReflectionDescriptorDatabase(channel).get_services())

    names = await asyncio.to_thread(list_services)
    assert {"test.Echo", "grpc.health.v1.Health"} <= set(names)


async def test_a_server_rotates_its_certificate_without_dropping_a_call(
    harness: TransportHarness, call: Say
) -> None:
    path: Path = harness.pki.directory("federation/r1")
    target = await harness.serve(path)
    old = harness.channel(target)
    stream = old.stream_stream("/test.Echo/Chat")()
    await stream.write(b"before")
    assert await stream.read() == b"before"
    harness.pki.directory("federation/r1", path=path)
    assert await call(harness.channel(target))
    assert harness.metrics.counter(CERTIFICATE_ROTATIONS, "ok")._value.get() == 1
    await stream.write(b"after")
    assert await stream.read() == b"after"


async def test_new_connections_get_the_new_certificate(
    harness: TransportHarness, call: Say
) -> None:
    path: Path = harness.pki.directory("federation/r1")
    target = await harness.serve(path)
    name = "r2.federation.intertie.example"
    with pytest.raises(IntertieError):
        await call(harness.channel(target, name=name))
    harness.pki.directory("federation/r2", path=path)
    assert await call(harness.channel(target, name=name))


async def test_a_broken_rotation_keeps_the_old_certificate(
    harness: TransportHarness, call: Say
) -> None:
    path: Path = harness.pki.directory("federation/r1")
    target = await harness.serve(path)
    (path / "cert.pem").write_bytes(b"nonsense")
    assert await call(harness.channel(target))
    assert harness.metrics.counter(CERTIFICATE_ROTATIONS, "failed")._value.get() >= 1


async def test_a_server_starts_with_a_certificate_of_200_days(harness: TransportHarness) -> None:
    uris = ["spiffe://intertie.example/federation/r1"]
    identity = harness.pki.forge(Forgery(uris, [SERVER_NAME], expires_in_ms=200 * DAY_MS))
    channel = harness.channel(await harness.serve(identity))
    assert (await channel.unary_unary("/test.Echo/Say")(b"hello")).startswith(b"hello")


async def test_channels_are_rebuilt_after_rotation_and_old_calls_finish(
    harness: TransportHarness,
) -> None:
    release = asyncio.Event()

    async def say(request: bytes, context: Context) -> bytes:
        if request == b"slow":
            await release.wait()
        (pem,) = context.auth_context()["x509_pem_cert"]
        return pem

    harness.echo.say = say
    target = await harness.serve()
    path: Path = harness.pki.directory("eu:node/n1")
    channels = monitored_channels(
        IdentityDirectory(path, harness.pki.trust_domain), SystemClock(), harness.metrics
    )
    channels.start(poll_s=0.02)
    try:
        assert harness.metrics.registry.get_sample_value(CERTIFICATE_EXPIRY.name)
        first: Any = channels.get(target, SERVER_NAME)
        assert channels.get(target, SERVER_NAME) is first
        call: Any = first.unary_unary("/test.Echo/Say")
        slow, old_pem = call(b"slow"), await call(b"")
        harness.pki.directory("eu:node/n1", path=path)
        await eventually(lambda: channels.get(target, SERVER_NAME) is not first)
        second: Any = channels.get(target, SERVER_NAME)
        new_pem = await second.unary_unary("/test.Echo/Say")(b"")
        assert new_pem != old_pem
        release.set()
        assert await slow == old_pem
        assert harness.metrics.counter(CHANNELS_REBUILT)._value.get() == 1
    finally:
        await channels.close()


async def test_stub_is_cached_per_channel(harness: TransportHarness) -> None:
    target = await harness.serve()
    path: Path = harness.pki.directory("admin/ann")
    identity = IdentityDirectory(path, harness.pki.trust_domain)
    channels = monitored_channels(identity, SystemClock(), harness.metrics)
    try:
        stub = channels.stub(target, SERVER_NAME, health_pb2_grpc.HealthStub)
        assert channels.stub(target, SERVER_NAME, health_pb2_grpc.HealthStub) is stub
        assert not channels.refresh()
        harness.pki.directory("admin/ann", path=path)
        assert channels.refresh()
        renewed = channels.stub(target, SERVER_NAME, health_pb2_grpc.HealthStub)
        assert renewed is not stub
        assert await renewed.Check(health_pb2.HealthCheckRequest())
    finally:
        await channels.close()


async def test_invalid_rotation_keeps_the_channels(harness: TransportHarness) -> None:
    path: Path = harness.pki.directory("admin/ann")
    channels = monitored_channels(
        IdentityDirectory(path, harness.pki.trust_domain), SystemClock(), harness.metrics
    )
    channel = channels.get("127.0.0.1:1", SERVER_NAME)
    (path / "cert.pem").unlink()
    with pytest.raises(IntertieError, match="does not exist"):
        channels.refresh()
    assert channels.get("127.0.0.1:1", SERVER_NAME) is channel
    await channels.close()


async def test_graceful_stop_lets_open_calls_finish(harness: TransportHarness, call: Say) -> None:
    entered, release = asyncio.Event(), asyncio.Event()

    async def say(_request: bytes, _context: Context) -> bytes:
        entered.set()
        await release.wait()
        return b"done"

    harness.echo.say = say
    channel = harness.channel(await harness.serve())
    calling = asyncio.ensure_future(call(channel))
    await entered.wait()
    stopping = asyncio.ensure_future(harness.servers[0].stop(5.0))
    release.set()
    assert await calling == b"done"
    await stopping
    with pytest.raises(IntertieError) as caught:
        await call(channel)
    assert caught.value.reason is Reason.UNREACHABLE


async def test_a_dead_server_is_unreachable_with_a_hint(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve()
    await harness.servers[0].stop(0)
    with pytest.raises(IntertieError, match="Check the address") as caught:
        await call(harness.channel(target))
    assert caught.value.reason is Reason.UNREACHABLE


async def test_an_old_connection_is_replaced_without_failing_calls(
    harness: TransportHarness, call: Say, short_options: ServerOptions
) -> None:
    channel = harness.channel(await harness.serve(options=short_options))
    peers: set[str] = set()

    async def say(_request: bytes, context: Context) -> bytes:
        peers.add(context.peer())
        return b""

    harness.echo.say = say

    async def two_connections() -> bool:
        await call(channel)
        return len(peers) > 1

    await eventually(two_connections)
