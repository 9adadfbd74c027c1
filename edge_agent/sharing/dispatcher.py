"""Read the kernel's FUSE requests, run a coroutine for each, and talk to sshfs for them.

sshfs gets a socket in place of the FUSE device. All runs in the thread of the relay, and without
asyncio, which would add a third to the helper's memory.
"""

import errno
import os
import select
import socket
import types
from collections import deque
from collections.abc import Callable, Container, Coroutine, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import NamedTuple

from edge_agent.sharing import fuse, packets

Condition = Callable[[], bool]
MAX_MESSAGE_BYTES = packets.MAX_READ_BYTES + 4096
"""A larger datagram needs contiguous memory, which the kernel may not find."""
_NO_REPLY = (fuse.Opcode.FORGET, fuse.Opcode.BATCH_FORGET)
_TICK_MS = 1


class FuseReply(NamedTuple):
    """The result of a request or a call. `error` is an errno, or 0."""

    error: int
    body: bytes


@dataclass(slots=True)
class FuseRequest:
    """A request of the kernel. `is_interrupted` is set when its thread gets a signal."""

    opcode: int
    unique: int
    node: int
    thread: int
    body: memoryview
    is_interrupted: bool = False
    is_polling: bool = False


@types.coroutine
def until(condition: Condition) -> Generator[Condition]:
    """Wait. The condition is checked after each message, and regularly if `is_polling`."""
    if not condition():
        yield condition


class PendingReply:
    """A request to sshfs, or a call to rank 0."""

    reply: FuseReply | None = None

    async def body(self) -> bytes:
        """Wait for the reply. Raises OSError with its errno."""
        await until(lambda: self.reply is not None)
        assert self.reply is not None, "the condition has held"
        if self.reply.error:
            raise OSError(self.reply.error, os.strerror(self.reply.error))
        return self.reply.body


Handling = Coroutine[Condition, None, bytes]
"""Returns the body of the reply, or raises OSError."""


class _Waiter(NamedTuple):
    request: FuseRequest
    handling: Handling
    condition: Condition


class Dispatcher:
    """A part of `relay.run`. Set `handle` before that."""

    handle: Callable[[FuseRequest], Handling]

    def __init__(self, device_fd: int, sshfs: socket.socket) -> None:
        self._device_fd = device_fd
        self._sshfs = sshfs
        os.set_blocking(device_fd, False)
        sshfs.setblocking(False)
        self._buffer = memoryview(bytearray(packets.MAX_APPEND_BYTES + 4096))
        self._uniques = count(2, 2)  # An odd one marks an interrupt.
        self._unsent = deque[tuple[bytes, bytes | memoryview]]()
        self._asked: dict[int, PendingReply] = {}
        self._waiters: dict[int, _Waiter] = {}

    def ask(self, opcode: int, node: int, body: bytes | memoryview) -> PendingReply:
        """Send sshfs a request."""
        unique, pending = next(self._uniques), PendingReply()
        length = fuse.IN_HEADER.size + len(body)
        self._unsent.append((fuse.IN_HEADER.pack(length, opcode, unique, node, 0, 0, 0), body))
        if opcode in _NO_REPLY:
            pending.reply = FuseReply(0, b"")
        else:
            self._asked[unique] = pending
        return pending

    def drop_pages(self, node: int) -> None:
        """Empty a node's page cache. It waits for reads, so call it in another thread."""
        self._write(fuse.NOTIFY_INVAL_INODE, 0, fuse.INVAL_INODE_OUT.pack(node))

    def extend(self, node: int, size: int, last_byte: bytes) -> None:
        """Tell the kernel that a file has grown. It can wait, as `drop_pages` does."""
        self._write(fuse.NOTIFY_STORE, 0, fuse.STORE_OUT.pack(node, size - 1, 1) + last_byte)

    def advance(self, ready: Container[int]) -> None:
        """See `relay.Part`."""
        if self._sshfs.fileno() in ready:
            self._read_reply()
        if self._device_fd in ready:
            self._read_request()
        # One that continues can end the wait of another.
        while due := [each for each in self._waiters.values() if each.condition()]:
            for waiter in due:
                self._resume(waiter.request, waiter.handling)
        try:
            while self._unsent:
                self._sshfs.sendmsg(self._unsent[0])
                self._unsent.popleft()
        except BlockingIOError:
            return

    def events(self) -> Iterator[tuple[int, int]]:
        """See `relay.Part`."""
        yield self._device_fd, select.POLLIN
        yield self._sshfs.fileno(), select.POLLIN | (select.POLLOUT if self._unsent else 0)

    def timeout_ms(self) -> int | None:
        """See `relay.Part`."""
        return _TICK_MS if any(each.request.is_polling for each in self._waiters.values()) else None

    def _read_request(self) -> None:
        try:
            length = os.readv(self._device_fd, [self._buffer])
        except BlockingIOError, FileNotFoundError:  # The second is for a killed thread.
            return
        _, opcode, unique, node, _, _, thread = fuse.IN_HEADER.unpack_from(self._buffer)
        body = memoryview(bytes(self._buffer[fuse.IN_HEADER.size : length]))
        if opcode != fuse.Opcode.INTERRUPT:
            request = FuseRequest(opcode, unique, node, thread, body)
            self._resume(request, self.handle(request))
        elif waiter := self._waiters.get(fuse.U64.unpack(body)[0]):
            waiter.request.is_interrupted = True

    def _read_reply(self) -> None:
        try:
            message = self._sshfs.recv(MAX_MESSAGE_BYTES)
        except BlockingIOError:
            return
        if not message:
            raise EOFError("sshfs has ended")
        _, error, unique = fuse.OUT_HEADER.unpack_from(message)
        if pending := self._asked.pop(unique, None):
            pending.reply = FuseReply(-error, message[fuse.OUT_HEADER.size :])

    def _resume(self, request: FuseRequest, handling: Handling) -> None:
        try:
            self._waiters[request.unique] = _Waiter(request, handling, handling.send(None))
            return
        except StopIteration as end:
            reply = FuseReply(0, end.value)
        except OSError as error:
            reply = FuseReply(error.errno or errno.EIO, b"")
        self._waiters.pop(request.unique, None)
        if request.opcode not in _NO_REPLY:
            self._write(-reply.error, request.unique, reply.body)

    def _write(self, code: int, unique: int, body: bytes) -> None:
        header = fuse.OUT_HEADER.pack(fuse.OUT_HEADER.size + len(body), code, unique)
        with suppress(FileNotFoundError):  # The kernel has dropped the request, or the node.
            os.writev(self._device_fd, [header, body])
