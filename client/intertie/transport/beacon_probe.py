"""Measure the round-trip time to a beacon with one probe.

Each probe uses its own connected socket and a random nonce, so a third party cannot forge the
reply. The result includes scheduling delays in both processes.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from intertie.rules.latency.probe import is_echo, probe

NS_PER_US = 1_000


class _EchoReceiver(asyncio.DatagramProtocol):
    """Records the arrival time of the echo, or None after a network error."""

    def __init__(self, nonce: bytes, now_ns: Callable[[], int]) -> None:
        self._nonce = nonce
        self._now_ns = now_ns
        self.at_ns: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop does not close the transport if the probe is cancelled while it is being opened.
        self.at_ns.add_done_callback(lambda _: transport.close())

    def datagram_received(self, data: bytes, addr: object) -> None:
        del addr  # the socket is connected
        if is_echo(data, self._nonce) and not self.at_ns.done():
            self.at_ns.set_result(self._now_ns())

    def error_received(self, exc: Exception) -> None:
        del exc  # refused or unreachable; treated as a lost probe
        if not self.at_ns.done():
            self.at_ns.set_result(None)


async def measure_rtt_us(
    address: str, nonce: bytes, now_ns: Callable[[], int], timeout_s: float
) -> int | None:
    """Return the round-trip time to `host:port` in microseconds, or None if no echo arrives."""
    host, _, port = address.rpartition(":")
    loop = asyncio.get_running_loop()
    reply = _EchoReceiver(nonce, now_ns)
    try:
        async with asyncio.timeout(timeout_s):
            remote = (host.strip("[]"), int(port))
            open_socket = partial(loop.create_datagram_endpoint, lambda: reply, remote_addr=remote)
            # A beacon listens on IPv4 by default, also if its name has an IPv6 address. Unlike
            # TCP, UDP would not notice that and try the next address.
            try:
                transport, _ = await open_socket(family=socket.AF_INET)
            except OSError:
                transport, _ = await open_socket(family=socket.AF_INET6)
            sent_ns = now_ns()
            transport.sendto(probe(nonce))
            at_ns = await reply.at_ns
    except (OSError, TimeoutError):  # unknown host, no route, or timeout
        return None
    finally:
        reply.at_ns.cancel()
    return None if at_ns is None else (at_ns - sent_ns) // NS_PER_US
