"""A real network between two processes, to lose real packets on: needs root, and leave to make one.

A relay listens in a network namespace of its own, behind a pair of virtual interfaces, and leads
whoever dials it to the same port of loopback. A cut sends what goes one way to a card that nobody
has. So nothing is refused: TCP repeats itself, as when a cable is pulled, which no proxy shows.

    python -m tests.support.chaos.veth PORT...

The namespace goes with the relay, and that with its standard input.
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

from tests.support.cut_proxy import CutProxy

_NEW_NETWORK = 0x40000000  # CLONE_NEWNET
_FIRST = IPv4Address("100.64.0.0")  # RFC 6598: no host of the outside
_NETS = 1 << 20
_CARDS = {"up": "02:00:00:00:00:01", "down": "02:00:00:00:00:02"}
"""Of the relay's end, to which everything goes up, and of ours."""
_NOBODY = "02:00:00:00:00:03"


@dataclass(frozen=True)
class Ether:
    """A network to the ports that were given; dial them at `address`, and `end` it in the end."""

    address: str
    relay: "subprocess.Popen[str]"
    _asking: threading.Lock = field(default_factory=threading.Lock, repr=False)

    @classmethod
    def lay(cls, ports: Sequence[int]) -> "Ether | None":
        """Make one; None where this machine lets us make none."""
        relay = subprocess.Popen(
            [sys.executable, "-m", "tests.support.chaos.veth", *map(str, ports)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        made = cls(_line(relay), relay)
        if made.address:
            return made
        made.end()
        return None

    def cut(self, way: str, *, is_cut: bool) -> None:
        """Lose, or let pass, every packet that goes `up` to the relay, or `down` from it."""
        assert self.relay.stdin is not None, "a pipe"
        with self._asking:
            self.relay.stdin.write(f"{way} {_NOBODY if is_cut else _CARDS[way]}\n")
            self.relay.stdin.flush()
            assert _line(self.relay) == way, "the relay has ended"

    def end(self) -> None:
        """Let the network go."""
        self.relay.communicate()


def _line(relay: "subprocess.Popen[str]") -> str:
    assert relay.stdout is not None, "a pipe"
    return relay.stdout.readline().strip()


class _Namespace:
    """One that this thread can enter."""

    def __init__(self) -> None:
        self._file = os.open("/proc/thread-self/ns/net", os.O_RDONLY)

    def enter(self) -> None:
        """Be in it from now on."""
        _called("setns", self._file, _NEW_NETWORK)

    def ip(self, command: str) -> None:
        """Enter it, and change it."""
        self.enter()
        subprocess.run(["ip", *command.split()], check=True, stdout=subprocess.DEVNULL)


def _called(name: str, *arguments: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if getattr(libc, name)(*arguments):
        raise OSError(ctypes.get_errno(), name)


async def _relay(ports: Sequence[int]) -> None:
    pid = os.getpid()
    ours, theirs = (str(_FIRST + 4 * (pid % _NETS) + n) for n in (1, 2))
    card = f"it{pid}"
    outside = _Namespace()
    _called("unshare", _NEW_NETWORK)
    inside = _Namespace()
    inside.ip(
        f"link add {card} address {_CARDS['up']} type veth"
        f" peer name {card} address {_CARDS['down']} netns {os.getppid()}"
    )
    for space, address in ((inside, theirs), (outside, ours)):
        space.ip(f"address add {address}/30 dev {card}")
        space.ip(f"link set {card} up")
        if space is inside:
            listeners = [socket.create_server((theirs, port)) for port in ports]
    neighbour = {"up": (outside, theirs), "down": (inside, ours)}

    def lead(way: str, to: str) -> None:
        space, address = neighbour[way]
        space.ip(f"neighbour replace {address} lladdr {to} dev {card} nud permanent")
        outside.enter()

    for way, to in _CARDS.items():
        lead(way, to)
    for port, listener in zip(ports, listeners, strict=True):
        await CutProxy(f"127.0.0.1:{port}").open(listener)
    print(theirs, flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        way, to = line.split()
        lead(way, to)
        print(way, flush=True)


if __name__ == "__main__":
    asyncio.run(_relay([int(port) for port in sys.argv[1:]]))
