"""Back up a server, which may be running."""

import io
import shutil
import tarfile
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from intertie.base.removal import delete_tree
from intertie.errors import Reason, error, invalid
from intertie.identity.files import PRIVATE, make_private_directory
from intertie.transport.versions import software
from serverlib.store.backup.archive import (
    CONFIG,
    MANIFEST,
    RESTORED,
    STATE,
    STORE,
    BackupManifest,
    File,
    digest,
)
from serverlib.store.backup.encryption import encrypt
from serverlib.store.backup.locations import backup_name, split_location
from serverlib.store.backup.progress import OnStep, ignore_step, size_of
from serverlib.store.backup.record import LAST_BACKUP, BackupRecord, write_record
from serverlib.store.backup.snapshot import snapshot_store
from serverlib.store.backup.source import BackupSource
from serverlib.store.backup.workspace import workspace
from serverlib.store.lock import LOCK_NAME
from serverlib.store.open import sqlite_path
from serverlib.store.ownership import LAST_ROOT

# A restored process must not take over the session of the one that was backed up.
_NOT_SAVED = frozenset(
    {LOCK_NAME, LAST_BACKUP, LAST_ROOT, RESTORED, "incarnations.json", "log.jsonl"}
)


def save(
    source: BackupSource, target: str, now_ms: int, on_step: OnStep = ignore_step
) -> tuple[str, BackupManifest]:
    """Write a backup atomically, and return its location and its manifest. Blocks.

    Args:
        source: The server.
        target: A new file, or a directory in which a name is chosen. Both may be in S3.
        now_ms: The UTC time to record.
        on_step: Receives the progress.

    Raises:
        IntertieError: ALREADY_EXISTS for the target; NOT_FOUND for the store; INVALID_FIELD for S3
            without encryption; STORE_UNAVAILABLE.
        OSError: A disk operation failed.
    """
    recipients = source.options.recipients
    directory, name = split_location(target)
    if not (directory.is_local or recipients or source.options.allow_unencrypted):
        remedy = "Pass --recipient to encrypt it, or --allow-unencrypted."
        raise invalid(target, "would get the server's private keys in plain text", remedy=remedy)
    name = name or backup_name(source.owner, now_ms, is_encrypted=bool(recipients))
    location = f"{directory.url}/{name}"
    if name in directory.names():
        raise error(Reason.ALREADY_EXISTS, f"{location} exists.", remedy="Choose a new file name.")
    # Plain text must not touch a destination that gets an encrypted backup.
    state = source.paths[STATE]
    scratch = Path(directory.url) if directory.is_local and not recipients else state
    make_private_directory(scratch)
    with workspace(scratch) as work:
        on_step("copying the store and the keys")
        manifest = _collect(source, work / "files", now_ms)
        file = work / "backup.tar"
        on_step(f"archiving {len(manifest.files)} files")
        _write_tar(file, manifest, work / "files")
        delete_tree(work / "files")
        if recipients:
            on_step(f"encrypting {size_of(file)}")
            encrypt(file, work / "backup.age", recipients)
            file = work / "backup.age"
        on_step(f"writing {size_of(file)} to {directory.url}")
        directory.put(file, name)
    if manifest.store is not None:
        write_record(state, BackupRecord(now_ms, location))
    return location, manifest


def _collect(source: BackupSource, root: Path, now_ms: int) -> BackupManifest:
    """Copy everything into `root`, where it no longer changes, and describe it."""
    (root / STATE).mkdir(parents=True)
    # The store comes first: a key that is newer than the store is harmless, unlike an older one.
    schema, shards = snapshot_store(source, root / STATE / STORE)
    database = sqlite_path(source.store_url)
    live = {Path(f"{database.resolve()}{end}") for end in ("", "-wal", "-shm") if database}
    for name, path in source.paths.items():
        if name == STATE:
            # After a move to PostgreSQL, the old file must not replace the snapshot.
            stale = (f"{STORE}{end}" for end in ("", "-wal", "-shm"))
            skipped = {(path / each).resolve() for each in (*_NOT_SAVED, *stale)}
            _copy_tree(path, root / name, source.pruned | live | skipped)
        elif path.is_dir():
            _copy_keys(path, root / name)
        else:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, root / name)
    (root / CONFIG).write_text(source.config_text, encoding="utf-8")
    files = []
    for path in sorted(each for each in root.rglob("*") if each.is_file()):
        with path.open("rb") as file:
            files.append(File(path.relative_to(root).as_posix(), PRIVATE, *digest(file)))
    no_store = () if schema else ("a store, because the server has never started",)
    return BackupManifest(
        owner=source.owner,
        software=software(),
        created_ms=now_ms,
        schema=schema,
        shards=shards,
        files=tuple(files),
        settings=source.settings,
        left_out=(*no_store, *source.left_out),
    )


def _files_below(directory: Path, skipped: Collection[Path] = ()) -> Iterator[Path]:
    """Yield the regular files, following links. Names with a leading dot are temporary files."""
    for path in sorted(directory.iterdir()) if directory.exists() else ():
        if path.name.startswith(".") or path.name == "lost+found" or path.resolve() in skipped:
            continue
        if path.is_dir():
            yield from _files_below(path, skipped)
        elif path.is_file():
            yield path


def _copy_tree(directory: Path, target: Path, skipped: Collection[Path] = ()) -> None:
    for path in _files_below(directory, skipped):
        copy = target / path.relative_to(directory)
        copy.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError):  # The server has just deleted it.
            shutil.copyfile(path, copy)


def _copy_keys(directory: Path, target: Path) -> None:
    """Copy until the copy equals the directory, so that a renewal cannot split a key pair."""

    def read(root: Path) -> dict[Path, bytes]:
        return {path.relative_to(root): path.read_bytes() for path in _files_below(root)}

    while True:
        _copy_tree(directory, target)
        with suppress(FileNotFoundError):
            if read(directory) == read(target):
                return
        with suppress(OSError):
            delete_tree(target)


def _write_tar(path: Path, manifest: BackupManifest, root: Path) -> None:
    def member(name: str, size: int) -> tarfile.TarInfo:
        info = tarfile.TarInfo(name)
        info.size = size
        info.mode = PRIVATE
        info.mtime = manifest.created_ms // 1000
        return info

    with tarfile.open(path, mode="w", format=tarfile.PAX_FORMAT) as archive:
        body = manifest.encode()
        archive.addfile(member(MANIFEST, len(body)), io.BytesIO(body))
        for file in manifest.files:
            with (root / file.path).open("rb") as source:
                archive.addfile(member(file.path, file.size), source)
