"""The delay proxy on real sockets: latency, ordering, partitions and control commands."""

import asyncio
import json
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path as File
from typing import cast

import pytest

from devcluster.delay.control import serve_control
from devcluster.delay.paths import Path, Route, Table
from devcluster.delay.proxy import DelayProxy
from tests.support.tcp import tcp_server
from tests.support.waiting import WAIT_TIMEOUT_S

MIN_ROUND_TRIP_S = 0.0375
"""For 40 ms of delay. uvloop rounds the timer of each direction to whole milliseconds."""


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65_536):
        writer.write(data)
        await writer.drain()
    writer.close()


class TcpClient:
    """A TCP connection through the proxy to an echo server."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def round_trip_s(self) -> float:
        loop = asyncio.get_running_loop()
        started = loop.time()
        self.writer.write(b"x")
        await asyncio.wait_for(self.reader.readexactly(1), WAIT_TIMEOUT_S)
        return loop.time() - started


@pytest.fixture
async def proxy() -> AsyncIterator[DelayProxy]:
    created = DelayProxy(Table({}), random.Random(1))
    yield created
    await created.close()


@pytest.fixture
async def line(proxy: DelayProxy) -> AsyncIterator[TcpClient]:
    async with tcp_server(echo) as target:
        (port,) = await proxy.open([Route(0, f"127.0.0.1:{target}", "a", "b")])
        line = TcpClient(*await asyncio.open_connection("127.0.0.1", port))
        yield line
        line.writer.close()


async def test_round_trip_includes_both_delays_and_changes_apply_immediately(
    proxy: DelayProxy, line: TcpClient
) -> None:
    await proxy.change("a", "b", Path(delay_ms=30))
    await proxy.change("b", "a", Path(delay_ms=10))
    assert min([await line.round_trip_s() for _ in range(5)]) >= MIN_ROUND_TRIP_S
    await proxy.change("a", "b", Path())
    await proxy.change("b", "a", Path())
    assert min([await line.round_trip_s() for _ in range(5)]) < 0.04


class UdpClient:
    """A UDP socket that sends through the proxy to an echo server."""

    def __init__(self, port: int) -> None:
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.connect(("127.0.0.1", port))

    async def round_trip_s(self, data: bytes, within_s: float = WAIT_TIMEOUT_S) -> float:
        loop = asyncio.get_running_loop()
        started = loop.time()
        await loop.sock_sendall(self._socket, data)
        while await asyncio.wait_for(loop.sock_recv(self._socket, 100), within_s) != data:
            pass
        return loop.time() - started

    def close(self) -> None:
        self._socket.close()


class UdpEcho(asyncio.DatagramProtocol):
    """Echoes datagrams and records their senders."""

    def __init__(self) -> None:
        self.senders: set[tuple[str, int]] = set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # asyncio's UDP transport class does not derive from DatagramTransport.
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.senders.add(addr)
        self._transport.sendto(data, addr)


@pytest.fixture
async def udp_echo(proxy: DelayProxy) -> AsyncIterator[tuple[UdpEcho, int]]:
    loop = asyncio.get_running_loop()
    transport, udp_echo = await loop.create_datagram_endpoint(UdpEcho, local_addr=("127.0.0.1", 0))
    target = f"127.0.0.1:{transport.get_extra_info('sockname')[1]}"
    (port,) = await proxy.open([Route(0, target, "a", "b", udp=True)])
    yield udp_echo, port
    transport.close()


async def test_datagrams_are_delayed_both_ways_and_return_to_their_sender(
    proxy: DelayProxy, udp_echo: tuple[UdpEcho, int]
) -> None:
    await proxy.change("a", "b", Path(delay_ms=30))
    await proxy.change("b", "a", Path(delay_ms=10))
    clients = [UdpClient(udp_echo[1]) for _ in range(3)]
    durations = await asyncio.gather(*(p.round_trip_s(b"%d" % n) for n, p in enumerate(clients)))
    assert min(durations) >= MIN_ROUND_TRIP_S
    assert len(udp_echo[0].senders) == 3
    await proxy.change("a", "b", Path())
    assert min([await clients[0].round_trip_s(b"%d" % n) for n in range(5)]) < 0.04
    for client in clients:
        client.close()


async def test_datagrams_are_dropped_on_partitioned_and_undefined_paths(
    proxy: DelayProxy, udp_echo: tuple[UdpEcho, int]
) -> None:
    client = UdpClient(udp_echo[1])
    for paths in ({}, {("a", "b"): Path(), ("b", "a"): Path(cut=True)}):
        for direction, path in paths.items():
            await proxy.change(*direction, path)
        with pytest.raises(TimeoutError):
            await client.round_trip_s(b"lost", 0.05)
    assert udp_echo[0].senders, "the request direction was open"
    await proxy.change("b", "a", Path())
    assert await client.round_trip_s(b"found") < WAIT_TIMEOUT_S
    client.close()


async def test_udp_listener_survives_a_missing_target(proxy: DelayProxy) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as closed:
        closed.bind(("127.0.0.1", 0))
        target = f"127.0.0.1:{closed.getsockname()[1]}"
    (port,) = await proxy.open([Route(0, target, "a", "b", udp=True)])
    await proxy.change("a", "b", Path())
    client = UdpClient(port)
    for _ in range(2):
        with pytest.raises(TimeoutError):
            await client.round_trip_s(b"lost", 0.05)
    client.close()


async def test_jitter_preserves_byte_order(proxy: DelayProxy, line: TcpClient) -> None:
    await proxy.change("a", "b", Path(jitter_ms=5))
    await proxy.change("b", "a", Path(jitter_ms=5))
    sent = bytes(range(256)) * 2_000
    line.writer.write(sent)
    assert await asyncio.wait_for(line.reader.readexactly(len(sent)), WAIT_TIMEOUT_S) == sent


async def test_buffered_bytes_are_delivered_when_the_partition_heals(
    proxy: DelayProxy, line: TcpClient
) -> None:
    await line.round_trip_s()
    await proxy.change("b", "a", Path(cut=True))
    response = asyncio.create_task(line.round_trip_s())
    done, _ = await asyncio.wait({response}, timeout=0.1)
    assert not done, "the response is blocked"
    await proxy.change("b", "a", Path())
    assert await response > 0


async def test_control_commands_change_delays_and_invalid_ones_are_rejected(
    proxy: DelayProxy, tmp_path: File
) -> None:
    server = await serve_control(proxy, tmp_path / "c")
    reader, writer = await asyncio.open_unix_connection(str(tmp_path / "c"))

    async def send(line: bytes) -> dict[str, object]:
        writer.write(line + b"\n")
        response: dict[str, object] = json.loads(await reader.readline())
        return response

    assert "paths" in await send(b'{"from": "a", "to": "b", "rtt_ms": 20}')
    assert proxy.table.path("a", "b") == proxy.table.path("b", "a") == Path(delay_ms=10)
    before = proxy.table.rows()
    for invalid in (
        b"{",
        b"[1]",
        b'{"from": "a"}',
        b'{"from": "a", "to": "b", "rtt_ms": -1}',
        b'{"from": "a", "to": "b", "rtt_ms": NaN}',
        b'{"from": "a", "to": "b", "delay_ms": [1]}',
    ):
        assert "error" in await send(invalid)
    assert await send(b"{}") == {"paths": before}
    writer.close()
    server.close()


async def test_missing_target_closes_the_connection(proxy: DelayProxy) -> None:
    unused = await asyncio.start_server(echo, "127.0.0.1", 0)
    gone = unused.sockets[0].getsockname()[1]
    unused.close()
    await unused.wait_closed()
    (port,) = await proxy.open([Route(0, f"127.0.0.1:{gone}", "a", "b")])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    assert await asyncio.wait_for(reader.read(), WAIT_TIMEOUT_S) == b""
    writer.close()
