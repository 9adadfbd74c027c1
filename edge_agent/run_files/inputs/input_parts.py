"""Divide a remote input into the parts that the site cache stores. No I/O.

A part is a chunk of a large file, or some small files. Whether a small file ends its part depends
on that file alone, as in content-defined chunking (Muthitacharoen et al., LBFS, SOSP 2001). Adding
or removing a file therefore leaves the other parts as they were.
"""

import hashlib
import zlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from edge_agent.run_files.transfer.listing import ListedFile
from intertie.model.chunks import CHUNK_BYTES, chunk_ranges

_MEAN_BYTES = 2 << 20
_MIN_FILE_BYTES = 16 << 10
"""What a smaller file counts as, which limits the number of files in a part."""


class FileRange(NamedTuple):
    """Some bytes of a remote file."""

    file: ListedFile
    offset: int
    size: int


InputPart = list[FileRange]


def split_input(files: Iterable[ListedFile]) -> Iterator[InputPart]:
    """Yield the parts of a listing. Empty files and those of unknown size are in no part."""
    group: InputPart = []
    group_bytes = 0
    for file in files:
        size = file.size or 0
        if size >= _MEAN_BYTES:
            yield from ([FileRange(file, *each)] for each in chunk_ranges(size))
        elif size > 0:
            weight = max(size, _MIN_FILE_BYTES)
            group.append(FileRange(file, 0, size))
            group_bytes += weight
            if zlib.crc32(file.name.encode()) % _MEAN_BYTES < weight or group_bytes >= CHUNK_BYTES:
                yield group
                group = []
                group_bytes = 0
    if group:
        yield group


def part_key(part: InputPart) -> str:
    """Return a key that changes with the content of a part."""
    ranges = [(each.file.name, each.file.version, each.offset, each.size) for each in part]
    return hashlib.sha256(ascii(ranges).encode()).hexdigest()[:32]
