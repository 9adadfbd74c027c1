"""Mirror the blobs of a lab beside its backups, each as one encrypted file.

A blob never changes, so a night copies only the new ones. The mirror keeps the blobs of the newest
backup that has stored files.
"""

import errno
import hmac
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from io import BufferedIOBase
from pathlib import Path

from intertie.errors import IntertieError
from intertie.identity.files import make_private_directory
from intertie.identity.sudo import RelativeName, ServerUser
from serverlib.config import ServiceSettings
from serverlib.store.backup.archive import corrupt_backup_error
from serverlib.store.backup.encryption import decrypt, encrypt_stream
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import OWNER_FILE

_BLOB = re.compile(r"projects/[^./][^/]*/[0-9a-f]{2}/[0-9a-f]{64}")


def _list_blobs(root: Path) -> Iterator[RelativeName]:
    (root / OWNER_FILE).stat()  # An unmounted disk must not empty the mirror.
    yield OWNER_FILE
    found = (str(path.relative_to(root)) for path in root.glob("projects/*/*/*"))
    yield from filter(_BLOB.fullmatch, found)


class FileMirror:
    """The directory `SERIES-files` among the backups. Methods block, and raise OSError.

    Attributes:
        index: For each server, the name in the mirror of each path below its blob root.
    """

    def __init__(self, backups: Path, series: str, recipients: Sequence[str] = ()) -> None:
        self.directory = backups / f"{series}-files"
        self.index: dict[str, dict[str, str]] = {}
        self._recipients = recipients
        self._added: list[Path] = []

    def update(self, servers: Mapping[str, ServiceSettings]) -> None:
        """Copy the blobs that are missing. They are read with the rights of their server."""
        for part, config in servers.items():
            root = Path(config.blobs_url)
            with ServerUser(config.state_dir, root) as user:
                for path in list(user.iterate(_list_blobs, root)):
                    name = self._name(part, path)
                    if not (self.directory / name).exists():
                        try:
                            blob = user.open(root / path, self.directory.parent)
                        except FileNotFoundError:  # The server has just collected it.
                            continue
                        with blob:
                            self._add(blob, self.directory / name)
                    self.index.setdefault(part, {})[path] = name
        for directory in {path.parent for path in self._added}:
            sync_directory(directory)

    @contextmanager
    def freeing_a_full_disk(self) -> Iterator[None]:
        """Remove the new files if the disk fills up, so that a smaller backup still fits."""
        try:
            yield
        except OSError as exc:
            # pyrage keeps only the text of an error.
            if any(os.strerror(code) in str(exc) for code in (errno.ENOSPC, errno.EDQUOT)):
                for path in self._added:
                    path.unlink()
            raise

    def prune(self) -> None:
        """Delete the files that `update` has not seen."""
        kept = {name for names in self.index.values() for name in names.values()}
        for path in self.directory.glob("[0-9a-f][0-9a-f]/*.age"):
            if str(path.relative_to(self.directory)) not in kept and not path.parent.is_symlink():
                path.unlink()

    def extract(self, names: Mapping[str, str], root: Path, key_file: Path | None) -> int:
        """Restore one server's part of an index. Return the number of missing or damaged files."""
        lost = 0
        for path, name in names.items():
            if path != OWNER_FILE and not _BLOB.fullmatch(path):
                raise corrupt_backup_error(str(self.directory), f"{path!r} is not a blob")
            make_private_directory((root / path).parent)
            try:
                decrypt(self.directory / name, root / path, key_file, name)
            except IntertieError:
                (root / path).unlink(missing_ok=True)
                lost += 1
        return lost

    def _name(self, part: str, path: str) -> str:
        """The name hides the blob's project and digest, and changes with the recovery key."""
        key = " ".join(sorted(self._recipients)).encode()
        name = hmac.digest(key, f"{part}/{path}".encode(), "sha256").hex()
        return f"{name[:2]}/{name}.age"

    def _add(self, blob: BufferedIOBase, target: Path) -> None:
        make_private_directory(self.directory)
        make_private_directory(target.parent)
        unfinished = self.directory / "unfinished"
        unfinished.unlink(missing_ok=True)
        try:
            with unfinished.open("xb") as file:
                encrypt_stream(blob, file, self._recipients)
                file.flush()
                os.fsync(file.fileno())
            unfinished.rename(target)
        finally:
            unfinished.unlink(missing_ok=True)
        self._added.append(target)
