"""Restore a server from a backup into a new directory."""

import asyncio
import os
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BufferedReader
from pathlib import Path

from intertie.base import lookup
from intertie.base.sqlite_errors import translate_errors
from intertie.base.text_input import read_text
from intertie.errors import Reason, error, invalid
from intertie.formats.toml_edit import edit_toml, nest_settings
from intertie.identity.files import PRIVATE, make_private_directory, write_private
from intertie.identity.sudo import DATABASE_IDLE_LIMIT_S, ServerUser
from serverlib.store.backup.archive import (
    CONFIG,
    LAB,
    RESTORED,
    STATE,
    STORE,
    BackupManifest,
    File,
    peek_manifest,
    read_backup,
)
from serverlib.store.backup.encryption import decrypt, is_encrypted
from serverlib.store.backup.locations import BackupDirectory, backup_name, split_location
from serverlib.store.backup.progress import OnStep, ignore_step, size_of
from serverlib.store.backup.workspace import PREFIX, workspace
from serverlib.store.durable import sync_directory
from serverlib.store.open import import_postgres, is_postgres
from serverlib.store.sql.sqlite import SqliteDatabase

SQLITE = "sqlite"
"""As `store`, this selects an SQLite file in the restored state directory."""


@contextmanager
def open_backup(
    location: str,
    key_file: Path | None,
    scratch: Path,
    on_step: OnStep = ignore_step,
    series: str = "",
) -> Iterator[tuple[str, Path]]:
    """Download and decrypt a backup below `scratch`. Yield its location and the tar file.

    If `location` is a directory, its newest backup is used. Whoever can write there chooses the
    names, so this raises INVALID_FIELD for a file that is unexpectedly plain or was renamed.
    """
    directory, name = split_location(location)
    is_named = bool(name)
    name = name or directory.newest(series)
    location = f"{directory.url}/{name}"
    with workspace(scratch) as work:
        if not directory.is_local:
            on_step(f"downloading {location}")
        file = directory.fetch(name, work / "download")
        if is_encrypted(file):
            on_step(f"decrypting {size_of(file)}")
            decrypt(file, work / "plain", key_file, location)
            (work / "download").unlink(missing_ok=True)
            file = work / "plain"
        elif key_file or (not is_named and _has_encrypted_backups(directory)):
            raise invalid(
                location,
                "is not encrypted, so anyone who can write there could have made it",
                remedy="Name an encrypted backup. If you trust this file, name it without --key.",
            )
        if not is_named:
            _check_name(name, peek_manifest(file, location))
        on_step(f"verifying {size_of(file)}")
        yield location, file


def _has_encrypted_backups(directory: BackupDirectory) -> bool:
    return any(name.endswith(".tar.age") for name in directory.names())


def _check_name(name: str, manifest: BackupManifest) -> None:
    own = backup_name(manifest.owner, manifest.created_ms, is_encrypted=name.endswith(".age"))
    if name != own:
        problem = f"was renamed from {own[:200]}, so it may not be the newest backup"
        raise invalid(name, problem, remedy="Name the file that you want, not its directory.")


def is_empty(directory: Path) -> bool:
    """Return whether a backup can be restored into `directory`. It may be a mount point."""
    if not lookup.is_dir(directory):
        return not lookup.exists(directory)
    return all(path.name.startswith((PREFIX, "lost+found")) for path in directory.iterdir())


