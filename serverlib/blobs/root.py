"""Storage of complete blobs in a local directory. `bucket` stores them in S3.

All methods block, so call them on a worker thread. A blob appears atomically and never changes.
Digests become paths, so callers must validate them first.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from intertie.base.interfaces import NS_PER_MS
from intertie.errors import IntertieError, Reason, error
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import claim_directory

PREFIXES = tuple(f"{number:02x}" for number in range(256))
UPLOADS = "uploads"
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


class BlobRoot(Protocol):
    """Stores each blob at `<root>/<first two digits>/<digest>`. All methods may raise OSError."""

    def claim(self, owner: str) -> None:
        """Take the root for a service, or raise CONFIG_INVALID. See `serverlib.store.ownership`."""

    def stat(self, sha256: str) -> tuple[int, int] | None:
        """Return a blob's size in bytes and its modification time in UTC ms, if it exists."""

    def written_for(self, sha256: str) -> str:
        """Return the project of a blob whose content is unverified (see `direct`), or else ""."""

    def open(self, sha256: str) -> BlobFile:
        """Open for reading. Raises NOT_FOUND."""

    def adopt(self, staged: Path, sha256: str) -> None:
        """Move a local file into the root. The file must be synced and match the digest."""

    def delete(self, sha256: str) -> bool:
        """Delete a blob. Return False if it did not exist."""

    def touch(self, sha256: str) -> None:
        """Reset a blob's modification time, if the blob exists."""

    def list_older_than(self, prefix: str, before_utc_ms: int) -> list[str]:
        """List the blobs with this two-digit prefix and an older modification time."""


class DirectoryRoot(BlobRoot):
    """A `BlobRoot` in a local directory, which is created if it is missing."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._synced: set[str] = set()
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    @override
    def claim(self, owner: str) -> None:
        claim_directory("blobs", self._directory, owner, (*PREFIXES, UPLOADS))

    @override
    def stat(self, sha256: str) -> tuple[int, int] | None:
        try:
            status = self._path(sha256).stat()
        except FileNotFoundError:
            return None
        return status.st_size, status.st_mtime_ns // NS_PER_MS

    @override
    def written_for(self, sha256: str) -> str:
        return ""

    @override
    def open(self, sha256: str) -> BlobFile:
        try:
            return self._path(sha256).open("rb")
        except FileNotFoundError:
            raise blob_not_found(sha256) from None

    @override
    def adopt(self, staged: Path, sha256: str) -> None:
        target = self._path(sha256)
        target.parent.mkdir(mode=0o700, exist_ok=True)
        staged.replace(target)
        sync_directory(target.parent)
        if target.parent.name not in self._synced:
            sync_directory(self._directory)
            self._synced.add(target.parent.name)

    @override
    def delete(self, sha256: str) -> bool:
        with suppress(FileNotFoundError):
            self._path(sha256).unlink()
            return True
        return False

    @override
    def touch(self, sha256: str) -> None:
        with suppress(FileNotFoundError):
            os.utime(self._path(sha256))

    @override
    def list_older_than(self, prefix: str, before_utc_ms: int) -> list[str]:
        names = filter(is_digest, (path.name for path in (self._directory / prefix).glob("*")))
        return [name for name in names if (stat := self.stat(name)) and stat[1] < before_utc_ms]

    def _path(self, sha256: str) -> Path:
        return self._directory / sha256[:2] / sha256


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
