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

from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS, Loop

FROZEN_POLL_MS = 500
"""Polling interval of the idle check while a host is frozen."""
MAX_IDLE_CHECK_MS = 2_500
"""Maximum interval between idle checks, because the idle timeout can change."""
RETRANSMIT_MS = 200
"""TCP retransmission timeout. It doubles with each consecutive loss."""
MAX_REORDER_MS = 5_000
"""Maximum extra delay of a reordered message. Most delays are much shorter."""


@dataclass(slots=True)
class Conditions:
    """Network conditions in one direction. All fields except `delay_ms` are probabilities."""

    delay_ms: float = 0.0
    loss: float = 0.0
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0


HEALTHY = Conditions()


class Network:
    """Tracks partitions, network conditions and open streams. `delay_ms` is the mean latency."""

    def __init__(self, loop: Loop, rng: random.Random, *, delay_ms: float) -> None:
        self.loop = loop
        self.rng = rng
        self.delay_ms = delay_ms
        self.intercept: Callable[[str, object], object | None] = lambda _, message: message
        """Takes the sender and a message. Returns what arrives, or None to close the stream."""
        self.conditions: dict[tuple[str, str], Conditions] = {}
        self.partitions: dict[tuple[str, str], int] = {}
        """Number of active partitions for each (source, target) pair."""
        self._streams: list[Stream] = []

    def partition(self, source: str, target: str) -> None:
        """Block traffic in one direction. Overlapping partitions are counted."""
        self.partitions[source, target] = self.partitions.get((source, target), 0) + 1

    def heal(self, source: str, target: str) -> None:
        """Remove one partition. If it was the last one, deliver the buffered messages."""
        remaining = self.partitions.get((source, target), 0) - 1
        assert remaining >= 0, "there is no partition to heal"
        if remaining:
            self.partitions[source, target] = remaining
            return
        del self.partitions[source, target]
        for stream in [s for s in self._streams if s.connects_hosts(source, target)]:
            stream.flush()

    def is_partitioned(self, source: str, target: str) -> bool:
        """Return whether traffic from `source` to `target` is blocked."""
        return (source, target) in self.partitions

    def is_reachable(self, one: str, other: str) -> bool:
        """Return whether traffic can pass in both directions."""
        return not self.is_partitioned(one, other) and not self.is_partitioned(other, one)

    def register(self, stream: "Stream") -> None:
        """Register a new stream."""
        self._streams.append(stream)

    def unregister(self, stream: "Stream") -> None:
        """Unregister a stream after both endpoints have closed."""
        self._streams.remove(stream)

    def streams_of(self, host: Host) -> list[tuple["Stream", int]]:
        """Return the (stream, endpoint index) pairs of a host's open endpoints."""
        return [
            (stream, index)
            for stream in self._streams
            for index in (0, 1)
            if stream.endpoints[index].host is host and stream.endpoints[index].is_open
        ]


@dataclass(slots=True)
class Endpoint:
    """One side of a stream."""

    host: Host
    on_message: Callable[[object], None]
    on_close: Callable[[], None]
    idle_timeout_ms: int
    is_open: bool = True
    last_received_ns: int = 0
    last_delivery_ns: int = 0
    buffered: list[object] = field(default_factory=list)
    alias: str = ""
    """The host's name in this network, if it has another one in its own federation."""

    @property
    def name(self) -> str:
        """The host's name in this network."""
        return self.alias or self.host.name


