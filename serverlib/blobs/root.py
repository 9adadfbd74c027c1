"""Storage of complete blobs in a local directory. `bucket` stores them in S3.

All methods block, so call them on a worker thread. A blob appears atomically and never changes.
Digests become paths, so callers must validate them first.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from typing_extensions import override

from intertie.errors import IntertieError, Reason, error
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import claim_directory

PROJECTS = "projects"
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
    """Stores each blob at `projects/<project>/<first two digits>/<digest>`. May raise OSError."""

    def of(self, project: str) -> "BlobRoot":
        """Return the part that has the blobs of one project."""

    def claim(self, owner: str) -> None:
        """Take the root for a service, or raise CONFIG_INVALID. See `serverlib.store.ownership`."""

    def size(self, sha256: str) -> int | None:
        """Return a blob's size in bytes, if it exists."""

    def open(self, sha256: str) -> BlobFile:
        """Open for reading. Raises NOT_FOUND."""

    def adopt(self, staged: Path, sha256: str) -> None:
        """Move a local file into the root. The file must be synced and match the digest."""

    def delete(self, sha256: str) -> None:
        """Delete a blob, if it exists."""

    def list_all(self) -> Iterator[tuple[str, list[str]]]:
        """Yield a project and some of its digests, until all blobs are listed."""


class DirectoryRoot(BlobRoot):
    """A `BlobRoot` in a local directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._synced: set[str] = set()

    @override
    def of(self, project: str) -> "DirectoryRoot":
        return DirectoryRoot(self._directory / PROJECTS / project)

    @override
    def claim(self, owner: str) -> None:
        claim_directory("blobs", self._directory, owner, (PROJECTS, UPLOADS))

    @override
    def size(self, sha256: str) -> int | None:
        try:
            return self._path(sha256).stat().st_size
        except FileNotFoundError:
            return None

    @override
    def open(self, sha256: str) -> BlobFile:
        try:
            return self._path(sha256).open("rb")
        except FileNotFoundError:
            raise blob_not_found(sha256) from None

    @override
    def adopt(self, staged: Path, sha256: str) -> None:
        target = self._path(sha256)
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        staged.replace(target)
        sync_directory(target.parent)
        if target.parent.name not in self._synced:
            for directory in target.parents[1 : 2 if self._synced else 4]:
                sync_directory(directory)
            self._synced.add(target.parent.name)

    @override
    def delete(self, sha256: str) -> None:
        self._path(sha256).unlink(missing_ok=True)

    @override
    def list_all(self) -> Iterator[tuple[str, list[str]]]:
        for directory in self._directory.glob(f"{PROJECTS}/*/??/"):
            names = (path.name for path in directory.iterdir())
            yield directory.parent.name, list(filter(is_digest, names))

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
