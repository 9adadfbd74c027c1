"""Back up a server, which may be running."""

import hashlib
import io
import shlex
import shutil
import tarfile
import tempfile
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from intertie.base import lookup
from intertie.base.removal import delete_tree
from intertie.errors import Reason, error, invalid
from intertie.identity.files import PRIVATE, file_error, make_private_directory
from intertie.identity.sudo import RelativeName, ServerUser, owner_of_path, read_chunks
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
from serverlib.store.backup.locations import BackupDirectory, backup_name, split_location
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
_MAX_KEY_COPIES = 20
_MAX_KEY_BYTES = 64 << 20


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
        IntertieError: ALREADY_EXISTS for the target; NOT_FOUND for the store; INVALID_FIELD
            without encryption; WRONG_STATE for files of two owners; STORE_UNAVAILABLE.
        OSError: A disk operation failed.
    """
    recipients = source.options.recipients
    directory, name = split_location(target)
    if not (recipients or source.options.allow_unencrypted):
        raise invalid(
            target,
            "would get the server's private keys in plain text.",
            remedy="Create a key with `intertie server backup keygen FILE`, and pass its public "
            "key as --recipient or backup.recipients. Or pass --allow-unencrypted.",
        )
    name = name or backup_name(source.owner, now_ms, is_encrypted=bool(recipients))
    location = f"{directory.url}/{name}"
    if name in directory.names():
        raise error(Reason.ALREADY_EXISTS, f"{location} exists.", remedy="Choose a new file name.")
    state = source.paths[STATE]
    _check_server_user(source)
    is_in_servers_directory = directory.is_local and _is_servers(source, Path(directory.url))
    scratch = _scratch(source)
    # Plain text must not touch a destination that gets an encrypted backup.
    if directory.is_local and not (recipients or is_in_servers_directory):
        scratch = Path(directory.url)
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
        if is_in_servers_directory:
            with source.user_of(state) as user, file.open("rb") as backup:
                user.call(_put, backup, directory, name)
        else:
            directory.put(file, name)
    if manifest.store is not None:
        is_near = directory.is_local and is_on_same_disk(Path(directory.url), state)
        write_record(state, BackupRecord(now_ms, location, is_on_same_disk=is_near))
    return location, manifest


def is_on_same_disk(backups: Path, data: Path) -> bool:
    """Return whether two directories are known to be on one file system."""
    try:
        return backups.stat().st_dev == data.stat().st_dev
    except OSError:
        return False


def check_target(source: BackupSource, directory: Path) -> None:
    """Raise INVALID_FIELD if root would write a backup where the server's user could change it."""
    owner = owner_of_path(directory)
    server = source.user_of(source.paths[STATE]).owner
    if owner and server and owner[0] == server[0]:
        remedy = "Name a new directory that belongs to root."
        raise invalid("TARGET", f"{directory} belongs to the user of a server.", remedy=remedy)


def _check_server_user(source: BackupSource) -> None:
    """Raise WRONG_STATE if root runs the server in the directory of a user, who cannot read it."""
    config, database = source.config_file, sqlite_path(source.store_url)
    if config is None or database is None or owner_of_path(config) or owner_of_path(database):
        return
    owner = owner_of_path(source.paths[STATE])
    if owner and owner == owner_of_path(config.parent):
        directory = shlex.quote(str(config.parent.absolute()))
        raise error(
            Reason.WRONG_STATE,
            f"This server runs as root, but {directory} belongs to the user with ID {owner[0]}.",
            remedy=f"Give it to root, and repeat the command: chown -R root: {directory}",
        )


def _is_servers(source: BackupSource, directory: Path) -> bool:
    """A backup has more than the state. So only a user who has the whole server may get it."""
    server = source.config_file and owner_of_path(source.config_file)
    owner = owner_of_path(directory)
    if owner and server and owner[0] == server[0]:
        return True
    check_target(source, directory)
    return False


def _scratch(source: BackupSource) -> Path:
    """Return a directory for temporary files, in which no other user can interfere."""
    state = source.paths[STATE]
    if source.user_of(state).owner is None:
        return state
    if source.config_file and source.user_of(source.config_file.parent).owner is None:
        return source.config_file.parent
    return Path(tempfile.gettempdir())


def _put(backup: io.BufferedReader, directory: BackupDirectory, name: str) -> None:
    make_private_directory(Path(directory.url))
    with workspace(Path(directory.url)) as work:
        with (work / name).open("wb") as copy:
            shutil.copyfileobj(backup, copy)
        directory.put(work / name, name)


