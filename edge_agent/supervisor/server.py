"""The supervisor's Unix socket server.

Only root and the supervisor's own user may connect. Descendants of the supervisor are rejected, so
a task cannot control it even if it runs as the same user. A peer that does not read its replies is
disconnected, and must reconnect and `list` the runs.
"""

import contextlib
import os
import selectors
import socket
import struct
from collections.abc import Callable
from typing import Final

from edge_agent.supervisor import launch, protocol
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.protocol import Body, Framer, ProtocolError

MAX_CONNECTIONS: Final = 8
MAX_UNSENT_BYTES: Final = 2 * protocol.MAX_MESSAGE_BYTES
_READ_BYTES: Final = 1 << 16
_SEND_AT_BYTES: Final = 1 << 18
"""Buffered output above this size is sent before the loop iteration ends."""


class PeerConnection:
    """The socket and buffers of one peer."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.framer = Framer()
        self.unsent = bytearray()
        self.greeted = False
        self.closing = False


class SocketServer:
    """Accepts connections and passes their requests to `handler(tag, op, body)`.

    `on_close` is called when any peer has disconnected, and then `on_idle` if it was the last one.
    """

    def __init__(
        self,
        selector: selectors.BaseSelector,
        path: str,
        handler: Callable[[int, str, Body], None],
        on_close: Callable[[], None],
        on_idle: Callable[[], None],
    ) -> None:
        self._on_close = on_close
        self._on_idle = on_idle
        self._selector = selector
        self._handler = handler
        self._connections: set[PeerConnection] = set()
        self._waiting: dict[int, tuple[PeerConnection, int]] = {}
        self._tags = 0
        self._unflushed: set[PeerConnection] = set()
        self.path = path
        self._listener = _listen(path)
        self._file = os.stat(path)
        selector.register(self._listener, selectors.EVENT_READ, self._accept)

    def close(self) -> None:
        """Flush and close all connections. Remove the socket file unless it was replaced."""
        for connection in list(self._connections):
            self._flush(connection)
            self._close(connection)
        self._selector.unregister(self._listener)
        self._listener.close()
        with contextlib.suppress(OSError):  # the directory may have been moved away
            if os.path.samestat(self._file, os.stat(self.path)):
                os.unlink(self.path)

    def reply(self, tag: int, result: Body) -> None:
        """Send the result of a request, if the peer is still connected."""
        self._respond(tag, lambda number: protocol.reply(number, result))

    def reject(self, tag: int, error: ProtocolError) -> None:
        """Send an error reply, if the peer is still connected."""
        self._respond(tag, lambda number: protocol.error_reply(number, error))

    def _respond(self, tag: int, frame: Callable[[int], bytes]) -> None:
        connection, number = self._waiting.pop(tag)
        if connection in self._connections:
            self._send(connection, frame(number))

    def broadcast(self, note: str, run: Body) -> None:
        """Notify every peer that has completed the hello."""
        frame = protocol.notification(note, run)
        for connection in [each for each in self._connections if each.greeted]:
            self._send(connection, frame)

    def _accept(self) -> None:
        try:
            sock, _ = self._listener.accept()
        except OSError:
            return
        if len(self._connections) >= MAX_CONNECTIONS or not _is_authorized(sock):
            sock.close()
            return
        sock.setblocking(False)
        connection = PeerConnection(sock)
        self._connections.add(connection)
        self._selector.register(sock, selectors.EVENT_READ, lambda: self._ready(connection))

    def _ready(self, connection: PeerConnection) -> None:
        self._flush(connection)
        if connection not in self._connections or connection.closing:
            return
        try:
            data = connection.sock.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._close(connection)
            return
        try:
            for line in connection.framer.feed(data):
                self._request(connection, line)
        except ProtocolError as error:
            self._send(connection, protocol.error_reply(0, error))
            connection.closing = True

    def _request(self, connection: PeerConnection, line: bytes) -> None:
        body = protocol.decode(line)
        number = body.get("id")
        if type(number) is not int:
            raise ProtocolError(protocol.MALFORMED, "expected an integer", "id")
        self._tags += 1
        self._waiting[self._tags] = (connection, number)
        try:
            op = body.get("op")
            if op not in protocol.OPS:
                known = ", ".join(protocol.OPS)
                raise ProtocolError(protocol.UNKNOWN_OP, f"expected one of {known}", "op")
            if not connection.greeted and op != "hello":
                raise ProtocolError(protocol.HELLO_FIRST, "send hello first", "op")
            if op == "hello":
                protocol.negotiate_version(body.get("versions"))
                connection.greeted = True
            self._handler(self._tags, op, body)
        except ProtocolError as error:
            self.reject(self._tags, error)

    def _send(self, connection: PeerConnection, frame: bytes) -> None:
        connection.unsent += frame
        self._unflushed.add(connection)
        if len(connection.unsent) > _SEND_AT_BYTES:
            self._flush(connection)

    def flush(self) -> None:
        """Send the buffered frames. Called once per loop iteration to batch writes."""
        for connection in self._unflushed & self._connections:
            self._flush(connection)
        self._unflushed.clear()

    def _flush(self, connection: PeerConnection) -> None:
        try:
            while connection.unsent:
                sent = connection.sock.send(connection.unsent)
                del connection.unsent[:sent]
        except BlockingIOError:
            if len(connection.unsent) > MAX_UNSENT_BYTES:
                self._close(connection)
                return
        except OSError:
            self._close(connection)
            return
        if connection.closing and not connection.unsent:
            self._close(connection)
        elif connection in self._connections:
            self._want_writes(connection, bool(connection.unsent))

    def _want_writes(self, connection: PeerConnection, enabled: bool) -> None:
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if enabled else 0)
        key = self._selector.get_key(connection.sock)
        if key.events != events:
            self._selector.modify(connection.sock, events, key.data)

    def _close(self, connection: PeerConnection) -> None:
        if connection in self._connections:
            self._connections.discard(connection)
            self._selector.unregister(connection.sock)
            connection.sock.close()
            self._on_close()
            if not self._connections:
                self._on_idle()


def _listen(path: str) -> socket.socket:
    """Bind with mode 0600. An existing socket is stale, because the caller holds the lock."""
    if os.path.exists(path):
        os.unlink(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    before = os.umask(0o177)
    try:
        with launch.short_address(path) as address:
            listener.bind(address)
    finally:
        os.umask(before)
    listener.listen(16)
    listener.setblocking(False)
    return listener


def _is_authorized(sock: socket.socket) -> bool:
    size = struct.calcsize("3i")
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    pid, uid, _ = struct.unpack("3i", credentials)
    return uid in (0, os.geteuid()) and not procfs.descends_from(pid, os.getpid())
