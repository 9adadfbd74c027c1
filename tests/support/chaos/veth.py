"""A virtual network that drops real packets. Needs root and permission to create namespaces.

A relay process listens in its own network namespace, behind a veth pair, and forwards each
connection to the same loopback port. A partition sends one direction to an unused MAC address.
Connections are not refused, so TCP retransmits as it does when a cable is pulled. A proxy cannot
simulate that.

    python -m tests.support.chaos.veth PORT...

The relay exits when its standard input closes, which also removes the namespace.
"""

import asyncio
import ctypes
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from tests.support.fault_proxy import FaultProxy

_NEW_NETWORK = 0x40000000  # CLONE_NEWNET
_FIRST = IPv4Address("100.64.0.0")  # RFC 6598 shared address space.
_NETS = 1 << 20
_MACS = {"up": "02:00:00:00:00:01", "down": "02:00:00:00:00:02"}
"""MAC addresses of the relay's interface ("up") and of the test's interface ("down")."""
_UNUSED_MAC = "02:00:00:00:00:03"


@dataclass(frozen=True)
class VirtualNetwork:
    """A virtual network to a set of loopback ports. Connect to `address`, and `close` it at the
    end.
    """

    address: str
    relay: "subprocess.Popen[str]"
    _lock: threading.Lock = field(default_factory=threading.Lock, repr=False)

    @classmethod
    def create(cls, ports: Sequence[int]) -> "VirtualNetwork | None":
        """Create the network. Return None if this machine does not permit it."""
        relay = subprocess.Popen(
            [sys.executable, "-m", "tests.support.chaos.veth", *map(str, ports)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        network = cls(_line(relay), relay)
        if network.address:
            return network
        network.close()
        return None

    def set_partition(self, direction: str, *, is_partitioned: bool) -> None:
        """Drop or pass all packets in one direction: "up" to the relay, or "down" from it."""
        assert self.relay.stdin is not None, "a pipe"
        with self._lock:
            self.relay.stdin.write(
                f"{direction} {_UNUSED_MAC if is_partitioned else _MACS[direction]}\n"
            )
            self.relay.stdin.flush()
            assert _line(self.relay) == direction, "the relay has ended"

    def close(self) -> None:
        """Stop the relay, which removes the network."""
        self.relay.communicate()


def _line(relay: "subprocess.Popen[str]") -> str:
    assert relay.stdout is not None, "a pipe"
    return relay.stdout.readline().strip()


class _Namespace:
    """A handle to the calling thread's current network namespace."""

    def __init__(self) -> None:
        self._file = os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    def enter(self) -> None:
        """Move the calling thread into the namespace."""
        _libc_call("setns", self._file, _NEW_NETWORK)

    def ip(self, command: str) -> None:
        """Enter the namespace and run an `ip` command."""
        self.enter()
        subprocess.run(["ip", *command.split()], check=True, stdout=subprocess.DEVNULL)


def _libc_call(name: str, *arguments: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if getattr(libc, name)(*arguments):
        raise OSError(ctypes.get_errno(), name)


async def _relay(ports: Sequence[int]) -> None:
    pid = os.getpid()
    test_address, relay_address = (str(_FIRST + 4 * (pid % _NETS) + n) for n in (1, 2))
    interface = f"it{pid}"
    outside = _Namespace()
    _libc_call("unshare", _NEW_NETWORK)
    inside = _Namespace()
    inside.ip(
        f"link add {interface} address {_MACS['up']} type veth"
        f" peer name {interface} address {_MACS['down']} netns {os.getppid()}"
    )
    for namespace, address in ((inside, relay_address), (outside, test_address)):
        namespace.ip(f"address add {address}/30 dev {interface}")
        namespace.ip(f"link set {interface} up")
        if namespace is inside:
            listeners = [socket.create_server((relay_address, port)) for port in ports]
    neighbour = {"up": (outside, relay_address), "down": (inside, test_address)}

    def route(direction: str, to: str) -> None:
        namespace, address = neighbour[direction]
        namespace.ip(f"neighbour replace {address} lladdr {to} dev {interface} nud permanent")
        outside.enter()

    for direction, to in _MACS.items():
        route(direction, to)
    for port, listener in zip(ports, listeners, strict=True):
        await FaultProxy(f"127.0.0.1:{port}").open(listener)
    print(relay_address, flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        direction, to = line.split()
        route(direction, to)
        print(direction, flush=True)


if __name__ == "__main__":
    asyncio.run(_relay([int(port) for port in sys.argv[1:]]))