class Stream:
    """A bidirectional stream. `endpoints[0]` is the client and `endpoints[1]` is the server."""

    def __init__(self, network: Network, client: Endpoint, server: Endpoint) -> None:
        self.endpoints = (client, server)
        one, other = client.name, server.name
        self._paths = ((one, other), (other, one))
        """The (source, target) pair for messages sent from each endpoint."""
        self._network = network
        network.register(self)
        for index in (0, 1):
            self.endpoints[index].last_received_ns = network.loop.now_ns
            self._check_idle(index)

    def connects_hosts(self, source: str, target: str) -> bool:
        """Return whether the stream connects these two hosts."""
        return (source, target) in self._paths

    # --- Messages --------------------------------------------------------------------------------

    def send(self, index: int, message: object) -> None:
        """Send a message from an endpoint. It is dropped if that endpoint is closed."""
        endpoint = self.endpoints[index]
        if not endpoint.is_open:
            return
        network, path = self._network, self._paths[index]
        if endpoint.buffered or path in network.partitions:
            endpoint.buffered.append(message)
            return
        conditions = network.conditions.get(path, HEALTHY)
        if conditions is HEALTHY:
            self._deliver(index, message, conditions)
            return
        rng = network.rng
        if conditions.drop and rng.random() < conditions.drop:
            return
        self._deliver(index, message, conditions)
        if conditions.duplicate and rng.random() < conditions.duplicate:
            self._deliver(index, message, conditions)

    def _deliver(self, index: int, message: object, conditions: Conditions) -> None:
        network, endpoint = self._network, self.endpoints[index]
        rng = network.rng
        delay_ms = (network.delay_ms + conditions.delay_ms) * (0.5 + rng.random())
        if conditions.loss:
            retransmit_ms = RETRANSMIT_MS
            while rng.random() < conditions.loss:
                delay_ms += retransmit_ms
                retransmit_ms *= 2
        at_ns = network.loop.now_ns + int(delay_ms * MS)
        if conditions.reorder and rng.random() < conditions.reorder:
            at_ns += int(rng.random() ** 4 * MAX_REORDER_MS * MS)
        else:
            at_ns = endpoint.last_delivery_ns = max(at_ns, endpoint.last_delivery_ns)
        network.loop.at(
            at_ns, self.endpoints[1 - index].host.call, self._receive, 1 - index, message
        )

    def _receive(self, index: int, message: object) -> None:
        endpoint = self.endpoints[index]
        if endpoint.is_open:
            endpoint.last_received_ns = self._network.loop.now_ns
            arrived = self._network.intercept(self.endpoints[1 - index].name, message)
            if arrived is None:
                self.close(index)
            else:
                endpoint.on_message(arrived)

    def flush(self) -> None:
        """Send the buffered messages in each direction that is no longer partitioned."""
        for index in (0, 1):
            endpoint = self.endpoints[index]
            if endpoint.buffered and not self._network.is_partitioned(*self._paths[index]):
                buffered, endpoint.buffered = endpoint.buffered, []
                for message in buffered:
                    self.send(index, message)

    # --- Closing ---------------------------------------------------------------------------------

    def close(self, index: int) -> None:
        """Close an endpoint, and notify the peer unless the path is partitioned."""
        endpoint = self.endpoints[index]
        if not endpoint.is_open:
            return
        self._close_endpoint(index)
        if not self._network.is_partitioned(*self._paths[index]):
            at_ns = self._network.loop.now_ns + int(self._network.delay_ms * MS)
            self._network.loop.at(
                max(at_ns, endpoint.last_delivery_ns), self._on_peer_closed, 1 - index
            )

    def abort(self, index: int) -> None:
        """Close an endpoint without notifying the peer, as after a power loss."""
        if self.endpoints[index].is_open:
            self._close_endpoint(index)

    def _close_endpoint(self, index: int) -> None:
        endpoint = self.endpoints[index]
        endpoint.is_open = False
        endpoint.buffered.clear()
        if not self.endpoints[1 - index].is_open:
            self._network.unregister(self)
        endpoint.on_close()

    def _on_peer_closed(self, index: int) -> None:
        endpoint = self.endpoints[index]
        if endpoint.is_open:
            endpoint.host.call(self.close, index)

    def _check_idle(self, index: int) -> None:
        """Close the endpoint if its idle timeout has expired, otherwise schedule the next check."""
        endpoint, loop = self.endpoints[index], self._network.loop
        if not endpoint.is_open:
            return
        idle_deadline_ns = endpoint.last_received_ns + endpoint.idle_timeout_ms * MS
        if endpoint.host.is_frozen:
            loop.after(FROZEN_POLL_MS, self._check_idle, index)
        elif idle_deadline_ns > loop.now_ns:
            loop.at(
                min(idle_deadline_ns, loop.now_ns + MAX_IDLE_CHECK_MS * MS), self._check_idle, index
            )
        else:
            self.close(index)
