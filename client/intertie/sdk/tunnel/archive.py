"""Pack and unpack the tar streams of `task cp`. All functions block.

An archive from a task is untrusted. Nothing is written outside the target or through a link.
"""

import errno
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path, PurePosixPath
from typing import IO, cast

from intertie.base import lookup
from intertie.base.clock import SystemIds
from intertie.model.debug import TUNNEL_CHUNK_BYTES
from intertie.tree.collisions import NameCollisions
from intertie.tree.download import REPOSITORIES, REPOSITORY_WARNING, is_in_use

_MAX_HEADER_BYTES = 32 << 10
"""tarfile reads an extended header into memory, whatever size it claims."""
_MAX_SKIPPED = 100_000
_SPECIAL = "not a file, directory or link"


@dataclass(slots=True)
class CopyResult:
    """The files and bytes that were copied, the bytes expected, and what was left out and why."""

    files: int = 0
    size: int = 0
    total: int = 0
    skipped: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def walk(source: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield a path and everything below it, parents first, without following links."""
    pending = [source]
    while pending:
        path = pending.pop()
        status = path.lstat()
        yield path, status
        if stat.S_ISDIR(status.st_mode):
            pending += path.iterdir()


def pack(source: Path, result: CopyResult) -> Generator[bytes, None, None]:
    """Yield an archive with `source` as `data`, and last the marker `complete`. Raises OSError."""
    for path, status in walk(source):
        member = tarfile.TarInfo(str("data" / path.relative_to(source)))
        member.mode = status.st_mode & 0o777
        member.mtime = max(0, int(status.st_mtime))
        if stat.S_ISREG(status.st_mode):
            member.size = status.st_size
        elif stat.S_ISDIR(status.st_mode):
            member.type = tarfile.DIRTYPE
            member.mode |= stat.S_IRWXU
        elif stat.S_ISLNK(status.st_mode):
            member.type = tarfile.SYMTYPE
            member.linkname = str(path.readlink())
        else:
            result.skipped.append(f"{path}: {_SPECIAL}")
            continue
        yield member.tobuf(tarfile.GNU_FORMAT)
        if member.isreg():
            yield from _content(path, member.size, result)
    yield tarfile.TarInfo("complete").tobuf(tarfile.GNU_FORMAT) + bytes(2 * tarfile.BLOCKSIZE)


def _content(path: Path, size: int, result: CopyResult) -> Iterator[bytes]:
    left = size
    with path.open("rb") as file:
        while left:
            data = file.read(min(left, TUNNEL_CHUNK_BYTES))
            if not data:
                raise OSError(errno.EIO, "The file shrank while it was copied", str(path))
            left -= len(data)
            result.size += len(data)
            yield data
    result.files += 1
    yield bytes(-size % tarfile.BLOCKSIZE)


class _Input:
    """A file that tarfile can read forwards, up to `limit`. Raises ValueError at an early end."""

    def __init__(self, receive: Callable[[], bytes]) -> None:
        self.limit = _MAX_HEADER_BYTES
        self.last_read = b""
        self._receive = receive
        self._rest = memoryview(b"")
        self._position = 0

    def chunks(self, size: int) -> Iterator[memoryview]:
        end = self._position + size
        if size < 0 or end > self.limit:
            raise ValueError("a header has an invalid size")
        while self._position < end:
            self._rest = self._rest or memoryview(self._receive())
            chunk = self._rest[: end - self._position]
            if not chunk:
                raise ValueError("it ends too early")
            self._rest = self._rest[len(chunk) :]
            self._position += len(chunk)
            yield chunk

    def read(self, size: int) -> bytes:
        self.last_read = b"".join(self.chunks(size))
        return self.last_read

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> None:
        self.read(position - self._position)


class _HiddenPaths:
    """Applies the rule of `download_tree` to paths that shells, editors and git may execute."""

    def __init__(self, target: Path, result: CopyResult, force: bool) -> None:
        self._target = target
        self._result = result
        self._force = force
        self._was_in_use = cache(is_in_use)  # Each directory is checked before its first write.
        self._reported: set[Path] = set()

    def admit(self, path: Path, link: str) -> bool:
        """Return whether a member may be written. If not, record why."""
        current = self._target.parent
        for name in path.relative_to(current).parts:
            current /= name
            if current == self._target and name.lower() not in REPOSITORIES:
                continue  # The user has named it.
            if self._was_in_use(current.parent) and (problem := self._problem(name)):
                return self._skip(current, problem)
        # A later copy to the link's name would follow it.
        for name in PurePosixPath(link).parts if self._was_in_use(self._target) else ():
            if name != ".." and (problem := self._problem(name)):
                return self._skip(path, f"a link to {problem}")
        warning = REPOSITORY_WARNING.format(path.name.lower())
        if path.name.lower() in REPOSITORIES and warning not in self._result.warnings:
            self._result.warnings.append(warning)
        return True

    def _problem(self, name: str) -> str:
        if name.lower() in REPOSITORIES:
            return "repository data; copy into an empty directory"
        if name.startswith(".") and not self._force:
            return "a hidden path; copy into an empty directory, or pass --force"
        return ""

    def _skip(self, path: Path, problem: str) -> bool:
        if path not in self._reported:
            self._reported.add(path)
            self._result.skipped.append(f"{str(path)[:500]}: {problem}")
        return False


def unpack(
    receive: Callable[[], bytes], target: Path, result: CopyResult, force: bool = False
) -> None:
    """Unpack a line with the total size, and an archive whose first member becomes `target`.

    Args:
        receive: Returns the next bytes, or b"" at their end.
        target: An absolute path without links.
        result: Updated during the copy.
        force: Whether to write hidden paths into directories that are not empty.

    Raises:
        OSError: A file cannot be written.
        ValueError: The archive is invalid or tries to escape.
    """
    source = _Input(receive)
    hidden = _HiddenPaths(target, result, force)
    collisions = NameCollisions(target)
    result.total = int(b"".join(iter(lambda: source.read(1), b"\n"))[:18])
    try:
        with tarfile.TarFile(fileobj=cast(IO[bytes], source)) as archive:
            root = None
            while member := archive.next():
                vars(archive)["members"].clear()  # It would keep every header.
                source.limit = source.tell() + member.size
                root = root or member.name
                path = _local_path(member.name, root, target)
                if other := collisions.add(str(path.relative_to(target))):
                    problem = f"This file system cannot tell the name from {other!r}"
                    raise OSError(errno.EEXIST, problem, str(path))
                if hidden.admit(path, member.linkname):
                    _extract(member, source, root, target, result)
                elif member.isreg():
                    for _ in source.chunks(member.size):
                        pass
                source.limit = source.tell() + _MAX_HEADER_BYTES
                if len(result.skipped) > _MAX_SKIPPED:
                    raise ValueError(f"over {_MAX_SKIPPED} of its members cannot be copied")
    except (tarfile.TarError, OverflowError) as exc:
        raise ValueError(str(exc)) from None
    # tarfile takes an invalid header for the block of zeros that ends an archive.
    if root is None or any(source.last_read):
        raise ValueError("a header is missing or damaged")


def _extract(
    member: tarfile.TarInfo, source: _Input, root: str, target: Path, result: CopyResult
) -> None:
    path = _local_path(member.name, root, target)
    if member.isdir():
        if lookup.is_symlink(path):
            raise OSError(errno.ELOOP, "A local link is in the way of a directory", str(path))
        path.mkdir(member.mode & 0o777 | stat.S_IRWXU, exist_ok=True)
    elif member.type == tarfile.REGTYPE:
        _write_file(member, source, path, result)
    elif member.islnk():
        original = _local_path(member.linkname, root, target)
        if not stat.S_ISREG(original.lstat().st_mode):
            result.skipped.append(f"{member.name[:500]}: a hard link to a symbolic link")
            return
        with _replacing(path) as temporary:
            temporary.hardlink_to(original)
        result.files += 1
    elif not member.issym():
        result.skipped.append(f"{member.name[:500]}: {_SPECIAL}")
    elif stays_inside(member.linkname, depth=len(path.parent.parts) - len(target.parts)):
        with _replacing(path) as temporary:
            temporary.symlink_to(member.linkname)
    else:
        result.skipped.append(f"{member.name[:500]}: a link that leaves the copy")


def _local_path(name: str, root: str, target: Path) -> Path:
    path = target / PurePosixPath(name).relative_to(root)
    is_below = path.is_relative_to(target) and ".." not in path.parts
    if not is_below or os.path.realpath(path.parent) != str(path.parent):
        raise ValueError(f"{name[:200]!r} is outside the copy, or behind a link")
    return path


def stays_inside(link: str, depth: int) -> bool:
    """Allow `..` only at the start. After a name, it would depend on where that name leads."""
    parts = PurePosixPath(link).parts
    ups = parts.count("..")
    return not link.startswith("/") and ups <= depth and ".." not in parts[ups:]


def _write_file(member: tarfile.TarInfo, source: _Input, path: Path, result: CopyResult) -> None:
    is_large = member.size > TUNNEL_CHUNK_BYTES
    if is_large and member.size > shutil.disk_usage(path.parent).free:
        raise OSError(errno.ENOSPC, f"No space left for {member.size} bytes", str(path))
    with _replacing(path) as temporary:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, member.mode & 0o777)
        with os.fdopen(fd, "wb") as file:
            for chunk in source.chunks(member.size):
                result.size += file.write(chunk)
            file.flush()
            if is_large:
                os.fsync(fd)
        os.utime(temporary, (member.mtime, member.mtime))
    result.files += 1


@contextmanager
def _replacing(path: Path) -> Iterator[Path]:
    """Yield a temporary name, and rename it to `path` if the block succeeds."""
    temporary = path.with_name(f".intertie-cp-{SystemIds().token_hex(6)}")
    try:
        yield temporary
        temporary.replace(path)
    except OSError as exc:
        raise OSError(exc.errno, exc.strerror, str(path)) from None
    finally:
        temporary.unlink(missing_ok=True)
