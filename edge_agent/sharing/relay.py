"""Carry packets between a local program and a TLS connection, in one thread."""

import os
import select
import socket
import ssl
import struct
from collections import deque
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from edge_agent.sharing.packets import MAX_APPEND_BYTES, with_length
from edge_agent.supervisor.machine.linux import memory_file

HELLO = struct.Struct("!BB")
"""A client first sends its rank and the index of a directory."""
WELCOME = b"\1"
"""The server's answer: the version of `packets`."""
SUCCEEDED = bytes(4)
"""A client ends with this empty packet if its command has succeeded."""
DROP = b""
CONNECT_TIMEOUT_S = 300
"""Both sides wait this long, because a rank connects only once and may be short of CPU time."""
_LINK_TIMEOUT_S = 900
_PROBES = 30
_BUFFER_BYTES = MAX_APPEND_BYTES + 4096
_RECORD_BYTES = 16 << 10
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


def tls_context(identity_pem: str, *, is_server: bool) -> ssl.SSLContext:
    """Return a context that accepts only a peer with the same key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    fd = memory_file(identity_pem)
    context.load_cert_chain(f"/proc/self/fd/{fd}")
    context.load_verify_locations(f"/proc/self/fd/{fd}")
    os.close(fd)
    return context


class Part(Protocol):
    """Something that `run` advances."""

    def advance(self, ready: Container[int]) -> None:
        """Use the descriptors that are `ready`, and never wait. Raises EOFError or OSError."""

    def events(self) -> Iterator[tuple[int, int]]:
        """Yield each descriptor that it waits for, with the events of poll(2)."""

    def timeout_ms(self) -> int | None:
        """Return after what time it must advance even without an event."""


class Direction:
    """Copies whole packets from one socket to another.

    `on_packet` gets each without its length. It returns None, another packet to send, or `DROP`.
    """

    def __init__(
        self,
        source: socket.socket,
        target: socket.socket,
        on_packet: Callable[[memoryview], bytes | None],
    ) -> None:
        self.source = source
        self.target = target
        _configure(source)
        self._on_packet = on_packet
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._unsent = deque[memoryview]()
        self._blocking_pieces = 0
        """How many of `_unsent` must go before the buffer is free. Later ones do not delay it."""
        self._observed = 0
        self._received = 0
        self._has_more = True
        """Whether TLS may hold data that no event would announce."""

    def send(self, packet: bytes) -> None:
        """Add a packet between those of the source."""
        self._unsent.append(memoryview(with_length(packet)))

    def events(self) -> Iterator[tuple[int, int]]:
        """See `Part`."""
        if self.is_sending:
            yield self.target.fileno(), select.POLLOUT
        if not self._blocking_pieces:
            yield self.source.fileno(), select.POLLIN

    def timeout_ms(self) -> int | None:
        """See `Part`."""
        return 0 if self._has_more and not self._blocking_pieces else None

    @property
    def is_sending(self) -> bool:
        """Whether the target has yet to take a packet."""
        return bool(self._unsent)

    def advance(self, ready: Container[int]) -> None:
        """See `Part`."""
        if not self._blocking_pieces and (self._has_more or self.source.fileno() in ready):
            self._has_more = self._receive()
            self._observe_packets()
            self._blocking_pieces = len(self._unsent)
        try:
            while self._unsent:
                piece = self._unsent[0]
                sent = self.target.send(piece) if piece else 0
                if sent < len(piece):
                    self._unsent[0] = piece[sent:]
                else:
                    self._unsent.popleft()
                    self._blocking_pieces = max(0, self._blocking_pieces - 1)
        except _WOULD_BLOCK:
            return

    def _receive(self) -> bool:
        """Read all that fits, since TLS yields only 16 KiB a call. Return whether more may wait."""
        buffer = self._buffer
        if self._observed:
            rest = buffer[self._observed : self._received]
            buffer[: len(rest)] = rest
            self._received = len(rest)
            self._observed = 0
        before = self._received
        while self._received < _BUFFER_BYTES:
            try:
                count = self.source.recv_into(buffer[self._received :])
            except _WOULD_BLOCK:
                return False
            if not count:
                break
            self._received += count
            if count < _RECORD_BYTES and self._received < _BUFFER_BYTES:
                return False  # TLS has yielded a whole record, and poll(2) announces the next.
        if self._received == before:
            raise EOFError("the connection was closed")
        return True

    def _observe_packets(self) -> None:
        buffer = self._buffer
        queued = 0
        while (start := self._observed + 4) <= self._received:
            end = start + int.from_bytes(buffer[self._observed : start])
            if end - self._observed > _BUFFER_BYTES:
                raise EOFError("a packet is too large")
            if end > self._received:
                break
            if (replacement := self._on_packet(buffer[start:end])) is not None:
                self._unsent.append(buffer[queued : self._observed])
                if replacement != DROP:
                    self.send(replacement)
                queued = end
            self._observed = end
        self._unsent.append(buffer[queued : self._observed])


def local_pair(kind: int = socket.SOCK_STREAM) -> tuple[socket.socket, socket.socket]:
    """Return sockets for a local program. Large buffers save switches between the processes."""
    pair = socket.socketpair(type=kind)
    for each in pair:
        each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
    return pair


def run(parts: Sequence[Part], lock: AbstractContextManager[object]) -> None:
    """Advance the parts until a side closes (EOFError) or fails (OSError).

    While `lock` is free, each complete packet is either unread or was passed to its `on_packet`.
    """
    ready: dict[int, int] = {}
    while True:
        with lock:
            for part in parts:
                part.advance(ready)
        masks: dict[int, int] = {}
        timeouts = []
        poll = select.poll()
        for part in parts:
            for fd, mask in part.events():
                masks[fd] = masks.get(fd, 0) | mask
                poll.register(fd, masks[fd])
            if (timeout_ms := part.timeout_ms()) is not None:
                timeouts.append(timeout_ms)
        ready = dict(poll.poll(min(timeouts, default=None)))


def _configure(connection: socket.socket) -> None:
    connection.setblocking(False)
    if connection.family != socket.AF_UNIX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        set_link_timeout(connection, _LINK_TIMEOUT_S)


def set_link_timeout(connection: socket.socket, timeout_s: int) -> None:
    """Fail a connection whose peer's kernel has not answered for this long."""
    interval_s = max(1, timeout_s // _PROBES)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, interval_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_s * 1000)
