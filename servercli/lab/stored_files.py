"""Keep the blobs of a lab beside its backups, each as one encrypted file.

A blob never changes, so a night copies only the new ones. A file stays while any kept backup lists
it. A backup lists the blobs of each store, and those that a store needs but has lost.

On the lab's own disk, backups take at most half of the space that would be free without them. The
oldest ones go first. The newest always stays, and files that still do not fit are left out.
"""

import errno
import hashlib
import hmac
import os
import re
import shutil
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from io import BufferedIOBase
from pathlib import Path

from intertie.base import lookup
from intertie.errors import IntertieError
from intertie.identity.files import make_private_directory, write_private
from intertie.identity.sudo import DATABASE_IDLE_LIMIT_S, RelativeName, ServerUser
from serverlib.blobs.scrub import read_needed_blobs
from serverlib.config import ServiceSettings
from serverlib.store.backup.archive import STATE, STORE, corrupt_backup_error
from serverlib.store.backup.encryption import decrypt, encrypt_stream
from serverlib.store.backup.locations import BackupDirectory
from serverlib.store.backup.snapshot import snapshot_store
from serverlib.store.backup.source import BackupSource, find_source
from serverlib.store.backup.workspace import workspace
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import OWNER_FILE

_BLOB = re.compile(r"projects/[^./][^/]*/[0-9a-f]{2}/[0-9a-f]{64}")
_LIST = ".list"
"""Follows the name of a backup. The head cannot decrypt backups, so it needs these lists."""

FileIndex = dict[str, dict[str, str]]
"""For each server, the name in the mirror of each path below its blob root."""


def needed_blobs(config: ServiceSettings) -> dict[str, bool]:
    """Return `read_needed_blobs` for a server that may run, by the path below its blob root."""
    with ServerUser(config.state_dir, idle_limit_s=DATABASE_IDLE_LIMIT_S) as user:
        return dict(user.iterate(_list_needed, find_source(config)))


def _list_needed(source: BackupSource) -> Iterator[tuple[RelativeName, bool]]:
    with workspace(source.paths[STATE]) as work:
        schema, _ = snapshot_store(source, work / STORE)
        needed = read_needed_blobs(work / STORE) if schema else {}
    for key, is_required in needed.items():
        project, _, sha256 = key.partition("/")
        yield f"projects/{project}/{sha256[:2]}/{sha256}", is_required


def _list_blobs(root: Path) -> Iterator[RelativeName]:
    (root / OWNER_FILE).stat()  # An unmounted disk must not empty the mirror.
    yield OWNER_FILE
    for project in lookup.entries(root / "projects"):
        for prefix in lookup.entries(project):
            found = (str(path.relative_to(root)) for path in lookup.entries(prefix))
            yield from filter(_BLOB.fullmatch, found)


def _size(path: Path) -> int:
    return path.stat().st_size


