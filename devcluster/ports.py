"""Allocation of free loopback ports.

A port looks free until its service has started, and while that service restarts. Each process
therefore reserves whole blocks of ports until it exits, and returns no port twice. The ports are
below the ephemeral range, so the kernel does not give them to other sockets either.
"""

import os
import random
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

FIRST_PORT, LAST_PORT = 10_100, 30_000
"""Browsers refuse some lower ports. Gangs on the same machine use higher ports for rendezvous."""
_BLOCK_SIZE = 100


def _reserve_ports() -> Iterator[int]:
    """Yield the ports of one block after another. An abstract socket is the lock of a block."""
    blocks = list(range(FIRST_PORT, _first_ephemeral_port() - _BLOCK_SIZE + 1, _BLOCK_SIZE))
    random.SystemRandom().shuffle(blocks)
    for first in blocks:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock:
            try:
                lock.bind(f"\0intertie-ports/{first}")
            except OSError:
                continue
            os.dup(lock.fileno())
        yield from range(first, first + _BLOCK_SIZE)


_reserved = _reserve_ports()
_reserved_lock = threading.Lock()


def free_port(*, udp: bool = False) -> int:
    """Return a free TCP or UDP port. Raises OSError if all are in use or reserved."""
    kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
    with _reserved_lock:
        for port in _reserved:
            with socket.socket(type=kind) as listener, suppress(OSError):
                listener.bind(("127.0.0.1", port))
                return port
    raise OSError(f"no port from {FIRST_PORT} to {LAST_PORT} is free")


def free_ports(count: int) -> list[int]:
    """Return `count` free TCP ports."""
    return [free_port() for _ in range(count)]


def _first_ephemeral_port() -> int:
    """Return the start of the ephemeral port range, or `LAST_PORT` if it leaves too few ports."""
    try:
        first, _ = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    except OSError:
        return LAST_PORT
    return int(first) if FIRST_PORT + 4_000 < int(first) < LAST_PORT else LAST_PORT
