"""Connections that send nothing."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager

_ESTABLISHED = b"\x01"


@asynccontextmanager
async def silent_connections(
    port: int, count: int, addresses: int = 1
) -> AsyncIterator[list[socket.socket]]:
    """Connect to a local port from this many loopback addresses."""
    with ExitStack() as stack:
        connections = [stack.enter_context(socket.socket()) for _ in range(count)]
        for number, each in enumerate(connections):
            each.setblocking(False)
            each.bind((f"127.0.0.{2 + number % addresses}", 0))
            await asyncio.get_running_loop().sock_connect(each, ("127.0.0.1", port))
        yield connections


def count_open(connections: Iterable[socket.socket]) -> int:
    """Return how many the server has not closed."""
    states = [each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) for each in connections]
    return states.count(_ESTABLISHED)
