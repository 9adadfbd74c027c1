"""Back up a whole lab into one encrypted file, now or each night.

The file has the format of a server's backup, and its paths are those of the lab's directory.
"""

import json
import shutil
from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.removal import delete_tree
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import file_error, make_private_directory
from intertie.identity.sudo import ServerUser
from intertie.model.units import HOUR_MS
from intertie.sdk.membership.config_file import edit_config, read_config, write_config
from servercli import systemd
from servercli.lab.steps import LabSettings, read_table
from servercli.lab.stored_files import FileMirror
from servercli.server_files import load_server
from serverlib.config import ServiceSettings
from serverlib.store.backup.archive import LAB, BackupManifest, BackupOwner
from serverlib.store.backup.encryption import create_key, encrypt, recipient_of
from serverlib.store.backup.locations import BackupDirectory, backup_name
from serverlib.store.backup.record import BackupRecord, record_failure, write_record
from serverlib.store.backup.save import (
    check_target,
    collect,
    copy_keys,
    describe_files,
    is_on_same_disk,
    write_tar,
)
from serverlib.store.backup.source import (
    BLOBS_NOTE,
    ROOT_CA_NOTE,
    find_source,
    owner_of,
)
from serverlib.store.backup.workspace import workspace
from serverlib.store.lock import StateDirLock

FILE_INDEX = "stored-files.json"
"""In a backup with stored files: its `FileIndex`."""
_PLAN_FILE = "backup.toml"
_DEFAULT_DIRECTORY = "backups/nightly"
_RECOVERY_KEY = "recovery.key"
_NO_SPACE = (
    "some stored files, because backups may take only half of the free space of the lab's disk. "
    "Use another disk: intertie server backup save DIRECTORY --nightly"
)
_MAX_AGE_MS = 48 * HOUR_MS
_OWN_FILES = (
    "*.toml",
    "upgrade.*",
    "home-*",
    "console",
    "owner",
    "federation/root",
    "region/*.yaml",
)
"""What a lab has besides the files that the configurations of its servers name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupPlan:
    """The content of `backup.toml`. `directory` gets the nightly backups, unless it is empty."""

    recipients: tuple[str, ...] = ()
    directory: str = ""
    with_files: bool = False
    keep: int = 14


def read_plan(lab: LabSettings) -> BackupPlan:
    """Return the lab's plan. Raises CONFIG_INVALID."""
    file = lab.directory / _PLAN_FILE
    plan = read_table(file, BackupPlan) if lookup.exists(file) else BackupPlan()
    if plan.keep < 1:
        raise file_error(file, "must have a `keep` of at least 1", "Correct that line.")
    return replace(plan, directory=plan.directory and str(lab.directory / plan.directory))


def _write_plan(lab: LabSettings, plan: BackupPlan) -> None:
    file = lab.directory / _PLAN_FILE
    if Path(plan.directory).is_relative_to(lab.directory):  # A restore may move the lab.
        plan = replace(plan, directory=str(Path(plan.directory).relative_to(lab.directory)))
    write_config(file, {})
    edit_config(file, {**asdict(plan), "recipients": list(plan.recipients)})


def plan_nightly_backups(lab: LabSettings) -> None:
    """Give a new lab complete backups in its own directory, until its owner names another."""
    _write_plan(lab, BackupPlan(directory=_DEFAULT_DIRECTORY, with_files=True))


def ensure_first_backup(lab: LabSettings) -> list[str]:
    """Make the first backup of the default plan. Return what its owner must keep for a restore."""
    directory = lab.directory / _DEFAULT_DIRECTORY
    if Path(read_plan(lab).directory) != directory or any(directory.glob("*.tar.age")):
        return []
    try:
        back_up(lab)
    except IntertieError as exc:
        return [f"warning: {exc.message} {exc.remedy}\nThen run: intertie server backup save"]
    return describe_key(lab)


def describe(lab: LabSettings) -> list[str]:
    """Return lines that tell the owner where backups go."""
    plan = read_plan(lab)
    command = "intertie server backup save DIRECTORY --nightly"
    if not plan.directory:
        return [f"to back up each night: {command}"]
    files = "with" if plan.with_files else "without"
    lines = [f"nightly backups go to {plan.directory}, {files} the stored files"]
    if is_on_same_disk(Path(plan.directory), lab.directory):
        lines.append(f"that is the lab's own disk; to use another: {command}")
    return lines


def describe_key(lab: LabSettings) -> list[str]:
    """Return what to do with the recovery key, if it is still on the head."""
    key = lab.directory / _RECOVERY_KEY
    if not lookup.exists(key):
        return []
    return [f"next: move {key} to another machine; no restore is possible without it"]


