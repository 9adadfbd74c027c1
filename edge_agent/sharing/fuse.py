"""The parts of the kernel's FUSE protocol (linux/fuse.h) that the filter reads or changes."""

import struct
from enum import IntEnum


class Opcode(IntEnum):
    """The kinds of request."""

    LOOKUP = 1
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    SYMLINK = 6
    MKNOD = 8
    MKDIR = 9
    UNLINK = 10
    LINK = 13
    OPEN = 14
    READ = 15
    WRITE = 16
    RELEASE = 18
    FSYNC = 20
    FLUSH = 25
    INIT = 26
    READDIR = 28
    GETLK = 31
    SETLK = 32
    SETLKW = 33
    CREATE = 35
    INTERRUPT = 36
    BATCH_FORGET = 42


IN_HEADER = struct.Struct("=IIQQIII4x")
"""Length, opcode, unique, node, user, group, thread."""
OUT_HEADER = struct.Struct("=IiQ")
"""Length, negative errno, unique."""
U32 = struct.Struct("=I")
U64 = struct.Struct("=Q")
PAIR = struct.Struct("=QQ")

INIT_FLAGS_OFFSET = 12
TIME_GRANULARITY_OFFSET = 24
POSIX_LOCKS = 1 << 1
FLOCK_LOCKS = 1 << 10
AUTO_INVAL_DATA = 1 << 12
READDIRPLUS = 1 << 13 | 1 << 14
ASYNC_DIO = 1 << 15

ATTR = struct.Struct("=QQQqqqIIIIIII")
"""`fuse_attr` up to its group: inode, size, blocks, three times and their nanoseconds, mode, links,
user, group."""
ATTR_USER_OFFSET = 68
ENTRY_ATTR_OFFSET = 40
ENTRY_BYTES = 128
ATTR_OUT_OFFSET = 16

HANDLE_IN = struct.Struct("=I4xQ")
"""How `fuse_getattr_in` and `fuse_setattr_in` start: flags, handle."""
GETATTR_HANDLE = 1
SETATTR_SIZE = 1 << 3
SETATTR_ATIME = 1 << 4
SETATTR_MTIME = 1 << 5
SETATTR_HANDLE = 1 << 6
SETATTR_BOTH_NOW = 1 << 7 | 1 << 8
SETATTR_TIMES = SETATTR_ATIME | SETATTR_MTIME | SETATTR_BOTH_NOW
TIMES_IN = struct.Struct("=32xqq8xII")
"""In `fuse_setattr_in`: the seconds of access and modification, and their nanoseconds."""
OPEN_OUT = struct.Struct("=QI4x")
DIRECT_IO = 1
TRANSFER_IN = struct.Struct("=QQI20s")
"""`fuse_read_in` and `fuse_write_in`: handle, offset, size, the rest."""
WRITE_FLAGS_OFFSET = 32
WRITE_OUT = struct.Struct("=I4x")
CLOSE_IN = struct.Struct("=Q8xQ")
"""`fuse_flush_in` and `fuse_release_in`: handle, lock owner."""
LOCK_IN = struct.Struct("=QQQQI4xI")
"""Handle, owner, first byte, last byte, type, flags."""
LOCK_OUT = struct.Struct("=QQI4x")
IS_FLOCK = 1
NOTIFY_INVAL_INODE = 2
INVAL_INODE_OUT = struct.Struct("=Q16x")
NOTIFY_STORE = 4
STORE_OUT = struct.Struct("=QQI4x")
"""Node, offset, size."""
