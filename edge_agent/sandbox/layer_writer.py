"""Apply the entries of an image layer to an overlayfs layer (OCI Image Format, layer.md).

The stack then shows what unpacking all layers into one directory would give. The entries are
untrusted. The writer resolves their links itself, and writes only into directories that it made.
"""

# ruff: noqa: PTH101, PTH102, PTH108, PTH114, PTH123, PTH211 - a Path costs more than the call

import errno
import os
import shutil
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from tarfile import TarInfo
from typing import NamedTuple

from edge_agent.supervisor.container import layers
from edge_agent.supervisor.container.id_ranges import BLOCK_SIZE
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.removal import delete_tree

WHITEOUT = ".wh."
"""The prefix of an entry that removes a name. A new layer starts with a whiteout of just this name,
to link to, because a container cannot create one before Linux 5.8."""
_OPAQUE = ".wh..wh..opq"
_XATTR = "SCHILY.xattr."
_PERMISSIONS = 0o1777


class _Directory(NamedTuple):
    """A directory of the new layer, and the directories that overlayfs merges with it."""

    path: str
    lower: Layers

    def enter(self, name: str) -> _Directory:
        paths, status = layers.child(self.lower, name)
        return _Directory(f"{self.path}/{name}", paths if _is_directory(status) else ())


