"""Disconnecting the proxy closes every connection."""

import asyncio
import socket
from contextlib import suppress

import pytest

from tests.support.fault_proxy import FaultProxy
from tests.support.waiting import WAIT_TIMEOUT_S


@pytest.mark.parametrize("turns", range(9))
async def test_disconnect_closes_a_connection_at_any_stage_of_its_setup(turns: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as target:
        proxy = FaultProxy(f"127.0.0.1:{target.getsockname()[1]}")
        await proxy.open()
        with socket.create_connection(("127.0.0.1", proxy._port), WAIT_TIMEOUT_S) as client:
            for _ in range(turns):
                await asyncio.sleep(0)
            await proxy.disconnect()
            with suppress(ConnectionResetError):
                assert await asyncio.to_thread(client.recv, 1) == b""
