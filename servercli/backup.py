"""`intertie server backup ...`: back up and restore a federation replica or a region.

The commands work directly on files and databases. The server may be running during `save`.
"""

import tempfile
import tomllib
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.text_input import read_text
from intertie.cli.options import Format, Output, Systemd, reject_options
from intertie.cli.printing import Column, View, print_notice, print_result, should_show_progress
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.restore_checklist import restore_notice
from intertie.formats.text import format_size, format_time
from servercli.server_files import LabDirectory, explain_failures, load_server
from serverlib.store.backup.archive import CONFIG, STATE, STORE, BackupManifest, read_backup

app = typer.Typer(no_args_is_help=True, help="Back up and restore a lab, federation or region.")

Backup = Annotated[
    str,
    typer.Argument(
        metavar="BACKUP", help="A file, or a directory whose newest backup is used. May be in S3."
    ),
]
KeyFile = Annotated[
    Path | None,
    typer.Option("--key", metavar="FILE", help="The private key for an encrypted backup."),
]
_OneServer = Annotated[
    Path | None,
    typer.Option("--config", metavar="FILE", help="A server's configuration. Default: the lab."),
]
_WithFiles = Annotated[
    bool | None,
    typer.Option(
        "--with-files/--without-files",
        help="Include a lab's uploads, checkpoints and outputs. Default: yes, or as each night.",
    ),
]