class LayerWriter:
    """Writes one layer. Its methods raise OSError, or ValueError for an invalid entry.

    Args:
        root: The new layer, which has only `WHITEOUT`.
        lower: The layers below it.
        count: Receives each number of bytes before they are written.
        has_owners: Whether this process can give files to other users.
    """

    def __init__(
        self, root: str, lower: Layers, count: Callable[[int], None], *, has_owners: bool
    ) -> None:
        self._root = _Directory(root, lower)
        self._stack = (root, *lower)
        self._count = count
        self._has_owners = has_owners
        self._resolved: dict[str, _Directory] = {}
        """By the path in the archive. Any entry that is no new file can make it invalid."""
        self._directories: dict[str, TarInfo] = {}
        """Attributes by host path. They are set last, because a directory may be read-only."""

    def add(self, member: TarInfo, content: Iterable[bytes]) -> None:
        """Apply an entry. `content` is read only for a regular file."""
        parent, name = _split(member.name)
        if not name:
            if not member.isdir():
                raise ValueError("it replaces the root directory")
            return
        if name.startswith(WHITEOUT):
            with suppress(NotADirectoryError):  # A file has replaced the whole directory.
                self._apply_whiteout(self.make_directories(parent, member.mtime), name)
            return
        directory = self.make_directories(parent, member.mtime)
        if member.isdir():
            self._make_directory(directory, name, member)
        elif member.islnk():
            source = self._copy_up(member.linkname)
            if source != f"{directory.path}/{name}":
                os.link(source, self._clear(directory, name), follow_symlinks=False)
                self._set_attributes(f"{directory.path}/{name}", member)
        else:
            self._create(self._clear(directory, name), member, content)

    def make_directories(self, path: str, mtime: float, uid: int = 0, gid: int = 0) -> _Directory:
        """Bring a directory into this layer. Parts that no layer has get this time and owner."""
        if path in self._resolved:
            return self._resolved[path]
        directory = self._root
        for name in layers.follow(self._stack, path)[0]:
            paths, status = layers.child((directory.path, *directory.lower), name)
            if status is None:
                self._make_directory(directory, name, _attributes(0o755, uid, gid, mtime))
            elif not _is_directory(status):
                raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
            elif paths[0] != f"{directory.path}/{name}":
                self._make_directory(directory, name, _attributes_of(paths[0]))
            directory = directory.enter(name)
        self._resolved[path] = directory
        return directory

    def finish(self) -> None:
        """Give the directories their attributes."""
        os.unlink(f"{self._root.path}/{WHITEOUT}")
        for path, _, _ in os.walk(self._root.path, topdown=False):
            if member := self._directories.get(path):
                member.mode |= stat.S_IRUSR | stat.S_IXUSR  # For an agent that is not root.
                self._set_attributes(path, member)

    def _make_directory(self, parent: _Directory, name: str, member: TarInfo) -> None:
        path = f"{parent.path}/{name}"
        if not _is_directory(layers.child((parent.path,), name)[1]):
            was_hidden = os.path.lexists(path)
            os.mkdir(self._clear(parent, name))
            if was_hidden:
                self._apply_whiteout(parent.enter(name), _OPAQUE)
        self._directories[path] = member

    def _clear(self, directory: _Directory, name: str) -> str:
        """Make way for a new entry, and return its host path."""
        self._count(ENTRY_BYTES)
        path = f"{directory.path}/{name}"
        if layers.child((directory.path, *directory.lower), name)[0]:
            self._resolved.clear()
        try:
            os.unlink(path)
        except IsADirectoryError:
            delete_tree(path)
        except FileNotFoundError:
            pass
        return path

    def _apply_whiteout(self, directory: _Directory, marker: str) -> None:
        """Hide what the lower layers have. What this layer has written stays."""
        names = layers.names_in(directory.lower) if marker == _OPAQUE else [marker[len(WHITEOUT) :]]
        for name in names:
            if name in ("", ".", ".."):
                raise ValueError("the whiteout names no file")
            _, own = layers.child((directory.path,), name)
            if _is_directory(own):
                self._apply_whiteout(directory.enter(name), _OPAQUE)
            elif own is None and layers.child(directory.lower, name)[0]:
                path = self._clear(directory, name)
                try:
                    os.link(f"{self._root.path}/{WHITEOUT}", path, follow_symlinks=False)
                except OSError:  # It has the maximum number of links.
                    os.mknod(path, stat.S_IFCHR)

    def _copy_up(self, target: str) -> str:
        """Return the host path of a hard link's target, after copying it into this layer."""
        parent, name = _split(target)
        directory = self.make_directories(parent, 0)
        paths, status = layers.child((directory.path, *directory.lower), name)
        if status is None or _is_directory(status):
            raise ValueError(f"it links to {target[:200]!r}, which is not a file of the image")
        path = f"{directory.path}/{name}"
        if paths[0] != path:
            self._count(status.st_size)
            shutil.copy2(paths[0], path, follow_symlinks=False)
        return path

    def _create(self, path: str, member: TarInfo, content: Iterable[bytes]) -> None:
        if member.issym():
            self._resolved.clear()
            os.symlink(member.linkname, path)
        elif member.isfifo():
            os.mkfifo(path)
        elif member.isdev():
            os.mknod(path)  # An empty file.
        elif member.isreg():
            with open(path, "xb", buffering=ENTRY_BYTES) as file:
                for data in content:
                    self._count(len(data) if member.size > ENTRY_BYTES else 0)
                    file.write(data)
        else:
            raise ValueError(f"it has the unknown type {member.type!r}")
        self._set_attributes(path, member)

    def _set_attributes(self, path: str, member: TarInfo) -> None:
        if self._has_owners and (member.uid or member.gid):
            os.lchown(path, min(member.uid, BLOCK_SIZE - 1), min(member.gid, BLOCK_SIZE - 1))
        for key, value in member.pax_headers.items():
            if key.startswith(f"{_XATTR}user.") and not key.startswith(f"{_XATTR}user.overlay."):
                self._count(len(os.fsencode(key + value)))
                with suppress(OSError):  # As in podman: not every file or file system has them.
                    os.setxattr(path, key[len(_XATTR) :], os.fsencode(value), follow_symlinks=False)
        if member.isreg() or not os.path.islink(path):
            os.chmod(path, member.mode & _PERMISSIONS)
        os.utime(path, (member.mtime, member.mtime), follow_symlinks=False)


def _split(path: str) -> tuple[str, str]:
    if ".." in path.split("/"):
        raise ValueError(f"{path[:200]!r} is an unsafe path")
    parent, _, name = os.path.normpath(f"/{path}").rpartition("/")
    return parent, name


def _is_directory(status: os.stat_result | None) -> bool:
    return status is not None and stat.S_ISDIR(status.st_mode)


def _attributes(mode: int, uid: int, gid: int, mtime: float) -> TarInfo:
    member = TarInfo()
    member.mode = mode
    member.uid = uid
    member.gid = gid
    member.mtime = mtime
    return member


def _attributes_of(directory: str) -> TarInfo:
    status = os.lstat(directory)
    return _attributes(status.st_mode, status.st_uid, status.st_gid, status.st_mtime)
