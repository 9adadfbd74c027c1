"""Notice that a mount has mixed up data, where a local disk would not. This runs on rank 0.

- sshfs has one page cache for each path. If a rank has opened a file both before and after another
  rank replaced it, a read through either handle changes what the other shows.
- The kernel sends one append in several pieces, and another rank's can land between them.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

MAX_WRITE_BYTES = 65536
EDGE_BYTES = 256
_REPLACED = (
    "rank {rank} has read a new {name} while it had the replaced one open or mapped, so it may "
    "have got a mix of both; save under a new name, or close the old file first"
)
_TORN_APPEND = (
    "another rank has written into the middle of what rank {rank} appended to {name}; "
    "give each rank its own file"
)
_PAGE_BYTES = 4096
_MAX_SEARCH_BYTES = 8 << 20
"""More than the buffers between the relay and the file hold."""


class WriteRequest(NamedTuple):
    """A write of `size` bytes. `data` has at least the first and the last `EDGE_BYTES` of them."""

    handle: bytes
    offset: int
    size: int
    data: bytes


class _Cut(NamedTuple):
    """The end of a piece: its offset as the rank assumes it, and the file's size before it."""

    offset: int
    tail: bytes
    size_before: int


@dataclass
class _OpenFile:
    path: bytes
    inode: int
    is_appending: bool
    cut: _Cut | None = None


class OpenFiles:
    """Follows one session. `warn` gets one of the templates above, and a path."""

    def __init__(self, warn: Callable[[str, bytes], None]) -> None:
        self._warn = warn
        self._files: dict[bytes, _OpenFile] = {}
        self._by_path: dict[bytes, dict[bytes, _OpenFile]] = {}
        self._continuations: dict[bytes, tuple[bytes, _Cut, bytes]] = {}
        self._has_torn_append = False

    def on_opened(self, handle: bytes, path: bytes, *, is_appending: bool) -> None:
        """Note a new handle."""
        with suppress(OSError, ValueError):
            self._add(handle, _OpenFile(path, os.lstat(path).st_ino, is_appending))

    def _add(self, handle: bytes, file: _OpenFile) -> None:
        self._files[handle] = file
        self._by_path.setdefault(file.path, {})[handle] = file

    def on_close(self, handle: bytes) -> None:
        """Forget a handle. A mapping keeps its handle open."""
        if file := self._files.pop(handle, None):
            del self._by_path[file.path][handle]
            if not self._by_path[file.path]:
                del self._by_path[file.path]

    def on_renamed(self, source: bytes, target: bytes) -> None:
        """Follow the rank's own rename. sshfs also renames an open file that its rank replaces."""
        for handle, file in list(self._files.items()):
            if file.path == source or file.path.startswith(source + b"/"):
                self.on_close(handle)
                file.path = target + file.path.removeprefix(source)
                self._add(handle, file)

    def on_read(self, handle: bytes) -> None:
        """Warn if the data goes to a cache that another file has too."""
        file = self._files.get(handle)
        if file and any(other.inode != file.inode for other in self._by_path[file.path].values()):
            self._warn(_REPLACED, file.path)

    def on_write(self, request_id: bytes, write: WriteRequest) -> None:
        """Note a write that the server has not seen yet."""
        file = self._files.get(write.handle)
        if file is None or not file.is_appending or self._has_torn_append:
            return
        if file.cut is not None and file.cut.offset == write.offset:
            self._continuations[request_id] = (file.path, file.cut, write.data[:EDGE_BYTES])
        file.cut = None
        end = write.offset + write.size
        may_continue = end % _PAGE_BYTES == 0 or write.size == MAX_WRITE_BYTES
        if may_continue and not write.data.endswith(b"\n"):
            with suppress(OSError):
                file.cut = _Cut(end, write.data[-EDGE_BYTES:], os.lstat(file.path).st_size)

    def on_status(self, request_id: bytes, *, is_ok: bool) -> None:
        """Warn if a piece was not written directly after the one that it continues."""
        if (continuation := self._continuations.pop(request_id, None)) and is_ok:
            path, cut, head = continuation
            with suppress(OSError, OverflowError):
                if _is_torn(path, cut, head):
                    self._has_torn_append = True
                    self._warn(_TORN_APPEND, path)


def _is_torn(path: bytes, cut: _Cut, head: bytes) -> bool:
    joined = cut.tail + head
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        # The rank's offset is right if no other rank appends.
        if os.pread(fd, len(joined), cut.offset - len(cut.tail)) == joined:
            return False
        appended = os.pread(fd, _MAX_SEARCH_BYTES, cut.size_before)
    finally:
        os.close(fd)
    return cut.tail in appended and joined not in appended
