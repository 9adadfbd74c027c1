"""The TCP server of the tests closes connections at every stage of their setup."""

import asyncio
import gc
import socket
from contextlib import suppress

import pytest

from tests.support.tcp import tcp_server


async def read_forever(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
    await reader.read()


@pytest.mark.parametrize("iterations", range(8))
async def test_connection_is_closed_on_exit(iterations: int) -> None:
    with socket.socket() as client:
        client.settimeout(5)
        async with tcp_server(read_forever) as port:
            client.connect(("127.0.0.1", port))
            for _ in range(iterations):
                await asyncio.sleep(0)
        with suppress(ConnectionResetError):
            assert client.recv(1) == b""
    gc.collect(1)
