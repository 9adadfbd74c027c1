"""Reduce a log of any size to the parts that can explain a failure, in bounded memory."""

import os
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import BinaryIO

BLOCK_BYTES = 64 << 10
MAX_FILE_BYTES = 2 << 30
"""Of a larger file, only the first block and this many bytes at the end are read."""
_TAIL_BLOCKS = 4
_MIDDLE_LINES = 256
_LINES_PER_BLOCK = 4
_CONTEXT_BYTES = 200


def read_blocks(file: BinaryIO) -> Iterator[bytes]:
    """Yield the blocks of a file or pipe."""
    yield file.read(BLOCK_BYTES)
    if file.seekable():
        position = file.tell()
        file.seek(max(position, file.seek(0, os.SEEK_END) - MAX_FILE_BYTES))
    yield from iter(partial(file.read, BLOCK_BYTES), b"")


def excerpt(blocks: Iterable[bytes]) -> str:
    """Return the first block, the last blocks, and the last error lines from between them."""
    remaining = iter(blocks)
    head = next(remaining, b"")
    tail: deque[bytes] = deque()
    middle: deque[bytes] = deque(maxlen=_MIDDLE_LINES)
    for block in remaining:
        tail.append(block)
        if len(tail) > _TAIL_BLOCKS:
            for line in islice(_error_lines(tail.popleft()), _LINES_PER_BLOCK):
                # Keep the first lines too: a flood of later errors must not displace their cause.
                if len(head) < 2 * BLOCK_BYTES:
                    head += line
                else:
                    middle.append(line)
    return b"".join((head, *middle, *tail)).decode(errors="replace")


def _error_lines(block: bytes) -> Iterator[bytes]:
    end = 0
    while (at := block.find(b"rror", end)) >= 0:
        before = block[max(0, at - _CONTEXT_BYTES) : at].rpartition(b"\n")[2]
        after = block[at : at + _CONTEXT_BYTES].partition(b"\n")[0]
        end = at + len(after)
        yield b"\n" + before + after + b"\n"
