"""Another rank's side of one connection: follow the requests of sshfs, and call rank 0."""

import errno
import os
import socket
from collections import Counter, OrderedDict
from collections.abc import Callable
from itertools import count

from edge_agent.sharing import packets, relay
from edge_agent.sharing.dispatcher import FuseReply, PendingReply
from edge_agent.sharing.mounted_files import MountedFile
from edge_agent.sharing.packets import FileStatus, Operation, split_string, with_length

_HIDDEN = b".fuse_hidden"
_IDS = 1 << 32
_MAX_UNCONFIRMED_WRITES = 128
"""sftp-server reads 16 KiB for each request that it answers. Without a limit, small writes
fill its buffer with what follows them, and it copies that buffer whenever it grows."""


class MountedSession:
    """Relays between sshfs and rank 0.

    Attributes:
        directions: What `relay.run` must advance.
        pending: The IDs of the requests and calls that have no reply yet.
        rewritten: The handles of the files that are being written from their start.
        submitted_writes: How many writes were sent.
        confirmed_writes: How many writes rank 0 has answered. It answers them in order.
        unlinking: The names that the kernel is deleting. The filter counts them.
    """

    def __init__(
        self, sshfs: socket.socket, rank0: socket.socket, on_rewrite: Callable[[], None]
    ) -> None:
        """`on_rewrite` is called before a file is emptied, or another is renamed to its path."""
        self._requests = relay.Direction(sshfs, rank0, self._on_request)
        self.directions = (self._requests, relay.Direction(rank0, sshfs, self._on_reply))
        self.pending: set[bytes | int] = set()
        self.rewritten: set[bytes] = set()
        self.submitted_writes = 0
        self.confirmed_writes = 0
        self.unlinking = Counter[bytes]()
        self._on_rewrite = on_rewrite
        self._rewriting: set[bytes] = set()
        self._writes: dict[bytes, MountedFile] = {}
        self._write_ids = count()
        self._last_id_of_sshfs = 0
        self._statuses = OrderedDict[int, FileStatus]()
        self._call_ids = count()
        self._calls: dict[int, PendingReply] = {}

    def call(self, operation: Operation, file: int, body: bytes | memoryview) -> PendingReply:
        """Send a call. It can overtake writes, which wait for sftp-server."""
        call_id = next(self._call_ids) % _IDS
        self._requests.send(packets.CALL_HEADER.pack(packets.CALL, call_id, operation, file) + body)
        self.pending.add(call_id)
        pending = self._calls[call_id] = PendingReply()
        return pending

    @property
    def is_congested(self) -> bool:
        """Whether the connection or sftp-server takes no more at the moment."""
        return self._requests.is_sending or len(self._writes) >= _MAX_UNCONFIRMED_WRITES

    def write(self, file: MountedFile, offset: int, data: memoryview) -> None:
        """Send a write to sftp-server. The way through sshfs would take twice the time."""
        # sshfs counts its IDs upwards, so a range far ahead of its latest is free. The range is
        # left only at a time without writes, which keeps their IDs apart.
        if not self._writes:
            self._write_ids = count(self._last_id_of_sshfs + _IDS // 4)
        number = next(self._write_ids) % _IDS
        handle = file.sftp_handle
        header = (packets.WRITE, number, len(handle), handle, offset, len(data))
        self._requests.send(packets.WRITE_HEADER.pack(*header) + data)
        self._writes[number.to_bytes(4)] = file
        self.pending.add(number.to_bytes(4))
        self.submitted_writes += 1
        file.unconfirmed_writes += 1

    def take_status(self, user_id: int) -> FileStatus:
        """Return the status for the user ID in a reply of sshfs. Raises OSError."""
        if (status := self._statuses.pop(user_id, None)) is None:
            raise OSError(errno.EIO, "rank 0 has sent no status")
        return status

    def _on_request(self, packet: memoryview) -> bytes | None:
        kind, request_id = packet[0], bytes(packet[1:5])
        if kind != packets.INIT:
            self.pending.add(request_id)
            self._last_id_of_sshfs = int.from_bytes(request_id)
        first, rest = split_string(packet[5:])
        if kind == packets.OPEN:
            flags = int.from_bytes(rest[:4])
            if flags & packets.FLAG_TRUNCATE:
                self._rewriting.add(request_id)
                self._on_rewrite()
        elif kind == packets.CLOSE:
            self.rewritten.discard(first)
        elif kind == packets.EXTENDED and first == packets.POSIX_RENAME:
            source, rest = split_string(rest)
            if os.path.basename(split_string(rest)[0]).startswith(_HIDDEN):  # noqa: PTH119 - bytes
                return self._instead_of_hiding(request_id, source)
            self._on_rewrite()
        return None

    def _instead_of_hiding(self, request_id: bytes, path: bytes) -> bytes:
        """Return a request that has the effect of the system call on one machine.

        sshfs renames an open file before it is deleted or replaced. Other ranks would then find
        no file for a moment, and lock the renamed one in the belief that it still has its name.
        """
        if self.unlinking[os.path.basename(path)]:  # noqa: PTH119 - the path is bytes
            return bytes([packets.REMOVE]) + request_id + with_length(path)
        to_itself = b"".join(map(with_length, (packets.POSIX_RENAME, path, path)))
        return bytes([packets.EXTENDED]) + request_id + to_itself

    def _on_reply(self, packet: memoryview) -> bytes | None:
        kind, request_id = packet[0], bytes(packet[1:5])
        if kind == packets.ANSWER:
            _, call_id, error = packets.ANSWER_HEADER.unpack_from(packet)
            self.pending.discard(call_id)
            body = bytes(packet[packets.ANSWER_HEADER.size :])
            self._calls.pop(call_id).reply = FuseReply(error, body)
            return relay.DROP
        self.pending.discard(request_id)
        if file := self._writes.pop(request_id, None):
            self.confirmed_writes += 1
            file.unconfirmed_writes -= 1
            if int.from_bytes(packet[5:9]) != packets.OK:
                file.write_error = errno.EIO
            return relay.DROP
        if kind == packets.ATTRS and len(packet) > packets.PLAIN_ATTRS_BYTES:
            self._statuses[int.from_bytes(request_id)] = FileStatus.at_end_of(packet)
            if len(self._statuses) > packets.MAX_STATUSES:
                self._statuses.popitem(last=False)
        elif kind == packets.HANDLE and request_id in self._rewriting:
            self.rewritten.add(split_string(packet[5:])[0])
        self._rewriting.discard(request_id)
        return None
