"""Forwarded ports on real processes."""

import asyncio
import json
import shlex
import socket
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from devcluster.layout import REGION, TRUST_DOMAIN
from intertie.api.federation.v1.debug_service_pb2 import DebugStart
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.gateway import Scope
from intertie.model.task import Task
from intertie.rules.audit.entry import AuditFilter
from intertie.sdk.audit.client import AuditClient
from intertie.sdk.client import Client
from intertie.sdk.connection import Connection
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.pool import PoolClient
from intertie.sdk.tunnel.stream import TunnelStream
from tests.e2e.test_bad_peers import identity
from tests.support.cluster import RealCluster, User
from tests.support.waiting import WAIT_TIMEOUT_S

ECHO = """
import socket, threading
def echo(peer):
    with peer:
        while data := peer.recv(1 << 20):
            peer.sendall(data)
        peer.sendall(b"bye")
def serve(listener):
    while True:
        threading.Thread(target=echo, args=listener.accept()[:1]).start()
for address, family in ((("127.0.0.1", 7004), socket.AF_INET), (("::1", 7006), socket.AF_INET6)):
    threading.Thread(target=serve, args=[socket.create_server(address, family=family)]).start()
print("ready", flush=True)
"""


async def start_echo(user: User) -> Task:
    task = await user.submit(f"exec python3 -c {shlex.quote(ECHO)}")
    await user.wait_running(task)
    await user.wait_for_log(task, b"ready")
    return task


async def exchange(port: int, data: bytes, host: str = "127.0.0.1") -> bytes:
    reader, writer = await asyncio.open_connection(host, port)
    with closing(writer):
        writer.write(data)
        writer.write_eof()
        return await asyncio.wait_for(reader.read(), WAIT_TIMEOUT_S)


async def test_a_port_is_forwarded_until_the_lending_policy_forbids_it(
    cluster: RealCluster, user: User
) -> None:
    name = str((await start_echo(user)).name)
    async with await user.client.forward_port(name, 7004) as forward:
        sent = [bytes(range(256)) * 20_000, *(bytes([n]) * n for n in range(40))]
        received = await asyncio.gather(*(exchange(forward.port, data) for data in sent))
        assert received == [data + b"bye" for data in sent]
        assert await exchange(forward.port, b"", "::1") == b"bye", "no other user can listen there"
    async with AuditClient(load_contexts(cluster.layout.context_file).get("dev").pool()) as audit:
        entries = [e async for e in audit.list_entries(AuditFilter()) if e.subject == name]
    assert [json.loads(entry.details)["port"] for entry in entries] == [7004]

    errors: list[IntertieError] = []
    with socket.create_server(("127.0.0.1", 0)) as of_the_host:
        port = of_the_host.getsockname()[1]
        async with await user.client.forward_port(name, port, on_error=errors.append) as forward:
            with pytest.raises(ConnectionResetError):
                await exchange(forward.port, b"")
    assert [exc.metadata["port"] for exc in errors] == [str(port)]

    with closing(await user.client.connect_port(name, 7006)) as stream:
        await stream.write(b"six")
        assert await stream.read() == b"six"
        async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
            policy = await pool.get_lending_policy()
            await pool.set_lending_policy(changed(policy, allow_exec=False), "a test")
            try:
                with pytest.raises(IntertieError, match="lending policy"):
                    await asyncio.wait_for(stream.read(), WAIT_TIMEOUT_S)
            finally:
                await pool.set_lending_policy(policy, "the test is over")


@pytest.mark.heavy
@pytest.mark.parametrize("by", ["subject", "serial"])
async def test_a_ban_cuts_open_tunnels_at_the_federation_and_the_gateway(
    cluster: RealCluster, user: User, tmp_path: Path, by: str
) -> None:
    project = user.client.project
    subject = f"spiffe://{TRUST_DOMAIN}/project/{project}/banned-by-{by}"
    path = identity(cluster, tmp_path / "eve", subject)
    eve = Connection(replace(user.client.connection.endpoint, identity=path))
    try:
        name = str((await start_echo(User(Client(eve, project=project)))).name)
        streams = []
        for route in (eve, eve.gateway(REGION, Scope.EXEC, name)):
            stream = TunnelStream(route, await route.open_call(DebugServiceStub, "Debug"))
            await stream.start(DebugStart(task=name, run=1, port=7004))
            streams.append(stream)
        banned = subject if by == "subject" else eve.identity.current.identity.serial
        config = cluster.layout.context_file
        async with AdminClient.from_context("dev-admin", config=config) as admin:
            await admin.revoke(**{by: banned}, reason="a test")
        for stream in streams:
            with pytest.raises(IntertieError) as cut:
                await asyncio.wait_for(stream.read(), WAIT_TIMEOUT_S)
            assert cut.value.reason is Reason.BANNED
        cancelled = cluster.cli("--context", "dev-admin", "task", "cancel", name)
        assert cancelled.returncode == 0, cancelled.stderr
    finally:
        await eve.close()