def ensure_timer(lab: LabSettings) -> None:
    """Install or remove the timer, as the plan says."""
    name = systemd.timer_name("backup", lab.name)
    if not read_plan(lab).directory:
        systemd.remove_timer(name)
        return
    command = ("server", "backup", "save", "--dir", str(lab.directory))
    systemd.install_timer(name, command, ("OnCalendar=02:30", "Persistent=true"), ("Nice=10",))


def owner_of_lab(configs: Mapping[str, ServiceSettings]) -> BackupOwner:
    """Identify a lab in its backups, given the configurations of its servers."""
    return replace(owner_of(configs["region"]), service=LAB)


@contextmanager
def lock_backups(lab: LabSettings) -> Iterator[None]:
    """Keep other processes from writing or deleting the lab's backups. Raises STATE_DIR_IN_USE."""
    lock = StateDirLock(lab.directory / ".backup")
    try:
        yield
    finally:
        lock.release()


def back_up(
    lab: LabSettings,
    target: str = "",
    *,
    nightly: bool = False,
    with_files: bool | None = None,
    recipients: tuple[str, ...] = (),
) -> tuple[str, BackupManifest]:
    """Write a backup, delete the oldest ones beside it, and return its location and manifest.

    Args:
        lab: The lab, whose servers may run.
        target: A directory. Default: that of the nightly backups.
        nightly: If this backup succeeds, repeat it each night.
        with_files: Whether to copy the blobs. Default: as planned, and yes for another target.
        recipients: Public keys in place of the lab's recovery key.

    Raises:
        IntertieError: INVALID_FIELD for the target; STORE_UNAVAILABLE if a disk fails or is full.
    """
    stored = read_plan(lab)
    if "://" in target or not (target or stored.directory):
        remedy = "For example: intertie server backup save /mnt/backups --nightly"
        raise invalid("TARGET", "a lab's backup needs a directory on this host.", remedy=remedy)
    if not (recipients or stored.recipients):
        stored = replace(stored, recipients=(_create_recovery_key(lab),))
        _write_plan(lab, stored)
    directory = str(Path(target).absolute()) if target else stored.directory
    is_planned = directory == stored.directory and not nightly
    if with_files is None:
        with_files = stored.with_files if is_planned else True
    plan = replace(
        stored,
        directory=directory,
        recipients=recipients or stored.recipients,
        with_files=with_files,
    )
    is_inside = Path(directory).is_relative_to(lab.directory)
    try:
        with lock_backups(lab):
            may_be_first = bool(target) or is_inside
            location, manifest = _save(lab, plan, may_be_first=may_be_first, nightly=nightly)
    except (IntertieError, StoreUnavailableError, OSError) as exc:
        failure = exc if isinstance(exc, IntertieError) else _disk_error(plan, exc)
        if is_planned:
            _record_failure(lab, f"{failure.message} {failure.remedy}")
        raise failure from None
    if nightly:
        _write_plan(lab, plan)
        ensure_timer(lab)
        _end_separate_backups(lab, directory)
    # Another backup must not hide that the nightly ones fail, or that all are on the lab's disk.
    is_nightly = nightly or is_planned
    if is_nightly:
        _expire_default_backups(lab, plan, manifest.owner.series)
    if is_nightly or not (stored.directory or is_inside):
        _record(lab, location, manifest, _MAX_AGE_MS if is_nightly else 0)
    return location, manifest


def _record(lab: LabSettings, location: str, manifest: BackupManifest, max_age_ms: int) -> None:
    record = BackupRecord(
        manifest.created_ms,
        location,
        max_age_ms,
        failure=f"it lacks {_NO_SPACE}" if _NO_SPACE in manifest.left_out else "",
        is_on_same_disk=is_on_same_disk(Path(location).parent, lab.directory),
    )
    for part in lab.parts:
        write_record(lab.state(part), record)


def _expire_default_backups(lab: LabSettings, plan: BackupPlan, series: str) -> None:
    """Remove the default backups when `keep` others are newer, or they would keep deleted data."""
    default = lab.directory / _DEFAULT_DIRECTORY
    if not lookup.exists(default) or Path(plan.directory).resolve().is_relative_to(
        default.resolve()
    ):
        return
    if len(BackupDirectory(plan.directory).of_series(series)) >= plan.keep:
        delete_tree(default)


def _create_recovery_key(lab: LabSettings) -> str:
    file = lab.directory / _RECOVERY_KEY
    return recipient_of(file) if lookup.exists(file) else create_key(file)


def _disk_error(plan: BackupPlan, cause: Exception) -> IntertieError:
    return error(
        Reason.STORE_UNAVAILABLE,
        f"The backup to {plan.directory} failed: {cause}. Earlier backups are unchanged.",
        remedy="Check the free space there and on this host, and repeat the backup.",
    )


def _record_failure(lab: LabSettings, failure: str) -> None:
    for state in map(lab.state, lab.parts):
        # If this disk is full too, the record's age shows the failure.
        with suppress(IntertieError, OSError):
            record_failure(state, failure)


