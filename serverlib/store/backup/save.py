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
from intertie.identity.sudo import FileOwner, acting_as
from intertie.transport.versions import software
from serverlib.store.backup.archive import (
    CONFIG,
    MANIFEST,
    RESTORED,
    STATE,
    STORE,
    BackupManifest,
    File,
    Shard,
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
    scratch = Path(directory.url) if directory.is_local and not recipients else source.scratch
    make_private_directory(scratch)
    with workspace(scratch) as work:
        on_step("copying the store and the keys")
        manifest = collect(source, work / "files", now_ms)
        file = work / "backup.tar"
        on_step(f"archiving {len(manifest.files)} files")
        write_tar(file, manifest, work / "files")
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


def collect(source: BackupSource, root: Path, now_ms: int) -> BackupManifest:
    """Copy everything into `root`, where it no longer changes, and describe it."""
    (root / STATE).mkdir(parents=True)
    # The store comes first: a key that is newer than the store is harmless, unlike an older one.
    schema, shards = _snapshot(source, root / STATE / STORE)
    database = sqlite_path(source.store_url)
    live = {Path(f"{database.resolve()}{end}") for end in ("", "-wal", "-shm") if database}
    own = (source.paths[STATE], source.paths["identity"])
    for name, path in source.paths.items():
        # A confined server can link to any file, so root reads its files with the server's rights.
        user = source.confined_as if any(map(path.is_relative_to, own)) else None
        if name == STATE:
            # After a move to PostgreSQL, the old file must not replace the snapshot.
            stale = (f"{STORE}{end}" for end in ("", "-wal", "-shm"))
            skipped = {(path / each).resolve() for each in (*_NOT_SAVED, *stale)}
            _copy_tree(path, root / name, user, source.pruned | live | skipped)
        elif path.is_dir():
            copy_keys(path, root / name, user)
        else:
            _copy_file(path, root / name, user)
    (root / CONFIG).write_text(source.config_text, encoding="utf-8")
    no_store = () if schema else ("a store, because the server has never started",)
    return BackupManifest(
        owner=source.owner,
        software=software(),
        created_ms=now_ms,
        schema=schema,
        shards=shards,
        files=describe_files(root),
        settings=source.settings,
        left_out=(*no_store, *source.left_out),
    )


def describe_files(root: Path) -> tuple[File, ...]:
    """Return the manifest's entry for each file below `root`."""
    files = []
    for path in sorted(each for each in root.rglob("*") if each.is_file()):
        with path.open("rb") as file:
            files.append(File(path.relative_to(root).as_posix(), PRIVATE, *digest(file)))
    return tuple(files)


def _snapshot(source: BackupSource, target: Path) -> tuple[int, tuple[Shard, ...]]:
    if source.confined_as is None:
        return snapshot_store(source, target)
    with (
        target.open("wb") as copy,
        acting_as(source.confined_as),
        workspace(source.paths[STATE]) as work,
    ):
        result = snapshot_store(source, work / STORE)
        with (work / STORE).open("rb") as snapshot:
            shutil.copyfileobj(snapshot, copy)
    return result


def _files_below(directory: Path, skipped: Collection[Path] = ()) -> Iterator[Path]:
    """Yield the regular files, following links. Names with a leading dot are temporary files."""
    for path in sorted(directory.iterdir()) if directory.exists() else ():
        if path.name.startswith(".") or path.name == "lost+found" or path.resolve() in skipped:
            continue
        if path.is_dir():
            yield from _files_below(path, skipped)
        elif path.is_file():
            yield path


def _copy_tree(
    directory: Path, target: Path, user: FileOwner | None, skipped: Collection[Path] = ()
) -> None:
    with acting_as(user):
        paths = list(_files_below(directory, skipped))
    for path in paths:
        with suppress(FileNotFoundError):  # The server has just deleted it.
            _copy_file(path, target / path.relative_to(directory), user)


def _copy_file(path: Path, target: Path, user: FileOwner | None) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with acting_as(user):
        original = path.open("rb")
    with original, target.open("wb") as copy:
        shutil.copyfileobj(original, copy)


def copy_keys(directory: Path, target: Path, user: FileOwner | None = None) -> None:
    """Copy until the copy equals the directory, so that a renewal cannot split a key pair."""

    def read(root: Path) -> dict[Path, bytes]:
        return {path.relative_to(root): path.read_bytes() for path in _files_below(root)}

    while True:
        _copy_tree(directory, target, user)
        with suppress(FileNotFoundError):
            with acting_as(user):
                current = read(directory)
            if current == read(target):
                return
        with suppress(OSError):
            delete_tree(target)


def write_tar(path: Path, manifest: BackupManifest, root: Path) -> None:
    """Write the manifest, and its files below `root`, as a backup at `path`."""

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
