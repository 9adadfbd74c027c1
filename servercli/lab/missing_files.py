"""Put the missing blobs of a lab back from its backups. Its servers may run.

A server's current database decides which blobs it needs, so deleted data does not return. The
newest backup that has an intact copy provides each. No existing blob is replaced.
"""

import errno
import json
import os
import shutil
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from io import BufferedReader
from pathlib import Path

from intertie.base import lookup
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import PRIVATE, make_private_directory
from intertie.identity.sudo import RelativeName, ServerUser
from servercli.lab.backups import FILE_INDEX, lock_backups, owner_of_lab
from servercli.lab.steps import LabSettings
from servercli.lab.stored_files import FileIndex, FileMirror, needed_blobs
from servercli.server_files import load_server
from serverlib.blobs.root import UPLOADS
from serverlib.blobs.uploads import usable_space
from serverlib.config import ServiceSettings
from serverlib.store.backup.archive import File, read_backup
from serverlib.store.backup.locations import split_location
from serverlib.store.backup.restore import open_backup
from serverlib.store.backup.workspace import workspace
from serverlib.store.durable import sync_directory
from serverlib.store.ownership import LAST_ROOT, OWNER_FILE


@dataclass(slots=True)
class RepairedStore:
    """The result for the `federation` or the `region`. Paths are relative to its blob root."""

    server: str
    config: ServiceSettings
    restored: list[str] = field(default_factory=list)
    missing: set[str] = field(default_factory=set)


def restore_missing_files(
    lab: LabSettings, backup: str, key_file: Path | None
) -> list[RepairedStore]:
    """Put back what one backup has, or all of the lab's backups in a directory. Blocks.

    Raises:
        IntertieError: NOT_FOUND without a backup; CONFIG_INVALID for an unmounted blob root;
            INVALID_FIELD or DIGEST_MISMATCH if no backup with stored files can be read.
        OSError: A disk operation failed. The files that are back stay.
    """
    configs = {part: load_server(lab.config(part)) for part in lab.parts}
    series = owner_of_lab(configs).series
    directory, name = split_location(backup)
    if not directory.is_local:
        raise invalid("BACKUP", "the backups of a lab are in a directory on this host.")
    names = [name] if name else directory.of_series(series)
    if not names:
        message = f"{directory.url} has no backup of this lab."
        raise error(Reason.NOT_FOUND, message, remedy="Mount its disk, or check the path.")
    files = FileMirror(Path(directory.url), series)
    stores = []
    with lock_backups(lab), workspace(lab.directory) as work:
        for part, config in configs.items():
            if "://" in config.blobs_url:
                print_notice(f"notice: backups lack the files of the {part}, which are in S3.")
            else:
                stores.append(RepairedStore(part, config, missing=_find_missing(config)))
        for index in _indexes([f"{directory.url}/{each}" for each in names], key_file, work):
            for store in stores:
                _put_back(store, index.get(store.server, {}), files, work / "blob", key_file)
            if not any(store.missing for store in stores):
                break
        for store in stores:
            _recheck(store)
    return stores


def _indexes(locations: Collection[str], key_file: Path | None, work: Path) -> Iterator[FileIndex]:
    """Yield the index of each backup that has one. A damaged backup must not hide the others."""
    failures = []
    has_files = False
    for location in locations:
        try:
            index = _read_index(location, key_file, work)
        except IntertieError as exc:
            failures.append(exc)
            continue
        if index:
            has_files = True
            yield index
    if not has_files and failures:
        raise failures[0]
    if not has_files:
        remedy = "Only backups that were saved with --with-files have them."
        raise invalid("BACKUP", "has no stored files.", remedy=remedy)
    for failure in failures:
        print_notice(f"warning: a backup was skipped. {failure.message}")


def _read_index(location: str, key_file: Path | None, work: Path) -> FileIndex:
    index: FileIndex = {}

    def read(file: File, chunks: Iterator[bytes]) -> None:
        if file.path == FILE_INDEX:
            index.update(json.loads(b"".join(chunks)))

    with open_backup(location, key_file, work) as (_, tar), tar.open("rb") as opened:
        read_backup(opened, location, read)
    return index


def _find_missing(config: ServiceSettings) -> set[str]:
    root = Path(config.blobs_url)
    needed = [OWNER_FILE, *needed_blobs(config)]
    with ServerUser(config.state_dir, root) as user:
        user.call(_prepare_root, root, config.state_dir / LAST_ROOT)
        return set(user.iterate(_absent, root, needed))


def _put_back(
    store: RepairedStore,
    names: Mapping[str, str],
    mirror: FileMirror,
    scratch: Path,
    key_file: Path | None,
) -> None:
    """Root decrypts each file, because the server may read neither the backups nor their key."""
    root = Path(store.config.blobs_url)
    with ServerUser(store.config.state_dir, root) as user:
        for path in sorted(store.missing.intersection(names)):
            if mirror.decrypt(path, names[path], scratch, key_file):
                with scratch.open("rb") as blob:
                    user.call(_write, root, path, blob)
                store.missing.remove(path)
                store.restored.append(path)


def _recheck(store: RepairedStore) -> None:
    """The server has run meanwhile, and would not collect a blob that it has already deleted."""
    root = Path(store.config.blobs_url)
    needed = needed_blobs(store.config)
    with ServerUser(store.config.state_dir, root) as user:
        user.call(_delete, root, set(store.restored) - {OWNER_FILE, *needed})
        required = [path for path in store.missing if needed.get(path)]
        store.missing = set(user.iterate(_absent, root, required))
    store.restored = [path for path in store.restored if path in needed]


# --- as the server's user ---


def _prepare_root(root: Path, last_root: Path) -> None:
    if lookup.exists(last_root) and not lookup.exists(root / OWNER_FILE):
        remedy = f"Mount its disk. If the data is lost, delete {last_root} and repeat the command."
        raise error(Reason.CONFIG_INVALID, f"{root} lacks {OWNER_FILE}.", remedy=remedy)
    make_private_directory(root / UPLOADS)  # A running server does not create it again.


def _absent(root: Path, paths: Collection[str]) -> Iterator[RelativeName]:
    return (path for path in paths if not lookup.exists(root / path))


def _write(root: Path, path: str, blob: BufferedReader) -> None:
    _, free_bytes = usable_space(root)
    if os.fstat(blob.fileno()).st_size > free_bytes:  # The database needs the rest of the disk.
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(root))
    with workspace(root) as work:
        with (work / "blob").open("xb") as copy:
            shutil.copyfileobj(blob, copy)
            copy.flush()
            os.fsync(copy.fileno())
        (work / "blob").chmod(PRIVATE)
        make_private_directory((root / path).parent)
        (work / "blob").rename(root / path)
    sync_directory((root / path).parent)


def _delete(root: Path, paths: Collection[str]) -> None:
    for path in paths:
        (root / path).unlink(missing_ok=True)
