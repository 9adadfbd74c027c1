"""The frames that a client and a function worker exchange, on a connection or in two files.

A frame is a kind (1 byte), a length (4 bytes) and a body. The client sends a batch: the FILES and
DEFINE frames that the worker lacks, the CALLs, and RUN. The worker answers each CALL in order.

The client may send further batches before the answers arrive. After REVOKE, the worker drops the
batches that it has not started, except for their FILES and DEFINE, and answers REVOKED.

A generator that streams sends STREAM and its ITEMs before its answer. Meanwhile, the client sends
CREDIT for the items that the caller has read, or CLOSE. Any other generator is answered by ITEMS.
"""

import struct
from enum import IntEnum

MAX_VALUE_BYTES = 256 << 20
"""Limit on a serialized function, on the arguments of one call, and on one result."""
MAX_EXCEPTION_BYTES, MAX_OUTPUT_BYTES = 16 << 20, 1 << 20
"""Limits on the frames that the client formats as text, which takes much more memory."""
STREAM_WINDOW_BYTES = 16 << 20
"""A generator pauses when the caller has this much to read, as counted by `item_bytes`."""
CALLS_FILE, RESULTS_FILE = "intertie-calls", "intertie-results"
_HEADER = struct.Struct(">BI")
MAX_FRAME_BYTES = _HEADER.size + MAX_VALUE_BYTES


class Frame(IntEnum):
    """The kinds of frames."""

    FILES = 1  # a pickle of (import path, {path: (content, mode), or None to delete it})
    DEFINE = 2  # a pickle of (function or class, constructor arguments or None)
    CALL = 3  # a pickle of (method name or "", args, kwargs, whether a generator may stream)
    RUN = 4
    STDOUT = 5  # An empty one shows that the worker is ready.
    STDERR = 6
    VALUE = 7  # a result, encoded by `codec`
    PICKLE = 8  # a pickled result
    RAISED = 9  # an exception, encoded by `exceptions`
    STREAM = 10
    ITEM = 11  # encoded like a result
    CREDIT = 12  # a number of bytes
    CLOSE = 13
    ITEMS = 14  # ITEM frames, and then the frame of the returned value
    ITEMS_RAISED = 15  # ITEM frames, and then a RAISED frame
    REVOKE = 16
    REVOKED = 17  # the number of dropped batches


_MAX_BYTES: dict[int, int] = {
    Frame.STDOUT: MAX_OUTPUT_BYTES,
    Frame.STDERR: MAX_OUTPUT_BYTES,
    Frame.RAISED: MAX_EXCEPTION_BYTES,
}


def frame(kind: int, body: bytes = b"") -> bytes:
    """Return one encoded frame."""
    return _HEADER.pack(kind, len(body)) + body


def item_bytes(body: bytes) -> int:
    """Return how much of the window an item takes, with the client's memory for queueing it."""
    return len(body) + 2_048


def take_frames(buffer: bytearray, limit: int | None = None) -> list[tuple[int, bytes]]:
    """Remove and return up to `limit` complete frames. Raises ValueError for a huge one."""
    frames: list[tuple[int, bytes]] = []
    while len(buffer) >= _HEADER.size and len(frames) != limit:
        kind, size = _HEADER.unpack_from(buffer)
        if size > _MAX_BYTES.get(kind, MAX_VALUE_BYTES):
            raise ValueError(f"a frame has {size} bytes")
        if len(buffer) < (end := _HEADER.size + size):
            break
        frames.append((kind, bytes(memoryview(buffer)[_HEADER.size : end])))
        del buffer[:end]
    return frames