def restore(
    backup: str,
    directory: Path,
    *,
    key_file: Path | None = None,
    store: str = "",
    keep_store: bool = False,
    on_step: OnStep = ignore_step,
) -> tuple[str, BackupManifest]:
    """Verify and extract a backup. Return its location and its manifest. Blocks.

    Args:
        backup: A backup, or a directory with the backups of one server. Both may be in S3.
        directory: The server's new directory. It must be empty or not exist.
        key_file: The private key for an encrypted backup.
        store: `SQLITE`, or the URL of an empty PostgreSQL database. Default: as it was.
        keep_store: Use the PostgreSQL database as it is, because it has survived.
        on_step: Receives the progress.

    Raises:
        IntertieError: NOT_FOUND or DIGEST_MISMATCH for the backup; ALREADY_EXISTS for the directory
            or the database. Neither has changed then.
        OSError: A disk operation failed.
    """
    if store not in ("", SQLITE) and not is_postgres(store):
        raise invalid("--store", "must be sqlite or postgresql://USER:PASSWORD@HOST/DATABASE")
    if not is_empty(directory):
        raise error(
            Reason.ALREADY_EXISTS,
            f"{directory} exists and is not empty.",
            remedy="Choose a new directory, or stop the server and move the existing one away.",
        )
    directory = directory.absolute()
    existed = lookup.exists(directory)
    with ServerUser(directory, idle_limit_s=DATABASE_IDLE_LIMIT_S) as user:
        user.call(_prepare, directory)
        # Only root may be able to read the backup and its key, so it opens them on its own side.
        scratch = Path(tempfile.gettempdir()) if user.owner else directory
        try:
            with (
                open_backup(backup, key_file, scratch, on_step) as (location, tar),
                tar.open("rb") as opened,
            ):
                manifest = peek_manifest(tar, location)
                if manifest.owner.service == LAB:
                    remedy = f"Run: intertie server init --restore {location} --key {key_file}"
                    raise invalid("BACKUP", "has a whole lab.", remedy=remedy)
                on_step("extracting the files and the store")
                user.call(_extract, opened, location, directory, store, keep_store=keep_store)
        except BaseException:
            if not existed:
                with suppress(OSError):
                    user.call(_remove_empty, directory)
            raise
    return location, manifest


def _prepare(directory: Path) -> None:
    make_private_directory(directory)


def _remove_empty(directory: Path) -> None:
    directory.rmdir()


def _extract(
    tar: BufferedReader, location: str, directory: Path, store: str, *, keep_store: bool
) -> None:
    with workspace(directory) as work:
        root = work / "files"
        manifest = read_backup(tar, location, lambda *each: write_file(root, *each))
        url = configure(root, directory, manifest, store)
        if keep_store and not url:
            raise invalid("--keep-store", "needs a store in PostgreSQL")
        _install(root, directory, manifest, url, keep_store=keep_store)


def configure(root: Path, directory: Path, manifest: BackupManifest, store: str) -> str:
    """Point the configuration in `root` at `directory`. Return its PostgreSQL URL, if any."""
    text = read_text(root / CONFIG)
    saved = tomllib.loads(text)
    url: str = store or saved.get("store", "")
    paths = {setting: str(directory / path) for setting, path in manifest.settings.items()}
    changes = nest_settings({"store": url if is_postgres(url) else None, **paths})
    if not is_postgres(url) and "replicas" in saved:
        changes["replicas"] = {"address": None}
    write_private(root / CONFIG, edit_toml(text, changes).encode())
    return url if is_postgres(url) else ""


def _install(
    root: Path, directory: Path, manifest: BackupManifest, url: str, *, keep_store: bool
) -> None:
    """Fill the database at `url`, if there is one, and move the files from `root` into place."""
    state = root / STATE

    def move_files() -> None:
        if url:
            for path in state.glob(f"{STORE}*"):
                path.unlink()
        # Without its configuration, an incomplete directory cannot be started.
        for path in sorted(root.iterdir(), key=lambda path: path.name == CONFIG):
            path.rename(directory / path.name)
        sync_directory(directory)
        sync_directory(directory.parent)

    if manifest.store is not None and not keep_store:
        migrate_store(state)
        write_private(state / RESTORED, b"")
        sync_directory(state)
    if manifest.store is None or not url:
        move_files()
    elif keep_store:
        asyncio.run(import_postgres("transfer").check_same_store(state / STORE, url))
        move_files()
    else:
        load = import_postgres("transfer").load
        asyncio.run(load(state / STORE, url, manifest.owner.series, on_copied=move_files))


def migrate_store(state: Path) -> None:
    """Bring the store in an extracted state directory, if any, to the newest version."""
    if lookup.exists(state / STORE):
        with translate_errors(str(state / STORE)):
            SqliteDatabase(state / STORE).migrate()


def write_file(root: Path, file: File, chunks: Iterator[bytes]) -> None:
    """Write a file of a backup below `root`, privately and durably."""
    path = root / file.path
    for parent in reversed(path.relative_to(root).parents):
        make_private_directory(root / parent)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, PRIVATE)
    with os.fdopen(fd, "wb") as out:
        out.writelines(chunks)
        out.flush()
        os.fsync(out.fileno())
    sync_directory(path.parent)
