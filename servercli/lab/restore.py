"""Recreate a lab's directory from its backup. `reconcile` then starts it like any other.

One rename commits the restore: it creates `.restored`, which has all files. That directory stays
until the lab runs, so the same command continues after a power cut.
"""

import json
import socket
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from intertie.base import lookup
from intertie.cli.printing import print_notice
from intertie.errors import invalid
from intertie.formats.restore_checklist import restore_notice
from intertie.formats.text import format_time
from intertie.identity.files import write_private
from intertie.sdk.membership.config_file import edit_config, read_config
from intertie.sdk.membership.endpoints import host_of, port_of
from intertie.transport.versions import release_number, software
from servercli.lab.backups import FILE_INDEX
from servercli.lab.steps import LabSettings, is_unused, load_lab
from servercli.lab.stored_files import FileMirror
from serverlib.store.backup.archive import (
    LAB,
    RESTORED,
    STATE,
    BackupManifest,
    read_backup,
)
from serverlib.store.backup.restore import SQLITE, configure, migrate_store, open_backup, write_file
from serverlib.store.backup.workspace import workspace
from serverlib.store.durable import sync_directory
from serverlib.store.open import is_postgres

_COMMITTED = ".restored"
_CONNECT_TIMEOUT_S = 5


def restore_lab(
    backup: str, key_file: Path | None, directory: Path, check: Callable[[LabSettings], None]
) -> None:
    """Extract and commit a backup, unless that is done. `check` can refuse its lab on this host.

    Raises:
        IntertieError: For a wrong key, a damaged backup or a used directory, which is unchanged.
        OSError: A disk operation failed.
    """
    if lookup.exists(directory / _COMMITTED):
        print_notice("Continuing the restore that was interrupted, with its backup.")
        return
    if not is_unused(directory):
        remedy = 'Omit --restore to start this lab, or see "Start again" in docs/start/lab.md.'
        raise invalid("--restore", f"{directory} is not empty.", remedy=remedy)
    directory.mkdir(parents=True, exist_ok=True)
    with workspace(directory) as work:
        files = work / "files"
        with (
            open_backup(backup, key_file, work, series=LAB) as (location, tar),
            tar.open("rb") as opened,
        ):
            manifest = read_backup(opened, location, lambda *each: write_file(files, *each))
        _check_manifest(manifest, location)
        staged = load_lab(files)
        _check_old_head_is_gone(staged)
        check(replace(staged, directory=directory))
        print_notice(f"Restoring {location}, of {format_time(manifest.created_ms)}.")
        for part in staged.parts:
            settings = {
                key.removeprefix(f"{part}."): path
                for key, path in manifest.settings.items()
                if key.startswith(f"{part}.")
            }
            if is_postgres(read_config(staged.config(part)).get("store", "")):
                print_notice(f"notice: the {part} now uses SQLite instead of PostgreSQL.")
            configure(files / part, directory, replace(manifest, settings=settings), SQLITE)
            migrate_store(files / part / STATE)
            write_private(files / part / STATE / RESTORED, b"")
        _extract_blobs(staged, FileMirror(Path(location).parent, manifest.owner.series), key_file)
        subprocess.run(["sync", "--file-system", files], check=True)
        files.rename(directory / _COMMITTED)
        sync_directory(directory)
    for what in manifest.left_out:
        print_notice(f"not in the backup: {what}")


def move_into_place(directory: Path) -> None:
    """Move the files of a committed restore to their places."""
    for path in lookup.entries(directory / _COMMITTED):
        path.rename(directory / path.name)
        sync_directory(directory)


def finish(lab: LabSettings) -> None:
    """If the lab has just started from a backup, print what it has lost."""
    if lookup.exists(lab.directory / _COMMITTED):
        print_notice("\n".join(restore_notice(federation=True, region=True)))
        (lab.directory / _COMMITTED).rmdir()


def _check_manifest(manifest: BackupManifest, location: str) -> None:
    if manifest.owner.service != LAB:
        remedy = 'See "Restore the backups of single servers" in docs/operate/run-a-lab.md.'
        raise invalid("--restore", f"{location} has only {manifest.owner}.", remedy=remedy)
    if release_number(manifest.software) > release_number(software()):
        problem = f"{location} is from Intertie {manifest.software}, but this is {software()}."
        raise invalid("--restore", problem, remedy="Unpack the archive of that version.")


def _check_old_head_is_gone(lab: LabSettings) -> None:
    """Two heads with the same keys would both run the lab's tasks, and fork its metering log."""
    endpoint = read_config(lab.config("region"))["enrollment.endpoints"][0]
    address = (host_of(endpoint), int(port_of(endpoint)))
    try:
        socket.create_connection(address, _CONNECT_TIMEOUT_S).close()
    except OSError:
        return
    remedy = "Switch off the old head for good, and repeat the command."
    raise invalid("--restore", f"the old head still answers at {endpoint}.", remedy=remedy)


def _extract_blobs(staged: LabSettings, mirror: FileMirror, key_file: Path | None) -> None:
    index = staged.directory / FILE_INDEX
    if not lookup.exists(index):
        return
    for part, names in json.loads(index.read_bytes()).items():
        print_notice(f"Restoring the stored files of the {part}.")
        if lost := mirror.extract(names, staged.directory / part / STATE / "blobs", key_file):
            print_notice(
                f"warning: {lost} of {len(names)} stored files are missing or damaged in "
                f"{mirror.directory}. Tasks cannot read the checkpoints or outputs that had them."
            )
        if old_root := read_config(staged.config(part)).get("blobs"):
            edit_config(staged.config(part), {"blobs": ""})
            print_notice(f"notice: the files of {old_root} are now in {part}/{STATE}/blobs.")
    index.unlink()
