"""Storage of complete blobs in a local directory or another fsspec file system.

All methods block, so call them on a worker thread. A blob appears atomically and never changes.
Digests become paths, so callers must validate them first.
"""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol, cast

import fsspec
from fsspec.implementations.local import LocalFileSystem

from intertie.errors import IntertieError, Reason, error
from intertie.store.durable import sync_directory

_SHA256 = re.compile(r"[0-9a-f]{64}")


class BlobFile(Protocol):
    """An open blob."""

    def seek(self, offset: int, whence: int = ..., /) -> int:
        """Seek, and return the new absolute offset."""
        ...

    def read(self, size: int, /) -> bytes:
        """Read up to `size` bytes."""
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class BlobRoot:
    """Stores each blob at `<root>/<first two digits>/<digest>`.

    Args:
        url: A path or an fsspec URL such as `s3://bucket/dir`.
        create: Whether to create a missing local directory. Use False for read-only access.
    """

    def __init__(self, url: str, *, create: bool = True) -> None:
        self._fs, self._root = fsspec.core.url_to_fs(url)
        self.directory = Path(self._root) if isinstance(self._fs, LocalFileSystem) else None
        if create and self.directory is not None:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def size(self, sha256: str) -> int | None:
        """Return a blob's size in bytes, or None if it does not exist."""
        try:
            return int(self._fs.size(self._path(sha256)))
        except FileNotFoundError:
            return None

    def sizes(self, digests: Sequence[str]) -> list[int | None]:
        """Return the `size` of each blob."""
        return [self.size(sha256) for sha256 in digests]

    def open(self, sha256: str) -> BlobFile:
        """Open for reading. Raises NOT_FOUND."""
        try:
            return cast(BlobFile, self._fs.open(self._path(sha256), "rb"))
        except FileNotFoundError:
            raise blob_not_found(sha256) from None

    def adopt(self, staged: Path, sha256: str) -> None:
        """Move a local file into the root. The file must be synced and match the digest."""
        path = self._path(sha256)
        if self.directory is not None:
            target = Path(path)
            target.parent.mkdir(mode=0o700, exist_ok=True)
            staged.replace(target)
            sync_directory(target.parent)
            sync_directory(target.parent.parent)
            return
        # Upload under a temporary name, so that readers never see a partial blob.
        self._fs.makedirs(self._fs._parent(path), exist_ok=True)  # noqa: SLF001 - fsspec's dirname
        part = f"{path}{staged.suffix}.part"
        self._fs.put_file(str(staged), part)
        self._fs.mv(part, path)
        staged.unlink()

    def delete(self, sha256: str) -> bool:
        """Delete a blob. Return False if it did not exist."""
        with suppress(FileNotFoundError):
            self._fs.rm_file(self._path(sha256))
            return True
        return False

    def touch(self, sha256: str) -> None:
        """Reset a blob's modification time, if the blob exists."""
        path = self._path(sha256)
        with suppress(FileNotFoundError):
            if self.directory is not None:
                os.utime(path)
                return
            # Object stores cannot set the time, so copy the blob and rename the copy.
            self._fs.cp_file(path, f"{path}.part")
            self._fs.mv(f"{path}.part", path)

    def is_older_than(self, sha256: str, before_utc_ms: int) -> bool:
        """Return whether a blob exists and was last modified before the given time."""
        try:
            modified = self._fs.modified(self._path(sha256))
        except FileNotFoundError:
            return False
        return bool(modified.timestamp() * 1_000 < before_utc_ms)

    def list_older_than(self, prefix: str, before_utc_ms: int) -> list[str]:
        """List the blobs with this two-digit prefix and an older modification time."""
        try:
            found = self._fs.ls(f"{self._root}/{prefix}", detail=False, refresh=True)
        except FileNotFoundError:
            return []
        names = [path.rpartition("/")[2] for path in found]
        return [
            name for name in names if is_digest(name) and self.is_older_than(name, before_utc_ms)
        ]

    def _path(self, sha256: str) -> str:
        return f"{self._root}/{sha256[:2]}/{sha256}"


def is_digest(text: str) -> bool:
    """Return whether the text is a SHA-256 digest in lower-case hex."""
    return _SHA256.fullmatch(text) is not None


def blob_not_found(sha256: str) -> IntertieError:
    """Return the NOT_FOUND error for a blob that is missing or hidden from the caller."""
    return error(
        Reason.NOT_FOUND,
        f"Blob {sha256} does not exist.",
        remedy="Upload it, or check the digest.",
        metadata={"sha256": sha256},
    )
