"""UDP forwarding for the delay proxy.

As on a real network, datagrams are dropped during a partition and jitter can reorder them.
Datagrams are also dropped if no path is configured, so that an unknown distance is never measured
as a short one.
"""

import asyncio
import contextlib
import random
import socket
from collections import OrderedDict
from collections.abc import Callable

from intertie.devcluster.delay.paths import Route, Table

Address = tuple[str, int]

LARGEST = 65_535
MOST_SENDERS = 64
"""Maximum senders tracked per listener. The least recently active one is evicted first."""
ANSWER_S = 2.0
"""How long responses are forwarded to a sender after its last datagram."""


class DatagramDoor:
    """Forwards the datagrams of one route, with the delays that `table` has when each is sent."""

    def __init__(self, route: Route, table: Table, rng: random.Random) -> None:
        self._route = route
        self._table = table
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        host, _, port = route.target.rpartition(":")
        self._target = host, int(port)
        self._senders: OrderedDict[Address, socket.socket] = OrderedDict()
        self._ends: dict[Address, asyncio.TimerHandle] = {}
        self._door = _open()
        self._door.bind(("127.0.0.1", route.listen))
        self._loop.add_reader(self._door, self._from_senders)

    @property
    def port(self) -> int:
        """The listening port."""
        return int(self._door.getsockname()[1])

    def close(self) -> None:
        """Stop forwarding. Datagrams in flight are dropped."""
        for sender in list(self._senders):
            self._forget(sender)
        self._loop.remove_reader(self._door)
        self._door.close()

    def _from_senders(self) -> None:
        with contextlib.suppress(OSError):
            data, sender = self._door.recvfrom(LARGEST)
            self._depart(self._route.origin, self._route.place, lambda: self._ask(sender, data))

    def _ask(self, sender: Address, data: bytes) -> None:
        """Send a datagram to the target from a socket dedicated to its sender."""
        if self._door.fileno() < 0:
            return
        if sender not in self._senders:
            self._remember(sender)
        self._senders.move_to_end(sender)
        if (end := self._ends.pop(sender, None)) is not None:
            end.cancel()
        self._ends[sender] = self._loop.call_later(ANSWER_S, self._forget, sender)
        with contextlib.suppress(OSError):
            self._senders[sender].send(data)

    def _from_target(self, sender: Address, back: socket.socket) -> None:
        with contextlib.suppress(OSError):
            data = back.recv(LARGEST)
            self._depart(self._route.place, self._route.origin, lambda: self._answer(sender, data))

    def _answer(self, sender: Address, data: bytes) -> None:
        if self._door.fileno() >= 0:
            with contextlib.suppress(OSError):
                self._door.sendto(data, sender)

    def _depart(self, origin: str, place: str, arrive: Callable[[], None]) -> None:
        path = self._table.given(origin, place)
        if path is not None and not path.cut:
            self._loop.call_later(path.draw_s(self._rng), arrive)

    def _remember(self, sender: Address) -> None:
        if len(self._senders) >= MOST_SENDERS:
            self._forget(next(iter(self._senders)))
        back = _open()
        back.connect(self._target)
        self._senders[sender] = back
        self._loop.add_reader(back, self._from_target, sender, back)

    def _forget(self, sender: Address) -> None:
        back = self._senders.pop(sender)
        self._ends.pop(sender).cancel()
        self._loop.remove_reader(back)
        back.close()


def _open() -> socket.socket:
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.setblocking(False)
    return made
