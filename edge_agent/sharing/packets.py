"""The packets between two helpers: SFTP (draft-ietf-secsh-filexfer-02), and calls of our own.

A packet here lacks the length that precedes it on the connection.
"""

import struct
from enum import IntEnum
from typing import NamedTuple, Self

INIT = 1
OPEN = 3
CLOSE = 4
WRITE = 6
LSTAT = 7
FSTAT = 8
SETSTAT = 9
REMOVE = 13
STATUS = 101
HANDLE = 102
ATTRS = 105
EXTENDED = 200
CALL = 250
ANSWER = 251
POSIX_RENAME = b"posix-rename@openssh.com"
FLAG_TRUNCATE = 16
OK = 0
NO_SUCH_FILE = 2
PLAIN_ATTRS_BYTES = 37
OWNER_OFFSET = 17
"""Where `ATTRS` of sftp-server has the user ID. Rank 0 puts the request's ID there."""

MAX_STATUSES = 4096
"""sshfs asks for more statuses than it passes on, so both sides drop the oldest."""
MAX_READ_BYTES = 64 << 10
"""The most that sshfs is asked for in one request."""
MAX_WRITE_BYTES = 255 << 10
"""The most that sftp-server takes in one request."""
MAX_APPEND_BYTES = 1 << 20
"""The most that the kernel sends in one request."""


class Operation(IntEnum):
    """What a call does with a file."""

    FLOCK = 1
    LOCK_RANGE = 2
    """Like `FLOCK`, it never waits."""
    TEST_RANGE = 3
    RELEASE_RANGES = 4
    """Those of one owner, as closing any of its descriptors does."""
    APPEND = 5
    CONTINUE_APPEND = 6
    """Fails with EIO unless the data directly follows that of the previous call."""
    SET_TIMES = 7
    """Names a file by the ID of a recent request for its status. The answer has the new status."""
    FIND_END = 8
    """The answer has the size, and the last byte if there is one."""


CALL_HEADER = struct.Struct("!BIBq")
"""`CALL`, the call's ID, its `Operation`, and `FileStatus.file`."""
ANSWER_HEADER = struct.Struct("!BIH")
"""`ANSWER`, the call's ID, and an errno or 0."""
WRITE_HEADER = struct.Struct("!BII4sQI")
"""`WRITE`, the request's ID, the handle after its length, the offset, and the size of the data."""
SIZE = struct.Struct("!Q")
TIMES = struct.Struct("!?qq")
"""Whether both times are now, or else those of access and modification in nanoseconds."""
_LOCK = struct.Struct("!QQQI")
_STATUS = struct.Struct("!QQQIIqqq?q4s")


class Lock(NamedTuple):
    """A lock of type `kind`, such as `F_WRLCK`. `end` is its last byte."""

    owner: int
    start: int
    end: int
    kind: int

    def pack(self) -> bytes:
        """Return the body of a call, or of the answer to `TEST_RANGE`."""
        return _LOCK.pack(*self)

    @classmethod
    def unpack(cls, data: bytes | memoryview) -> Self:
        """Reverse `pack`."""
        return cls(*_LOCK.unpack(data))


class FileStatus(NamedTuple):
    """What rank 0 appends to `ATTRS`, because SFTP has only whole seconds and no identity."""

    inode: int
    size: int
    blocks: int
    mode: int
    links: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    is_recent: bool
    """Whether a further write could leave `mtime_ns` as it is."""
    file: int
    """Names an open file in calls. It is 0 for a path, and for a file that rank 0 cannot find."""
    handle: bytes = b""
    """The name of that open file in sftp-server, which always has four bytes."""

    def pack(self) -> bytes:
        """Return the end of the packet."""
        return _STATUS.pack(*self)

    @classmethod
    def at_end_of(cls, packet: memoryview) -> Self:
        """Reverse `pack`."""
        return cls(*_STATUS.unpack(packet[-_STATUS.size :]))


def split_string(data: memoryview) -> tuple[bytes, memoryview]:
    """Return the string with which `data` starts, and the rest."""
    end = 4 + int.from_bytes(data[:4])
    return bytes(data[4:end]), data[end:]


def with_length(data: bytes) -> bytes:
    """Encode a string, or a whole packet."""
    return len(data).to_bytes(4) + data
