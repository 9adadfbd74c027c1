"""Storage of complete blobs in a local directory. `bucket` stores them in S3.

All methods block, so call them on a worker thread. A blob appears atomically and never changes.
Digests become paths, so callers must validate them first.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol, override

from intertie.errors import IntertieError, Reason, error
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import claim_directory

PROJECTS = "projects"
UPLOADS = "uploads"
SCRATCH_SUFFIX = ".scratch"
"""Marks the files of `direct` among the uploads."""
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

    def of(self, project: str) -> BlobRoot:
        """Return the part that has the blobs of one project."""

    def claim(self, owner: str) -> None:
        """Take the root for a service, or raise CONFIG_INVALID. See `serverlib.store.ownership`."""

    def size(self, sha256: str) -> int | None:
        """Return a blob's size in bytes, if it exists."""

    def open(self, sha256: str) -> BlobFile:
        """Open for reading. Raises NOT_FOUND."""

    def adopt(self, staged: Path, sha256: str) -> None:
        """Move a local file into the root. The file must be synced and match the digest."""

    def adopt_all(self, staged: Mapping[str, Path]) -> None:
        """Like `adopt`, for files by their digests."""
        for sha256, path in staged.items():
            self.adopt(path, sha256)

    def put_scratch(self, staged: Path, name: str) -> None:
        """Make a scratch object of a local file, which must be synced and verified."""

    def scratch_size(self, name: str) -> int | None:
        """Return the size of a scratch object in bytes, if it exists."""

    def adopt_scratch(self, name: str, sha256: str) -> bool:
        """Make a blob of a scratch object. Return False if that is gone."""

    def delete_scratch(self, name: str) -> None:
        """Delete a scratch object, if it exists."""

    def delete(self, sha256: str) -> None:
        """Delete a blob, if it exists."""

    def quarantine(self, sha256: str) -> None:
        """Move a blob to `quarantine_path`, so that it counts as missing."""

    def delete_quarantined(self, sha256: str) -> None:
        """Delete what `quarantine` has kept, if it exists."""

    def list_all(self) -> Iterator[tuple[str, list[str]]]:
        """Yield a project and some of its digests, until all blobs are listed."""


class DirectoryRoot(BlobRoot):
    """A `BlobRoot` in a local directory."""

    def __init__(self, directory: Path, project: str = "") -> None:
        self._directory = directory / PROJECTS / project if project else directory
        self._uploads = directory / UPLOADS
        self._synced: set[str] = set()

    @override
    def of(self, project: str) -> DirectoryRoot:
        return DirectoryRoot(self._directory, project)

    @override
    def claim(self, owner: str) -> None:
        claim_directory("blobs", self._directory, owner, (PROJECTS, UPLOADS))

    @override
    def size(self, sha256: str) -> int | None:
        return _size(self._path(sha256))

    @override
    def open(self, sha256: str) -> BlobFile:
        try:
            return self._path(sha256).open("rb")
        except FileNotFoundError:
            raise blob_not_found(sha256) from None

    @override
    def adopt(self, staged: Path, sha256: str) -> None:
        self.adopt_all({sha256: staged})

    @override
    def adopt_all(self, staged: Mapping[str, Path]) -> None:
        parents = set()
        for sha256, path in staged.items():
            target = self._path(sha256)
            target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.replace(target)
            parents.add(target.parent)
        for parent in parents:
            sync_directory(parent)
            if parent.name not in self._synced:
                for directory in parent.parents[: 1 if self._synced else 3]:
                    sync_directory(directory)
                self._synced.add(parent.name)

    @override
    def put_scratch(self, staged: Path, name: str) -> None:
        staged.replace(self._uploads / name)

    @override
    def scratch_size(self, name: str) -> int | None:
        return _size(self._uploads / name)

    @override
    def adopt_scratch(self, name: str, sha256: str) -> bool:
        with suppress(FileNotFoundError):
            self.adopt(self._uploads / name, sha256)
            return True
        return False

    @override
    def delete_scratch(self, name: str) -> None:
        (self._uploads / name).unlink(missing_ok=True)

    @override
    def delete(self, sha256: str) -> None:
        self._path(sha256).unlink(missing_ok=True)

    @override
    def quarantine(self, sha256: str) -> None:
        target = self._directory / quarantine_path(sha256)
        target.parent.mkdir(mode=0o700, exist_ok=True)
        self._path(sha256).replace(target)
        sync_directory(self._path(sha256).parent)

    @override
    def delete_quarantined(self, sha256: str) -> None:
        (self._directory / quarantine_path(sha256)).unlink(missing_ok=True)

    @override
    def list_all(self) -> Iterator[tuple[str, list[str]]]:
        for directory in self._directory.glob(f"{PROJECTS}/*/??/"):
            names = (path.name for path in directory.iterdir())
            yield directory.parent.name, list(filter(is_digest, names))

    def _path(self, sha256: str) -> Path:
        return self._directory / sha256[:2] / sha256


def _size(path: Path) -> int | None:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None


def quarantine_path(sha256: str) -> str:
    """Return where a damaged blob stays, within the directory of its project."""
    return f"quarantine/{sha256}.damaged"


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
