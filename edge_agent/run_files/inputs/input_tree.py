"""The directory of a remote input in the node's cache. All calls block.

    listing      the remote files (`edge_agent.run_files.transfer.listing`)
    files/       their copies; the size of an unfinished one is its progress
    seal.json    written when all are complete

The agent adds bytes from earlier versions and from the site cache. The transfer helper then fetches
the rest and verifies each new file. It can write here, so the agent follows no links.
"""

import hashlib
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.run_files.inputs.input_parts import InputPart
from edge_agent.run_files.transfer.jobs import SINGLE_FILE, SourceVersion
from edge_agent.run_files.transfer.listing import FILES, ListedFile, read_listing, write_listing
from edge_agent.supervisor.machine.walk import for_each
from intertie.base import lookup
from intertie.base.values import Value, changed
from intertie.errors import Reason, error, invalid
from intertie.model.texts import relative_path_error
from intertie.tree.paths import ParentCache, portable_name

_SEAL = "seal.json"
_OPEN_FLAGS = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class InputSeal(Value, frozen=True, kw_only=True):
    """A complete input. `source` is its `RemoteSource.key`, and with `entry` its cache key."""

    version: SourceVersion
    source: str
    entry: str = ""


class InputTree:
    """One version of an input. `uid` is the transfer helper's user, or None for the agent's."""

    def __init__(self, root: Path, uid: int | None) -> None:
        self.root = root
        self._uid = uid

    def link_from(self, other: Path) -> None:
        """Add hard links to the intact files of another version that have not changed."""
        with ParentCache(other) as sources, self._parents() as targets:
            for old, new in _unchanged(other, self.root):
                with suppress(OSError):  # It is evicted, or already here. The helper decides.
                    source, old_name = sources.open(_path(old))
                    if old.is_complete(os.lstat(old_name, dir_fd=source)):
                        target, name = targets.open(_path(new))
                        os.link(
                            old_name,
                            name,
                            src_dir_fd=source,
                            dst_dir_fd=target,
                            follow_symlinks=False,
                        )

    def missing_bytes(self) -> int:
        """Return how much of the listed files is not here yet."""
        with ParentCache(self.root) as parents:
            files = read_listing(self.root)
            return sum(max(0, (file.size or 0) - _size(parents, file)) for file in files)

    def lacks(self, part: InputPart) -> bool:
        """Return whether some bytes of a part are not here yet."""
        with ParentCache(self.root) as parents:
            return any(_size(parents, file) < offset + size for file, offset, size in part)

    def append(self, part: InputPart, data: memoryview) -> None:
        """Write those bytes of a part that continue their files."""
        with self._parents() as parents:
            for file, offset, size in part:
                present = _size(parents, file) - offset
                if 0 <= present < size:
                    parent, name = parents.open(_path(file))
                    fd = os.open(name, os.O_WRONLY | os.O_CREAT | _OPEN_FLAGS, dir_fd=parent)
                    with os.fdopen(fd, "wb") as local:
                        os.fchown(fd, self._uid or -1, self._uid or -1)
                        os.fchmod(fd, 0o644)
                        local.seek(offset + present)
                        local.write(data[present:size])
                data = data[size:]

    def read(self, part: InputPart) -> Iterator[bytes]:
        """Yield the content of a part. Raises OSError, or DIGEST_MISMATCH for a damaged file."""
        with ParentCache(self.root) as parents:
            for file, offset, size in part:
                parent, name = parents.open(_path(file))
                fd = os.open(name, os.O_RDONLY | _OPEN_FLAGS, dir_fd=parent)
                with os.fdopen(fd, "rb") as local:
                    local.seek(offset)
                    data = local.read(size)
                    if not file.is_complete(os.fstat(fd)):
                        raise error(Reason.DIGEST_MISMATCH, "A cached file has changed.")
                yield data

    def digest_of_file(self) -> str:
        """Return the SHA-256 digest of an input that is one file."""
        with ParentCache(self.root) as parents:
            parent, name = parents.open(f"{FILES}/{SINGLE_FILE}")
            fd = os.open(name, os.O_RDONLY | _OPEN_FLAGS, dir_fd=parent)
        with os.fdopen(fd, "rb") as local:
            return hashlib.file_digest(local, "sha256").hexdigest()

    def seal(self, source: str, entry: str, version: SourceVersion) -> SourceVersion:
        """Record the complete input, and return its version with the measured size."""
        if any(file.size is None for file in read_listing(self.root)):
            with ParentCache(self.root) as parents:
                files = [changed(f, size=_size(parents, f)) for f in read_listing(self.root)]
            write_listing(self.root, files)
            version = changed(version, size=sum(file.size or 0 for file in files))
        (self.root / FILES).mkdir(exist_ok=True)  # A prefix may hold only directory markers.
        if lookup.is_symlink(self.root / FILES):
            raise invalid("uri", "the download has left a symbolic link")
        make_searchable(self.root)
        seal = InputSeal(version=version, source=source, entry=entry)
        (self.root / _SEAL).unlink(missing_ok=True)
        (self.root / _SEAL).write_bytes(msgspec.json.encode(seal))
        return version

    def read_seal(self) -> InputSeal | None:
        """Return the seal, or None if it is missing or damaged."""
        try:
            return msgspec.json.decode((self.root / _SEAL).read_bytes(), type=InputSeal)
        except OSError, ValueError:
            return None

    def _parents(self) -> ParentCache:
        return ParentCache(self.root, create=True, uid=self._uid)


def make_searchable(root: Path) -> None:
    """Let the users of all runs enter the directories of a cache entry."""

    def chmod(parent: int, entry: os.DirEntry[str]) -> None:
        if entry.is_dir(follow_symlinks=False):
            os.chmod(entry.name, 0o755, dir_fd=parent)  # noqa: S103 - the cache hides its path

    root.chmod(0o755)
    for_each(str(root), chmod)


def _unchanged(old_root: Path, new_root: Path) -> Iterator[tuple[ListedFile, ListedFile]]:
    """Merge two sorted listings. The old one may be evicted or damaged."""
    with suppress(OSError, ValueError):
        old_files = read_listing(old_root)
        old = next(old_files, None)
        for new in read_listing(new_root):
            while old is not None and old.name < new.name:
                old = next(old_files, None)
            if old is None:
                return
            is_same = (old.name, old.version) == (new.name, new.version)
            if is_same and new.size in (None, old.size):
                yield old, new


def _path(file: ListedFile) -> str:
    if problem := relative_path_error(file.path):
        raise invalid("uri", f"a listed name cannot be used for a file: {problem}")
    return f"{FILES}/{portable_name(file.path)}"


def _size(parents: ParentCache, file: ListedFile) -> int:
    try:
        parent, name = parents.open(_path(file))
        return os.lstat(name, dir_fd=parent).st_size
    except FileNotFoundError:
        return 0