class FileMirror:
    """The directory `SERIES-files` among the backups. Methods block, and raise OSError.

    Attributes:
        index: The files of the backup that is being made.
        damaged: The blobs that were not copied, because they do not match their digests.
        is_full: Whether blobs were not copied, because of `limit_space`.
    """

    def __init__(self, backups: Path, series: str, recipients: Sequence[str] = ()) -> None:
        self.directory = backups / f"{series}-files"
        self.index: FileIndex = {}
        self.damaged: set[Path] = set()
        self.is_full = False
        self._spare_bytes: int | None = None
        self._series = series
        self._recipients = recipients
        self._added: list[Path] = []

    def limit_space(self) -> None:
        """Keep the backups within their half of the disk from now on."""
        self._measure_space()
        self._reserve(0)

    def _measure_space(self) -> None:
        backups = self.directory.parent
        files = (*backups.glob(f"{self._series}-*.age"), *self.directory.rglob("*.age"))
        used_bytes = sum(path.lstat().st_size for path in files)
        self._spare_bytes = (shutil.disk_usage(backups).free - used_bytes) // 2

    def _reserve(self, size: int) -> bool:
        """Return whether a file fits, after deleting as many old backups as that needs."""
        assert self._spare_bytes is not None, "the space is limited"
        while self._spare_bytes < size:
            _, *older = BackupDirectory(str(self.directory.parent)).of_series(self._series) or [""]
            if not older:
                return False
            (self.directory.parent / older[-1]).unlink()
            self.prune()
            self._measure_space()
        self._spare_bytes -= size
        return True

    def update(self, servers: Mapping[str, ServiceSettings]) -> None:
        """Copy the blobs that are missing. They are read with the rights of their server."""
        for part, config in servers.items():
            root = Path(config.blobs_url)
            with ServerUser(config.state_dir, root) as user:
                for path in list(user.iterate(_list_blobs, root)):
                    name = self._name(part, path)
                    if lookup.exists(self.directory / name) or self._copy(user, root, path, name):
                        self.index.setdefault(part, {})[path] = name
        for directory in {path.parent for path in self._added}:
            sync_directory(directory)

    def _copy(self, user: ServerUser, root: Path, path: str, name: str) -> bool:
        """Return whether a blob was added to the mirror."""
        try:
            if self._spare_bytes is not None and not self._reserve(user.call(_size, root / path)):
                self.is_full = True
                return False
            blob = user.open(root / path, self.directory.parent)
        except FileNotFoundError:  # The server has just collected it.
            return False
        with blob:
            if self._add(path, blob, self.directory / name):
                return True
        self.damaged.add(root / path)
        return False

    def keep_lost(self, part: str, config: ServiceSettings) -> int:
        """After `update`, also list the copies of blobs that a server has lost. Count them."""
        count = 0
        for path in needed_blobs(config).keys() - self.index.setdefault(part, {}).keys():
            name = self._name(part, path)
            if lookup.exists(self.directory / name):
                self.index[part][path] = name
                count += 1
        return count

    def write_list(self, backup: str) -> None:
        """Record the files of a backup, before that is stored under its name."""
        if lookup.exists(self.directory):
            names = (name for names in self.index.values() for name in names.values())
            data = zlib.compress("\n".join(names).encode())  # Its checksum reveals damage.
            write_private(self.directory / f"{backup}{_LIST}", data)
            sync_directory(self.directory)

    @contextmanager
    def freeing_a_full_disk(self) -> Iterator[None]:
        """If the disk fills up, remove the files of no backup, so that a smaller one still fits."""
        try:
            yield
        except OSError as exc:
            # pyrage keeps only the text of an error.
            if any(os.strerror(code) in str(exc) for code in (errno.ENOSPC, errno.EDQUOT)):
                for path in self._added:
                    path.unlink()
                self.index.clear()
                self.prune()
            raise

    def prune(self) -> None:
        """Delete the files that no backup lists, including the one that is being made.

        A backup of version 0.6.0, or one whose list is damaged, may have any file. So all stay
        until that backup goes.
        """
        backups = BackupDirectory(str(self.directory.parent)).of_series(self._series)
        lists = {self.directory / f"{name}{_LIST}" for name in backups}
        for path in set(self.directory.glob(f"*{_LIST}")) - lists:
            path.unlink()
        kept = {name for names in self.index.values() for name in names.values()}
        for path in lists:
            try:
                kept.update(zlib.decompress(path.read_bytes()).decode().split())
            except FileNotFoundError, zlib.error:
                return
        for path in self.directory.glob("[0-9a-f][0-9a-f]/*.age"):
            if str(path.relative_to(self.directory)) not in kept and not lookup.is_symlink(
                path.parent
            ):
                path.unlink()

    def extract(self, names: Mapping[str, str], root: Path, key_file: Path | None) -> int:
        """Restore one server's part of an index. Return the number of missing or damaged files."""
        lost = 0
        for path, name in names.items():
            if path != OWNER_FILE and not _BLOB.fullmatch(path):
                raise corrupt_backup_error(str(self.directory), f"{path!r} is not a blob")
            make_private_directory((root / path).parent)
            if not self.decrypt(path, name, root / path, key_file):
                (root / path).unlink(missing_ok=True)
                lost += 1
        return lost

    def decrypt(self, path: str, name: str, target: Path, key_file: Path | None) -> bool:
        """Write an entry of an index to `target`. Return False if it is missing or damaged."""
        try:
            decrypt(self.directory / name, target, key_file, name)
        except IntertieError:
            return False
        with target.open("rb") as blob:
            return _matches(path, hashlib.file_digest(blob, "sha256").hexdigest())

    def _name(self, part: str, path: str) -> str:
        """The name hides the blob's project and digest, and changes with the recovery key."""
        key = " ".join(sorted(self._recipients)).encode()
        name = hmac.digest(key, f"{part}/{path}".encode(), "sha256").hex()
        return f"{name[:2]}/{name}.age"

    def _add(self, path: str, blob: BufferedIOBase, target: Path) -> bool:
        """Return False for a damaged blob, because no later night would replace its copy."""
        reader = _HashingReader(blob)
        make_private_directory(self.directory)
        make_private_directory(target.parent)
        unfinished = self.directory / "unfinished"
        unfinished.unlink(missing_ok=True)
        try:
            with unfinished.open("xb") as file:
                encrypt_stream(reader, file, self._recipients)
                file.flush()
                os.fsync(file.fileno())
            if not _matches(path, reader.digest.hexdigest()):
                return False
            unfinished.rename(target)
        finally:
            unfinished.unlink(missing_ok=True)
        self._added.append(target)
        return True


class _HashingReader(BufferedIOBase):
    def __init__(self, file: BufferedIOBase) -> None:
        self._file = file
        self.digest = hashlib.sha256()

    def read(self, size: int | None = -1, /) -> bytes:
        data = self._file.read(size)
        self.digest.update(data)
        return data


def _matches(path: str, sha256: str) -> bool:
    return path == OWNER_FILE or path.endswith(f"/{sha256}")