@app.command()
def save(
    ctx: typer.Context,
    target: Annotated[
        str,
        typer.Argument(metavar="[TARGET]", help="A new file, a directory or s3://BUCKET/PREFIX."),
    ] = "",
    config: _OneServer = None,
    nightly: Annotated[bool, typer.Option("--nightly", help="Also repeat it each night.")] = False,
    with_files: _WithFiles = None,
    directory: LabDirectory = None,
    recipients: Annotated[
        list[str] | None,
        typer.Option(
            "--recipient",
            metavar="KEY",
            help="Encrypt for this public key. Repeatable. Default: backup.recipients.",
        ),
    ] = None,
    allow_unencrypted: Annotated[
        bool, typer.Option("--allow-unencrypted", help="Store a server's private keys in clear.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Save the stores, keys and configuration of a lab or a server. It may keep running.

    A lab's backup goes into a directory, by default that of its nightly backups. It is encrypted
    for a recovery key, and `intertie server init --restore` restores it. The backup of a single
    server has private keys too, so it needs --recipient or backup.recipients.

    Example: intertie server backup save /mnt/backups --nightly

    Example: intertie server backup save fed.age --config fed/config.toml --recipient age1...
    """
    from serverlib.config import check_recipient

    try:
        chosen = tuple(map(check_recipient, recipients or ()))
    except ValueError as exc:
        raise invalid("--recipient", str(exc)) from None
    if config is not None:
        reject_options(ctx, "--nightly", "--with-files", "--dir", why="with --config")
        if not target:
            raise invalid("TARGET", "is required with --config.")
        _save_server(config, target, chosen, output, allow_unencrypted=allow_unencrypted)
        return
    from servercli.lab import backups, steps

    reject_options(ctx, "--allow-unencrypted", why="without --config")
    lab = steps.load_lab(steps.find_directory(directory), "For a single server, pass --config.")
    saved = backups.back_up(lab, target, nightly=nightly, with_files=with_files, recipients=chosen)
    _print_backup(saved, output)
    print_notice("\n".join((*backups.describe(lab), *backups.describe_key(lab))))


def _save_server(
    config: Path,
    target: str,
    recipients: tuple[str, ...],
    output: Format,
    *,
    allow_unencrypted: bool,
) -> None:
    from serverlib.store.backup.save import save as save_backup
    from serverlib.store.backup.source import find_source

    source = find_source(load_server(config))
    chosen = recipients or source.options.recipients
    is_allowed = allow_unencrypted or source.options.allow_unencrypted
    options = source.options.model_copy(
        update={"recipients": chosen, "allow_unencrypted": is_allowed}
    )
    now_ms = SystemClock().now().utc_ms
    with explain_failures():
        saved = save_backup(replace(source, options=options), target, now_ms, _print_step)
    _print_backup(saved, output)
    if not chosen:
        print_notice("The backup contains private keys and is not encrypted. Keep it private.")


@app.command()
def inspect(backup: Backup, key: KeyFile = None, output: Output = Format.TABLE) -> None:
    """Verify every file in a backup, and show whose it is and what it lacks.

    Example: intertie server backup inspect fed.tar
    """
    with explain_failures():
        _print_backup(_read(backup, key), output)


@app.command()
def restore(
    ctx: typer.Context,
    backup: Backup,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", metavar="DIR", help="New directory for the server, or that of the lab."
        ),
    ] = None,
    key: KeyFile = None,
    missing_files: Annotated[
        bool,
        typer.Option("--missing-files", help="Only put back the stored files that a lab has lost."),
    ] = False,
    store: Annotated[
        str,
        typer.Option(
            metavar="URL", help="An empty PostgreSQL database, or `sqlite`. Default: as before."
        ),
    ] = "",
    keep_store: Annotated[
        bool, typer.Option("--keep-store", help="Use the PostgreSQL database as it is now.")
    ] = False,
    systemd: Systemd = False,
    output: Output = Format.TABLE,
) -> None:
    """Recreate a server from a backup, on this host. Stop the old server first.

    With --missing-files, the lab keeps running. It gets back the missing files that it still needs,
    from any of its backups in the directory.

    Example: intertie server backup restore fed.tar --dir fed

    Example: intertie server backup restore /mnt/backups --missing-files --key recovery.key
    """
    from servercli import systemd as units
    from serverlib.store.backup.restore import restore as restore_backup

    if missing_files:
        reject_options(ctx, "--store", "--keep-store", "--systemd", why="with --missing-files")
        _restore_missing_files(backup, directory, key, output)
        return
    if directory is None:
        raise invalid("--dir", "is required.", remedy="Name a new directory for the server.")
    if systemd:
        units.require_systemd()
    with explain_failures():
        _refuse_other_server(backup, key, directory / CONFIG)
        restored = restore_backup(
            backup, directory, key_file=key, store=store, keep_store=keep_store, on_step=_print_step
        )
    _print_backup(restored, output)
    manifest, config = restored[1], directory / CONFIG
    service: units.Service = "regional" if manifest.owner.service == "regional" else "federation"
    if not keep_store:
        for line in restore_notice(
            federation=service == "federation", region=service == "regional"
        ):
            print_notice(line)
    for line in _add_context(directory, manifest):
        print_notice(line)
    if systemd:
        lines = units.install_unit(service, manifest.owner.name, config)
    else:
        lines = units.start_hint(service, config)
    for line in lines:
        print_notice(line)


def _restore_missing_files(
    backup: str, directory: Path | None, key: Path | None, output: Format
) -> None:
    from servercli.lab import missing_files, steps

    lab = steps.load_lab(steps.find_directory(directory))
    with explain_failures():
        stores = missing_files.restore_missing_files(lab, backup, key)
    results = []
    lines = []
    for store in stores:
        missing = sorted(store.missing)
        results.append({"server": store.server, "restored": store.restored, "missing": missing})
        lines.append(
            f"{store.server}: {len(store.restored)} put back, {len(missing)} still missing"
        )
    print_result({"stores": results}, output, lines)
    if any(store.missing for store in stores):
        raise error(
            Reason.NOT_FOUND,
            f"{backup} has no intact copy of some missing files.",
            remedy="Try other backups. To list the files, add: -o json",
        )


@app.command()
def keygen(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="New file for the private key.")],
    output: Output = Format.TABLE,
) -> None:
    """Create a key pair for encrypted backups, in the format of age. Keep FILE off the server.

    Example: intertie server backup keygen backup.key
    """
    from serverlib.store.backup.encryption import create_key

    recipient = create_key(file)
    lines = [f"wrote the private key to {file}; no restore is possible without it", recipient]
    print_result({"recipient": recipient, "key_file": str(file)}, output, lines)


def _print_step(step: str) -> None:
    if should_show_progress():
        print_notice(step)


def _read(backup: str, key: Path | None) -> tuple[str, BackupManifest]:
    from serverlib.store.backup.restore import open_backup

    with (
        open_backup(backup, key, Path(tempfile.gettempdir()), _print_step) as (location, tar),
        tar.open("rb") as opened,
    ):
        return location, read_backup(opened, location)


def _refuse_other_server(backup: str, key: Path | None, config: Path) -> None:
    """Explain a mix-up before the operator moves a healthy server away to make room."""
    from serverlib.store.backup.source import owner_of

    present = None
    with suppress(IntertieError):
        present = owner_of(load_server(config)) if lookup.exists(config) else None
    if present is None:
        return
    location, manifest = _read(backup, key)
    if manifest.settings and manifest.owner.series != present.series:
        raise error(
            Reason.ALREADY_EXISTS,
            f"{location} is a backup of another server: it has {manifest.owner}, but "
            f"{config.parent} has {present}.",
            remedy="Use a backup of this server, or restore into a new directory.",
        )


def _add_context(directory: Path, manifest: BackupManifest) -> list[str]:
    """Add the context that `init` or `join` had added, unless this host has a working one."""
    from intertie.identity.sudo import owner_of_path
    from intertie.sdk.contexts import RegionAccess, load_contexts
    from intertie.sdk.membership.identity_files import write_context
    from intertie.sdk.membership.values import FederationAccess
    from serverlib.setup.federation_setup import ADMIN
    from serverlib.setup.region_setup import operator_context
    from serverlib.store.backup.source import USER_IDENTITIES

    owner = manifest.owner
    identity = (directory / USER_IDENTITIES[owner.service]).absolute()
    if user := owner_of_path(directory):
        # Each command of root would read and renew the identity in that directory.
        return [f"added no context for root, because the user with ID {user[0]} has {identity}"]
    config = tomllib.loads(read_text(directory / CONFIG))
    endpoints = config.get("enrollment", {}).get("endpoints")
    if not (lookup.exists(identity) and endpoints):
        return []
    name, region = ADMIN, None
    if owner.service == "regional":
        name = operator_context(owner.name)
        region = RegionAccess(id=owner.name, endpoint=endpoints[0], identity=str(identity))
        endpoints = config.get("federation", {}).get("endpoints") or endpoints
    existing = load_contexts(None, missing_ok=True).by_name.get(name)
    if existing is not None and lookup.exists(Path(existing.identity)):
        return [f"kept the context {name}, which uses {existing.identity}"]
    access = FederationAccess(trust_domain=owner.trust_domain, endpoints=tuple(endpoints))
    return write_context(name, identity, access, region=region)


def _print_backup(backup: tuple[str, BackupManifest], output: Format) -> None:
    _VIEW.print_one(backup, output)
    if not output.is_structured:
        print_notice(f"backup: {backup[0]}")
        for what in backup[1].left_out:
            print_notice(f"not included: {what}")


def _fields(backup: tuple[str, BackupManifest]) -> dict[str, object]:
    location, manifest = backup
    return {
        "location": location,
        "service": manifest.owner.service,
        "name": manifest.owner.name,
        "trust_domain": manifest.owner.trust_domain,
        "federation_key": manifest.owner.federation_key,
        "software": manifest.software,
        "create_time": format_time(manifest.created_ms),
        "schema": manifest.schema,
        "changes": manifest.changes,
        "shards": [
            {"shard": shard.shard, "epoch": shard.epoch, "last_seq": shard.last_seq}
            for shard in manifest.shards
        ],
        "files": [
            {"path": file.path, "size": file.size, "sha256": file.sha256} for file in manifest.files
        ],
        "not_included": list(manifest.left_out),
    }


def _store_size(manifest: BackupManifest) -> str:
    size = sum(file.size for file in manifest.files if file.path.endswith(f"{STATE}/{STORE}"))
    return format_size(size) if size else "none"


_VIEW: View[tuple[str, BackupManifest]] = View(
    "backups",
    (
        Column("SERVER", lambda each: each[1].owner.series),
        Column("TRUST DOMAIN", lambda each: each[1].owner.trust_domain),
        Column("CREATED", lambda each: format_time(each[1].created_ms)),
        Column("STORE", lambda each: _store_size(each[1])),
        Column("FILES", lambda each: str(len(each[1].files))),
        Column("CHANGES", lambda each: str(each[1].changes), wide=True),
        Column("SOFTWARE", lambda each: each[1].software, wide=True),
        Column("SCHEMA", lambda each: str(each[1].schema), wide=True),
    ),
    lambda each: each[0],
    _fields,
)
