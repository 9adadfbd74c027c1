"""Allocation of free loopback ports.

The ports are below the ephemeral range. Otherwise the kernel could give one to an outgoing
connection or to a listener on port 0, before its process starts or while it restarts.
"""

import random
import socket
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

FIRST_PORT, LAST_PORT = 10_000, 30_000
"""Ports for development clusters. Gangs on the same machine use higher ports for rendezvous."""
_OTHER_PORTS = range(2_000, 7_000)
"""Ports for `free_ports`. They are below the services' default ports, and separate from the ports
of development clusters, which look free until a cluster's processes have started."""


class PortAllocator:
    """Allocates free ports and keeps them bound until `stack` closes, so that all are distinct."""

    def __init__(
        self,
        stack: ExitStack,
        rng: random.Random | None = None,
        known: Collection[int] = (),
        ports: range | None = None,
    ) -> None:
        self._stack = stack
        ports = ports or range(FIRST_PORT, _first_ephemeral_port())
        self._candidates = [port for port in ports if port not in known]
        (rng or random.SystemRandom()).shuffle(self._candidates)

    def take(self, *, udp: bool = False) -> int:
        """Allocate a TCP or UDP port."""
        kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
        while True:
            port = self._candidates.pop()
            listener = self._stack.enter_context(socket.socket(type=kind))
            with suppress(OSError):
                listener.bind(("127.0.0.1", port))
                return port


def free_ports(count: int) -> Sequence[int]:
    """Return `count` free loopback ports. Another process may bind them before the caller."""
    with ExitStack() as stack:
        allocator = PortAllocator(stack, ports=_OTHER_PORTS)
        return [allocator.take() for _ in range(count)]


def _first_ephemeral_port() -> int:
    """Return the start of the ephemeral port range, clamped to the usable range."""
    try:
        first, _ = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    except OSError:
        return LAST_PORT
    return min(max(int(first), FIRST_PORT + 1_000), LAST_PORT)
