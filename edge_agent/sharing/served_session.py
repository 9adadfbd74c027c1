"""Rank 0's side of one connection: answer the calls, and complete the replies of sftp-server."""

import os
import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial

from edge_agent.sharing import packets, relay
from edge_agent.sharing.open_files import OpenFiles, pin, status_of
from edge_agent.sharing.packets import FileStatus, Operation, split_string, with_length

OnReply = Callable[[memoryview], bytes | None]
_UNKNOWN_FILE = FileStatus(0, 0, 0, 0, 0, 0, 0, 0, is_recent=False, file=0)


class ServedSession:
    """Relays between a rank and its sftp-server.

    `on_lookup` is called before a path is looked up, and the session waits until it returns.
    """

    def __init__(
        self, rank: socket.socket, server: socket.socket, on_lookup: Callable[[bytes], None]
    ) -> None:
        self.has_succeeded = False
        """Whether the session has ended with `SUCCEEDED`."""
        self._on_lookup = on_lookup
        self._files = OpenFiles()
        self._on_replies: dict[bytes, OnReply] = {}
        self._examined = OrderedDict[int, tuple[bytes, bool]]()
        self._requests = relay.Direction(rank, server, self._on_request)
        self._replies = relay.Direction(server, rank, self._on_reply)

    def run(self) -> None:
        """Relay until a side closes (EOFError) or fails (OSError). The rank's locks end then."""
        try:
            relay.run((self._requests, self._replies), nullcontext())
        finally:
            self._files.close()

    def _on_request(self, packet: memoryview) -> bytes | None:
        if not packet:
            self.has_succeeded = True
            raise EOFError("the rank has succeeded")
        kind, request_id = packet[0], bytes(packet[1:5])
        if kind == packets.CALL:
            self._replies.send(self._answer(packet))
            return relay.DROP
        first, _ = split_string(packet[5:])
        match kind:
            case packets.OPEN:
                self._on_replies[request_id] = partial(self._on_open, first, pin(first))
            case packets.CLOSE:  # The rank's earlier writes are done when it is answered.
                self._on_replies[request_id] = lambda _: self._files.on_closed(first)
            case packets.LSTAT:
                self._on_lookup(first)
                self._remember(request_id, first, is_handle=False)
                self._on_replies[request_id] = partial(_with_status_of_path, first)
            case packets.FSTAT:
                self._remember(request_id, first, is_handle=True)
                self._on_replies[request_id] = partial(self._with_status_of_handle, first)
            case packets.SETSTAT if os.path.islink(first):  # noqa: PTH114 - the path is bytes
                # The rank's kernel has resolved the links that its program wants followed. But this
                # request changes the link's target, so tar, rsync and `cp -a` would go wrong.
                name = with_length(b"lsetstat@openssh.com")
                return bytes([packets.EXTENDED]) + request_id + name + packet[5:]
        return None

    def _on_reply(self, packet: memoryview) -> bytes | None:
        on_reply = self._on_replies.pop(bytes(packet[1:5]), None)
        return None if on_reply is None else on_reply(packet)

    def _answer(self, packet: memoryview) -> bytes:
        _, call_id, operation, file = packets.CALL_HEADER.unpack_from(packet)
        asked = packet[packets.CALL_HEADER.size :]
        try:
            if operation == Operation.SET_TIMES:
                body = self._set_times(file, asked)
            else:
                body = self._files.call(Operation(operation), file, asked)
        except OSError as error:
            return packets.ANSWER_HEADER.pack(packets.ANSWER, call_id, error.errno)
        return packets.ANSWER_HEADER.pack(packets.ANSWER, call_id, 0) + body

    def _remember(self, request_id: bytes, name: bytes, *, is_handle: bool) -> None:
        self._examined[int.from_bytes(request_id)] = name, is_handle
        if len(self._examined) > packets.MAX_STATUSES:
            self._examined.popitem(last=False)

    def _set_times(self, request_id: int, body: memoryview) -> bytes:
        name, is_handle = self._examined.get(request_id, (b"", False))
        path = (self._files.path_of(name) or b"") if is_handle else name
        is_now, atime_ns, mtime_ns = packets.TIMES.unpack(body)
        if is_now:
            os.utime(path, follow_symlinks=is_handle)
        else:
            os.utime(path, ns=(atime_ns, mtime_ns), follow_symlinks=is_handle)
        return status_of(os.stat(path, follow_symlinks=is_handle)).pack()  # noqa: PTH116 - bytes

    def _on_open(self, path: bytes, before: int | None, reply: memoryview) -> None:
        if reply[0] == packets.HANDLE:
            self._files.on_opened(split_string(reply[5:])[0], path, before)
        if before is not None:
            os.close(before)

    def _with_status_of_handle(self, handle: bytes, reply: memoryview) -> bytes | None:
        if reply[0] != packets.ATTRS:
            return None
        return _with_status(reply, self._files.status(handle) or _UNKNOWN_FILE)


def _with_status_of_path(path: bytes, reply: memoryview) -> bytes | None:
    if reply[0] != packets.ATTRS:
        return None
    with suppress(OSError):
        return _with_status(reply, status_of(os.lstat(path)))
    no_texts = bytes(8)
    return bytes([packets.STATUS]) + reply[1:5] + packets.NO_SUCH_FILE.to_bytes(4) + no_texts


def _with_status(reply: memoryview, status: FileStatus) -> bytes:
    """The user ID passes through sshfs unchanged, so the rank's filter finds the status by it."""
    packet = bytearray(reply)
    packet[packets.OWNER_OFFSET : packets.OWNER_OFFSET + 4] = reply[1:5]
    return bytes(packet) + status.pack()
