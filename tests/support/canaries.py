"""Search everything that a federation has written to disk for a planted value."""

import base64
import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from tests.support.waiting import eventually_sync

_ZEROS = bytes(1 << 16)
_SQLITE_HEADER_BYTES = 100
_TABLE_LEAF = 13


def _read(path: Path) -> bytes:
    """Shorten each block of zeros to one byte. etcd allocates 128 MB of them for its log."""
    with path.open("rb") as file:
        blocks = iter(lambda: file.read(len(_ZEROS)), b"")
        return b"".join(b"\0" if block == _ZEROS else block for block in blocks)


def _without_page_gaps(path: Path) -> bytes:
    """Read a file, but skip the unused space in the middle of each leaf page of an SQLite table.

    When SQLite moves a row to another page, it can leave a copy there, despite `secure_delete`.
    The layout is from section 1.6 of https://www.sqlite.org/fileformat.html.
    """
    with path.open("rb") as file:
        header = file.read(_SQLITE_HEADER_BYTES)
    if not header.startswith(b"SQLite format 3\0"):
        return _read(path)
    content = bytearray(path.read_bytes())
    page_bytes = int.from_bytes(header[16:18])
    for page in range(page_bytes, len(content), page_bytes):
        if content[page] == _TABLE_LEAF:
            first_row = int.from_bytes(content[page + 5 : page + 7])
            content[page : page + first_row] = bytes(first_row)
    return bytes(content)


def files_with(root: Path, canary: str, read: Callable[[Path], bytes] = _read) -> list[Path]:
    """Return the files under `root` that contain the canary, in clear or as base64 in JSON."""
    data = canary.encode()
    encoded = [base64.b64encode(data[skip:])[:-4] for skip in range(3)]
    found = []
    for directory, _, names in os.walk(root):
        for path in (Path(directory, name) for name in names):
            with contextlib.suppress(OSError):
                content = read(path) if path.is_file() and not path.is_symlink() else b""
                if any(each in content for each in (data, *encoded)):
                    found.append(path)
    return found


def files_that_keep(root: Path, canary: str) -> list[Path]:
    """Return the files under `root` that contain a canary, except in unused parts of SQLite pages.

    docs/tasks/debugging.md tells users that a deletion can leave a copy there.
    """
    return files_with(root, canary, _without_page_gaps)


def wait_until_gone(root: Path, canary: str) -> None:
    """Wait until no file under `root` keeps the canary."""

    def is_gone() -> bool:
        found = files_that_keep(root, canary)
        assert not found, found
        return True

    eventually_sync(is_gone, every_s=0.25, what="the deletion of the canary")
