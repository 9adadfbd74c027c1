"""Carry SFTP packets between a local program and a TLS connection, and follow their requests.

The packets are those of draft-ietf-secsh-filexfer-02. Only `without_following_link` changes one.
"""

import os
import select
import socket
import ssl
import struct
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager

from edge_agent.sharing.open_files import EDGE_BYTES, OpenFiles, WriteRequest
from edge_agent.supervisor.machine.linux import memory_file

HELLO = struct.Struct("!BB")
"""A client first sends its rank and the index of a directory."""
WELCOME = b"\0"
SUCCEEDED = bytes(4)
"""A client ends with this empty packet if its command has succeeded."""
CONNECT_TIMEOUT_S = 300
"""Both sides wait this long, because a rank connects only once and may be short of CPU time."""
_LINK_TIMEOUT_S = 900
_PROBES = 30
_BUFFER_BYTES = 1 << 20
_HEAD_BYTES = 9000
"""Enough for a request with two paths."""
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_INIT = 1
_OPEN = 3
_CLOSE = 4
_READ = 5
_WRITE = 6
_LSTAT = 7
_SETSTAT = 9
_STATUS = 101
_HANDLE = 102
_EXTENDED = 200
_RENAME = b"posix-rename@openssh.com"
_OK = 0
_FLAG_APPEND = 4
_FLAG_TRUNCATE = 16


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


class SftpObserver:
    """Follows one session.

    Attributes:
        pending: The IDs of the requests that have no reply yet.
        handles: Those of the open files and directories.
        rewritten: The handles of the files that are being written from their start.
        on_lookup: Called before a path is looked up. The session waits until it returns.
        has_succeeded: Whether the session has ended with `SUCCEEDED`.
    """

    def __init__(self) -> None:
        self.pending: set[bytes] = set()
        self.handles: set[bytes] = set()
        self.rewritten: set[bytes] = set()
        self.on_lookup: Callable[[bytes], None] = lambda _path: None
        self.has_succeeded = False
        self._rewriting: set[bytes] = set()

    def on_rewrite(self) -> None:
        """Called before a file is emptied, or another is renamed to its path."""

    def on_request(self, packet: bytes) -> None:
        """Take a packet before the server does. It lacks its length, and a long one its middle."""
        if not packet:
            self.has_succeeded = True
            raise EOFError("the rank has succeeded")
        kind = int.from_bytes(packet[:1])
        request_id = packet[1:5]
        if kind != _INIT:
            self.pending.add(request_id)
        first, rest = _split_string(packet[5:])
        if kind == _OPEN:
            flags = int.from_bytes(rest[:4])
            if flags & _FLAG_TRUNCATE and not flags & _FLAG_APPEND:
                self._rewriting.add(request_id)
                self.on_rewrite()
        elif kind == _LSTAT:
            self.on_lookup(first)
        elif kind == _CLOSE:
            self.handles.discard(first)
            self.rewritten.discard(first)
        elif kind == _EXTENDED and first == _RENAME:
            self.on_rewrite()

    def on_reply(self, packet: bytes) -> None:
        """Like `on_request`, for a packet of the server."""
        request_id = packet[1:5]
        if int.from_bytes(packet[:1]) == _HANDLE:
            handle, _ = _split_string(packet[5:])
            self.handles.add(handle)
            if request_id in self._rewriting:
                self.rewritten.add(handle)
        self.pending.discard(request_id)
        self._rewriting.discard(request_id)


