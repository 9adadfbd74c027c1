"""Real processes with an HTTP proxy in their environment."""

import asyncio
import json
from base64 import b64encode
from contextlib import closing, suppress

import pytest

from devcluster.readiness import wait_ready
from intertie.errors import IntertieError
from tests.support.cluster import RealCluster, make_cluster
from tests.support.tcp import tcp_server
from tests.support.waiting import eventually_sync


@pytest.mark.heavy
def test_a_dead_proxy_spares_loopback_and_is_named_otherwise(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("grpc_proxy", "http://me:hunter2@127.0.0.1:9")
    cluster = make_cluster(agents=2)
    cluster.change("agent-2", "", scheduler="region.invalid:7171")

    def only_the_remote_agent_fails() -> bool:
        with pytest.raises(IntertieError) as caught:
            wait_ready(cluster, timeout_s=0)
        assert "agent-2 did not connect" in caught.value.message
        assert "through the proxy 127.0.0.1:9 (grpc_proxy)" in caught.value.message
        assert "hunter2" not in caught.value.message
        return True

    try:
        cluster.up(2, wait=False)
        eventually_sync(only_the_remote_agent_fails, what="an error that names the proxy")
    finally:
        cluster.end()


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with closing(target), suppress(ConnectionError):
        while data := await source.read(65_536):
            target.write(data)


async def _tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """A CONNECT proxy that requires a password and resolves every host to loopback."""
    request = await reader.readuntil(b"\r\n\r\n")
    if b64encode(b"me:p@ss") not in request:
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
        writer.close()
        return
    port = int(request.split()[1].rpartition(b":")[2])
    server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    await asyncio.gather(_copy(reader, server_writer), _copy(server_reader, writer))


async def test_joining_works_through_a_proxy(
    cluster: RealCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = ("admin", "token", "create", "--role", "billing", "--name", "proxied", "-o", "json")
    token = json.loads(cluster.cli("--context", "dev-admin", *create).stdout)
    endpoint = "federation.invalid:" + token["endpoints"][0].rpartition(":")[2]
    join = ("join", token["token"], "--endpoint", endpoint, "--check")
    async with tcp_server(_tunnel) as port:
        address = f"127.0.0.1:{port}"
        monkeypatch.setenv("grpc_proxy", f"http://me:p%40ss@{address}")
        accepted = await asyncio.to_thread(cluster.cli, *join)
        monkeypatch.setenv("grpc_proxy", f"http://{address}")
        refused = await asyncio.to_thread(cluster.cli, *join)
    assert accepted.returncode == 0, accepted.stderr
    assert f"through the proxy {address}" in refused.stderr
    assert "407" in refused.stderr
