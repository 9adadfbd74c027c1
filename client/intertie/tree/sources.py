"""Where the bytes of a blob come from when it is uploaded."""

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from intertie.model.spec import FileRef
from intertie.tree.reader import TreeReader


class BlobContent(Protocol):
    """Bytes to upload. `read` may block, and may raise as `TreeReader.read` does."""

    @property
    def sha256(self) -> str:
        """Hex digest of the content."""
        ...

    @property
    def size(self) -> int:
        """Length in bytes."""
        ...

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset`."""
        ...


@dataclass(frozen=True, slots=True)
class Bytes:
    """Bytes in memory. Pass `sha256` only if it has been verified."""

    data: bytes
    sha256: str = ""

    def __post_init__(self) -> None:
        if not self.sha256:
            object.__setattr__(self, "sha256", hashlib.sha256(self.data).hexdigest())

    @property
    def size(self) -> int:
        """Length in bytes."""
        return len(self.data)

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset`."""
        return self.data[offset : offset + limit]


@dataclass(frozen=True, slots=True)
class FileChunk:
    """A file, or its chunk at `start`. It holds no file descriptor between reads."""

    tree: TreeReader
    entry: FileRef
    sha256: str
    size: int
    start: int = 0

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset`."""
        return self.tree.read(self.entry, self.start + offset, min(limit, self.size - offset))


@dataclass(slots=True)
class LazyBlob:
    """A blob that `build` makes. It is in memory only until its end has been read."""

    sha256: str
    size: int
    build: Callable[[], bytes]
    _data: bytes = b""

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset`."""
        data = self._data or self.build()
        self._data = data if offset + limit < self.size else b""
        return data[offset : offset + limit]


@dataclass(frozen=True, slots=True)
class FetchedBlob:
    """A blob that is downloaded only if it has to be uploaded."""

    sha256: str
    size: int
    fetch: Callable[[], Awaitable[bytes]]