def _end_separate_backups(lab: LabSettings, directory: str) -> None:
    """The lab's backups replace those that its servers have written to the same directory."""
    for part in lab.parts:
        config = lab.config(part)
        if Path(read_config(config).get("backup.url", "")) == Path(directory):
            edit_config(config, {"backup.url": ""})
            print_notice(f"notice: cleared backup.url in {config}. Next, run: {lab.init_command}")


def _save(
    lab: LabSettings, plan: BackupPlan, *, may_be_first: bool, nightly: bool
) -> tuple[str, BackupManifest]:
    configs = {part: load_server(lab.config(part)) for part in lab.parts}
    owner = owner_of_lab(configs)
    directory = BackupDirectory(plan.directory)
    if not may_be_first and not any(each.startswith(owner.series) for each in directory.names()):
        raise error(
            Reason.NOT_FOUND,
            f"{directory.url} no longer has the backups of this lab.",
            remedy=f"Mount its disk, or start again: intertie server backup save {directory.url}",
        )
    for config in configs.values():
        check_target(find_source(config), Path(directory.url))
    make_private_directory(Path(directory.url))
    mirror = FileMirror(Path(directory.url), owner.series, plan.recipients)
    if is_on_same_disk(Path(directory.url), lab.directory):
        mirror.limit_space()
    mirrored = {
        part: config
        for part, config in configs.items()
        if plan.with_files and "://" not in config.blobs_url
    }
    with workspace(lab.directory) as work, mirror.freeing_a_full_disk():
        files = work / "files"
        # The first pass can take hours. The second adds what the stores have named meanwhile.
        mirror.update(mirrored)
        manifest = _collect(lab, configs, mirrored, files)
        if nightly:  # The lab itself gets the plan only after this backup has succeeded.
            _write_plan(replace(lab, directory=files), plan)
        mirror.update(mirrored)
        lost = sum(mirror.keep_lost(part, config) for part, config in mirrored.items())
        if mirrored:
            (files / FILE_INDEX).write_text(json.dumps(mirror.index))
        if mirror.is_full:
            manifest = replace(manifest, left_out=(*manifest.left_out, _NO_SPACE))
        manifest = replace(manifest, owner=owner, files=describe_files(files))
        write_tar(work / "plain", manifest, files)
        delete_tree(files)
        encrypt(work / "plain", work / "encrypted", plan.recipients)
        name = backup_name(owner, manifest.created_ms, is_encrypted=True)
        mirror.write_list(name)
        directory.put(work / "encrypted", name)
    directory.prune(name, plan.keep)
    mirror.prune()
    _warn_of_gaps(mirror, lost, directory)
    return f"{directory.url}/{name}", manifest


def _warn_of_gaps(mirror: FileMirror, lost: int, directory: BackupDirectory) -> None:
    for path in sorted(mirror.damaged):
        print_notice(f"warning: {path} is damaged, and was not copied.")
    if lost:
        print_notice(
            f"warning: {lost} stored files are missing. To put them back: intertie server backup "
            f"restore {directory.url} --missing-files --key FILE"
        )


def _collect(
    lab: LabSettings, configs: Mapping[str, ServiceSettings], mirrored: Container[str], root: Path
) -> BackupManifest:
    """Copy the lab into `root`. The keys of the manifest's settings are `PART.SETTING`."""
    now_ms = SystemClock().now().utc_ms
    settings = {}
    left_out = []
    # The federation comes first, so that the region knows each run that the federation has seen.
    for part, config in configs.items():
        source = find_source(config)
        paths = dict(source.paths)
        for setting, name in source.settings.items():
            settings[f"{part}.{setting}"] = f"{part}/{name}"
            if source.paths[name].parent == lab.directory / "console":
                settings[f"{part}.{setting}"] = f"console/{paths.pop(name).name}"
        manifest = collect(replace(source, paths=paths), root / part, now_ms)
        included = (ROOT_CA_NOTE, BLOBS_NOTE) if part in mirrored else (ROOT_CA_NOTE,)
        left_out += [each for each in manifest.left_out if not each.startswith(included)]
    for path in _own_files(lab.directory):
        target = root / path.relative_to(lab.directory)
        if lookup.is_dir(path):
            with ServerUser(path) as user:
                copy_keys(user, path, target)
        else:
            shutil.copyfile(path, target)
    if lookup.exists(lab.config("node")):
        left_out.append("the head's own worker, which --worker adds again")
    return replace(manifest, settings=settings, left_out=tuple(left_out))


def _own_files(directory: Path) -> list[Path]:
    """Find `_OWN_FILES`. `glob` would leave those of an unreadable directory out of the backup."""
    patterns = [directory / pattern for pattern in _OWN_FILES]
    return [
        path for each in patterns for path in lookup.entries(each.parent) if path.match(each.name)
    ]
