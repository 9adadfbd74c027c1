"""Simulated streams between hosts, with delay, packet loss and partitions.

An open stream is ordered and reliable, like gRPC over TCP. A lost packet delays its message and all
later ones. Messages sent during a partition are buffered, and are lost if the stream closes. An
endpoint detects a close by a notification or by its idle timeout; until then the stream is
half-open.

The `drop`, `duplicate` and `reorder` conditions affect single messages, which cannot happen on a
real stream. They test the guarantee that run inventories and retransmissions repair such errors.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from intertie.twin.engine.host import Host
from intertie.twin.engine.loop import MS, Loop

LOOK_MS = 500
"""Polling interval of the idle check while a host is frozen."""
LOOK_MOST_MS = 2_500
"""Maximum interval between idle checks, because the idle timeout can change."""
RESENT_MS = 200
"""TCP retransmission timeout. It doubles with each consecutive loss."""
LATE_MS = 5_000
"""Maximum extra delay of a reordered message. Most delays are much shorter."""


@dataclass(slots=True)
class Weather:
    """Conditions of one direction between two hosts. All fields but `delay_ms` are probabilities."""

    delay_ms: float = 0.0
    loss: float = 0.0
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0


CLEAR = Weather()


class Network:
    """Tracks partitions, network conditions and open streams. `delay_ms` is the mean latency."""

    def __init__(self, loop: Loop, rng: random.Random, *, delay_ms: float) -> None:
        self.loop = loop
        self.rng = rng
        self.delay_ms = delay_ms
        self.weather: dict[tuple[str, str], Weather] = {}
        self.lost = 0
        self.cuts: dict[tuple[str, str], int] = {}
        """Number of active partitions for each (source, target) pair."""
        self._streams: list[Stream] = []

    def cut(self, source: str, target: str) -> None:
        """Block traffic in one direction. Overlapping partitions are counted."""
        self.cuts[source, target] = self.cuts.get((source, target), 0) + 1

    def mend(self, source: str, target: str) -> None:
        """Remove one partition. If it was the last one, deliver the buffered messages."""
        left = self.cuts.get((source, target), 0) - 1
        assert left >= 0, "there is no partition to heal"
        if left:
            self.cuts[source, target] = left
            return
        del self.cuts[source, target]
        for stream in [s for s in self._streams if s.joins(source, target)]:
            stream.flush()

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether traffic from `source` to `target` is blocked."""
        return (source, target) in self.cuts

    def connects(self, one: str, other: str) -> bool:
        """Return whether traffic can pass in both directions."""
        return not self.is_cut(one, other) and not self.is_cut(other, one)

    def open(self, stream: "Stream") -> None:
        """Register a new stream."""
        self._streams.append(stream)

    def over(self, stream: "Stream") -> None:
        """Unregister a stream after both endpoints have closed."""
        self._streams.remove(stream)

    def streams_of(self, host: Host) -> list[tuple["Stream", int]]:
        """Return the (stream, endpoint index) pairs of a host's open endpoints."""
        return [
            (stream, index)
            for stream in self._streams
            for index in (0, 1)
            if stream.ends[index].host is host and stream.ends[index].is_open
        ]


@dataclass(slots=True)
class End:
    """One side of a stream."""

    host: Host
    heard: Callable[[object], None]
    closed: Callable[[], None]
    silence_ms: int
    is_open: bool = True
    heard_ns: int = 0
    last_ns: int = 0
    waiting: list[object] = field(default_factory=list)


class Stream:
    """A bidirectional stream. `endpoints[0]` is the client and `endpoints[1]` is the server."""

    def __init__(self, network: Network, dialler: End, acceptor: End) -> None:
        self.ends = (dialler, acceptor)
        one, other = dialler.host.name, acceptor.host.name
        self._paths = ((one, other), (other, one))
        """The (source, target) pair for messages sent from each endpoint."""
        self._network = network
        network.open(self)
        for index in (0, 1):
            self.ends[index].heard_ns = network.loop.now_ns
            self._look(index)

    def joins(self, source: str, target: str) -> bool:
        """Return whether the stream connects these two hosts."""
        return (source, target) in self._paths

    # --- Messages ---

    def send(self, index: int, message: object) -> None:
        """Send a message from an endpoint. It is dropped if that endpoint is closed."""
        end = self.ends[index]
        if not end.is_open:
            return
        network, path = self._network, self._paths[index]
        if end.waiting or path in network.cuts:
            end.waiting.append(message)
            return
        weather = network.weather.get(path, CLEAR)
        if weather is CLEAR:
            self._deliver(index, message, weather)
            return
        rng = network.rng
        if weather.drop and rng.random() < weather.drop:
            network.lost += 1
            return
        self._deliver(index, message, weather)
        if weather.duplicate and rng.random() < weather.duplicate:
            self._deliver(index, message, weather)

    def _deliver(self, index: int, message: object, weather: Weather) -> None:
        network, end = self._network, self.ends[index]
        rng = network.rng
        delay_ms = (network.delay_ms + weather.delay_ms) * (0.5 + rng.random())
        if weather.loss:
            resent_ms = RESENT_MS
            while rng.random() < weather.loss:
                delay_ms += resent_ms
                resent_ms *= 2
        at_ns = network.loop.now_ns + int(delay_ms * MS)
        if weather.reorder and rng.random() < weather.reorder:
            at_ns += int(rng.random() ** 4 * LATE_MS * MS)
        else:
            at_ns = end.last_ns = max(at_ns, end.last_ns)
        network.loop.at(at_ns, self.ends[1 - index].host.do, self._hear, 1 - index, message)

    def _hear(self, index: int, message: object) -> None:
        end = self.ends[index]
        if end.is_open:
            end.heard_ns = self._network.loop.now_ns
            end.heard(message)

    def flush(self) -> None:
        """Send the buffered messages in each direction that is no longer partitioned."""
        for index in (0, 1):
            end = self.ends[index]
            if end.waiting and not self._network.is_cut(*self._paths[index]):
                waiting, end.waiting = end.waiting, []
                for message in waiting:
                    self.send(index, message)

    # --- Closing ---

    def close(self, index: int) -> None:
        """Close an endpoint, and notify the peer unless the path is partitioned."""
        end = self.ends[index]
        if not end.is_open:
            return
        self._shut(index)
        if not self._network.is_cut(*self._paths[index]):
            at_ns = self._network.loop.now_ns + int(self._network.delay_ms * MS)
            self._network.loop.at(max(at_ns, end.last_ns), self._hung_up, 1 - index)

    def vanish(self, index: int) -> None:
        """Close an endpoint without notifying the peer, as after a power loss."""
        if self.ends[index].is_open:
            self._shut(index)

    def _shut(self, index: int) -> None:
        end = self.ends[index]
        end.is_open = False
        end.waiting.clear()
        if not self.ends[1 - index].is_open:
            self._network.over(self)
        end.closed()

    def _hung_up(self, index: int) -> None:
        end = self.ends[index]
        if end.is_open:
            end.host.do(self.close, index)

    def _look(self, index: int) -> None:
        """Close the endpoint if its idle timeout has expired, otherwise schedule the next check."""
        end, loop = self.ends[index], self._network.loop
        if not end.is_open:
            return
        silent_ns = end.heard_ns + end.silence_ms * MS
        if end.host.is_frozen:
            loop.after(LOOK_MS, self._look, index)
        elif silent_ns > loop.now_ns:
            loop.at(min(silent_ns, loop.now_ns + LOOK_MOST_MS * MS), self._look, index)
        else:
            self.close(index)
