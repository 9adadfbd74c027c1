"""`intertie backup ...`: copies of the state of a federation or region, made and brought back.

Works on files alone: the service may run or not when a copy is made, and must not run from the
directory that is made by `restore`.
"""

from importlib import metadata
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, notice
from intertie.cli.shown import instant, size
from intertie.clock import SystemClock
from intertie.store.backup.archive import STORE, Manifest, read_backup
from intertie.store.backup.restore import restore as restore_files
from intertie.store.backup.save import save as save_files

app = typer.Typer(no_args_is_help=True, help="Save and restore a service's state and keys.")

State = Annotated[
    Path,
    typer.Option("--state", metavar="DIR", help="The service's state_dir.", show_default=False),
]
Backup = Annotated[Path, typer.Argument(metavar="FILE", show_default=False)]

_NEXT = {
    "federation": "Tasks that were acknowledged after the copy are not in it. Before you start "
    "it, run `intertie federation restore`: docs/operations.md, Restore.",
    "regional": "Start it, in whatever order with its nodes and the federation. It begins no "
    "guest's run before the federation has told what became of them since the copy: "
    "docs/operations.md, A restored region.",
}


@app.command()
def save(target: Backup, state: State, output: Output = Format.TABLE) -> None:
    """Write the store and the keys of a service to FILE; it may run meanwhile.

    FILE holds private keys: keep it as you keep them. Blobs are not in it.
    """
    software, now = metadata.version("intertie"), SystemClock().now()
    manifest = save_files(state, target, software=software, now=now)
    _VIEW.one(manifest, output)
    notice(f"{target} holds private keys; check it with: intertie backup inspect {target}")


@app.command()
def inspect(backup: Backup, output: Output = Format.TABLE) -> None:
    """Check every file of a backup and say what it holds."""
    _VIEW.one(read_backup(backup), output)


@app.command()
def restore(backup: Backup, state: State, output: Output = Format.TABLE) -> None:
    """Make a new state directory from a backup."""
    manifest = restore_files(backup, state)
    _VIEW.one(manifest, output)
    notice(_NEXT[manifest.service])


def _fields(manifest: Manifest) -> dict[str, object]:
    return {
        "service": manifest.service,
        "software": manifest.software,
        "made_time": instant(manifest.created_ms),
        "schema": manifest.schema,
        "changes": sum(shard.last_seq for shard in manifest.shards),
        "shards": [
            {"shard": shard.shard, "epoch": shard.epoch, "last_seq": shard.last_seq}
            for shard in manifest.shards
        ],
        "files": [
            {"path": file.path, "size": file.size, "sha256": file.sha256} for file in manifest.files
        ],
    }


def _keys(manifest: Manifest) -> str:
    return ", ".join(path for path in manifest.by_path if path.endswith((".key", "key.pem")))


_VIEW: View[Manifest] = View(
    "backups",
    (
        Column("SERVICE", lambda manifest: manifest.service),
        Column("MADE", lambda manifest: instant(manifest.created_ms)),
        Column("SOFTWARE", lambda manifest: manifest.software),
        Column("SCHEMA", lambda manifest: str(manifest.schema)),
        Column("STORE", lambda manifest: size(manifest.by_path[STORE].size)),
        Column("CHANGES", lambda manifest: str(sum(s.last_seq for s in manifest.shards))),
        Column("KEYS", _keys),
        Column("FILES", lambda manifest: str(len(manifest.files)), wide=True),
    ),
    lambda manifest: f"{manifest.service}-{manifest.created_ms}",
    _fields,
)