class OpenFileObserver(SftpObserver):
    """Also passes the use of each handle to `files`."""

    def __init__(self, files: OpenFiles) -> None:
        super().__init__()
        self._files = files
        self._opens: dict[bytes, tuple[bytes, bool]] = {}
        self._renames: dict[bytes, tuple[bytes, bytes]] = {}

    def on_request(self, packet: bytes) -> None:
        """See `SftpObserver`."""
        super().on_request(packet)
        kind = int.from_bytes(packet[:1])
        request_id = packet[1:5]
        first, rest = _split_string(packet[5:])
        if kind == _OPEN:
            self._opens[request_id] = (first, bool(int.from_bytes(rest[:4]) & _FLAG_APPEND))
        elif kind == _READ:
            self._files.on_read(first)
        elif kind == _WRITE:
            write = WriteRequest(
                first, int.from_bytes(rest[:8]), int.from_bytes(rest[8:12]), rest[12:]
            )
            self._files.on_write(request_id, write)
        elif kind == _CLOSE:
            self._files.on_close(first)
        elif kind == _EXTENDED and first == _RENAME:
            source, rest = _split_string(rest)
            self._renames[request_id] = (source, _split_string(rest)[0])

    def on_reply(self, packet: bytes) -> None:
        """See `SftpObserver`."""
        super().on_reply(packet)
        kind = int.from_bytes(packet[:1])
        request_id = packet[1:5]
        if (opened := self._opens.pop(request_id, None)) and kind == _HANDLE:
            path, is_appending = opened
            self._files.on_opened(_split_string(packet[5:])[0], path, is_appending=is_appending)
        elif kind == _STATUS:
            is_ok = int.from_bytes(packet[5:9]) == _OK
            self._files.on_status(request_id, is_ok=is_ok)
            if (renamed := self._renames.pop(request_id, None)) and is_ok:
                self._files.on_renamed(*renamed)


def _split_string(data: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(data[:4])
    return data[4:end], data[end:]


def without_following_link(request: bytes) -> bytes | None:
    """Return a replacement for a request that sets the attributes of a link, on the server.

    The rank's kernel has resolved the links that its program wants followed. But sshfs sends a
    request that changes the link's target, so tar, rsync and `cp -a` would fail or change its time.
    """
    if int.from_bytes(request[:1]) != _SETSTAT:
        return None
    path, _ = _split_string(request[5:])
    if not os.path.islink(path):  # noqa: PTH114 - the path is bytes
        return None
    return bytes([_EXTENDED]) + request[1:5] + _with_length(b"lsetstat@openssh.com") + request[5:]


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


class _Direction:
    """Copies whole packets from one non-blocking socket to another."""

    def __init__(
        self,
        source: socket.socket,
        target: socket.socket,
        observe: Callable[[bytes], None],
        replace: Callable[[bytes], bytes | None] | None = None,
    ) -> None:
        self.source = source
        self.target = target
        self._observe = observe
        self._replace = replace
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._unsent = deque[memoryview]()
        self._observed = 0
        self._received = 0

    @property
    def is_sending(self) -> bool:
        return bool(self._unsent)

    def advance(self) -> bool:
        """Return False if a socket is not ready. Raises EOFError and OSError."""
        has_more = True
        if not self.is_sending:
            has_more = self._receive()
            self._observe_packets()
        try:
            while self._unsent:
                if piece := self._unsent[0]:
                    self._unsent[0] = piece[self.target.send(piece) :]
                else:
                    self._unsent.popleft()
        except _WOULD_BLOCK:
            return False
        return has_more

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
            head = bytes(buffer[start : min(end, start + _HEAD_BYTES)])
            self._observe(head + buffer[max(start + len(head), end - EDGE_BYTES) : end])
            if self._replace and (replacement := self._replace(head)):
                self._unsent.append(buffer[queued : self._observed])
                self._unsent.append(memoryview(_with_length(replacement)))
                queued = end
            self._observed = end
        self._unsent.append(buffer[queued : self._observed])


def local_pair() -> tuple[socket.socket, socket.socket]:
    """Return sockets for a local program. Large buffers save switches between the processes."""
    pair = socket.socketpair()
    for each in pair:
        each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
    return pair


def relay(
    client: socket.socket,
    server: socket.socket,
    observer: SftpObserver,
    lock: AbstractContextManager[object],
    replace: Callable[[bytes], bytes | None] | None = None,
) -> None:
    """Copy until a side closes (EOFError) or fails (OSError).

    While `lock` is free, each complete request is either unread in `client` or known to `observer`.
    `replace` gets the start of each request, and may return another request to send instead.
    """
    directions = (
        _Direction(client, server, observer.on_request, replace),
        _Direction(server, client, observer.on_reply),
    )
    for each in (client, server):
        _configure(each)
    while True:
        with lock:
            has_advanced = [each.advance() for each in directions]
        if any(has_advanced):
            continue
        events = {client: 0, server: 0}
        for direction in directions:
            if direction.is_sending:
                events[direction.target] |= select.POLLOUT
            else:
                events[direction.source] |= select.POLLIN
        poll = select.poll()
        for each, mask in events.items():
            if mask:
                poll.register(each, mask)
        poll.poll()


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