def collect(source: BackupSource, root: Path, now_ms: int) -> BackupManifest:
    """Copy everything into `root`, where it no longer changes, and describe it."""
    (root / STATE).mkdir(parents=True)
    # The store comes first: a key that is newer than the store is harmless, unlike an older one.
    schema, shards = _snapshot(source, root / STATE / STORE)
    for name, path in source.paths.items():
        own = [source.paths[each] for each in (STATE, "identity")]
        with source.user_of(*filter(path.is_relative_to, own), path) as user:
            if name == STATE:
                _copy_tree(user, path, root / name, user.iterate(_state_files, source))
            elif lookup.is_dir(path):
                copy_keys(user, path, root / name)
            else:
                _copy_file(user, path, root / name)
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
    for path in sorted(filter(lookup.is_file, lookup.descendants(root))):
        with path.open("rb") as file:
            files.append(File(path.relative_to(root).as_posix(), PRIVATE, *digest(file)))
    return tuple(files)


def _snapshot(source: BackupSource, target: Path) -> tuple[int, tuple[Shard, ...]]:
    database = sqlite_path(source.store_url)
    with source.user_of(source.paths[STATE], *filter(None, [database])) as user:
        if user.owner is None:
            return snapshot_store(source, target)
        result: tuple[int, tuple[Shard, ...]] = (0, ())
        for item in user.iterate(_read_snapshot, source, shutil.disk_usage(target.parent).free):
            if isinstance(item, bytes):
                with target.open("ab") as copy:
                    copy.write(item)
            else:
                result = item
        return result


def _read_snapshot(
    source: BackupSource, max_bytes: int
) -> Iterator[bytes | tuple[int, tuple[Shard, ...]]]:
    """Yield the result of `snapshot_store`, and then the content of the snapshot."""
    make_private_directory(source.paths[STATE])
    with workspace(source.paths[STATE]) as work:
        yield snapshot_store(source, work / STORE)
        if lookup.exists(work / STORE):
            yield from read_chunks(work / STORE, max_bytes)


def _state_files(source: BackupSource) -> Iterator[RelativeName]:
    state = source.paths[STATE]
    database = sqlite_path(source.store_url)
    live = {Path(f"{database.resolve()}{end}") for end in ("", "-wal", "-shm") if database}
    # After a move to PostgreSQL, the old file must not replace the snapshot.
    stale = (f"{STORE}{end}" for end in ("", "-wal", "-shm"))
    skipped = {(state / each).resolve() for each in (*_NOT_SAVED, *stale)}
    # Links can form endless paths. A complete list keeps those from counting as progress.
    for path in list(_files_below(state, source.pruned | live | skipped)):
        yield str(path.relative_to(state))


def _files_below(directory: Path, skipped: Collection[Path] = ()) -> Iterator[Path]:
    """Yield the regular files, following links. Names with a leading dot are temporary files."""
    for path in sorted(directory.iterdir()) if lookup.exists(directory) else ():
        if path.name.startswith(".") or path.name == "lost+found" or path.resolve() in skipped:
            continue
        if lookup.is_dir(path):
            yield from _files_below(path, skipped)
        elif lookup.is_file(path):
            yield path


def _copy_tree(user: ServerUser, directory: Path, target: Path, names: Iterable[str]) -> None:
    for name in list(names):
        with suppress(FileNotFoundError):  # The server has just deleted it.
            _copy_file(user, directory / name, target / name)


def _copy_file(user: ServerUser, path: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with user.open(path, target.parent) as original, target.open("wb") as copy:
        shutil.copyfileobj(original, copy)


def copy_keys(user: ServerUser, directory: Path, target: Path) -> None:
    """Copy until the copy equals the directory, so that a renewal cannot split a key pair."""
    for _ in range(_MAX_KEY_COPIES):
        with suppress(FileNotFoundError):
            _copy_tree(user, directory, target, user.call(_key_digests, directory))
            if user.call(_key_digests, directory) == _key_digests(target):
                return
        with suppress(OSError):
            delete_tree(target)
    raise file_error(directory, "changes all the time", "Check its server, and repeat the backup.")


def _key_digests(directory: Path) -> dict[RelativeName, bytes]:
    digests = {}
    for path in _files_below(directory):
        content = b"".join(read_chunks(path, _MAX_KEY_BYTES))
        digests[str(path.relative_to(directory))] = hashlib.sha256(content).digest()
    return digests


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
