"""`intertie server federation migrate`: move a federation from SQLite to PostgreSQL."""

import os
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.clock import SystemClock, SystemIds
from intertie.base.text_input import read_text
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_notice, print_result
from intertie.errors import invalid
from intertie.identity.sudo import DATABASE_IDLE_LIMIT_S, ServerUser, call_as_owner, writer_path
from servercli.server_files import ConfigFile, explain_failures, load_server

_PROGRESS_NS = 5_000_000_000


def migrate(
    config: ConfigFile,
    url: Annotated[
        str, typer.Option("--to", metavar="URL", help="The URL of an empty PostgreSQL database.")
    ],
    output: Output = Format.TABLE,
) -> None:
    """Move the store of a stopped federation from SQLite to PostgreSQL, and set `store`.

    If the command is interrupted, repeat it. Afterwards no server can open the SQLite file.

    Example: intertie server federation migrate --config fed/config.toml --to postgresql://db/fed
    """
    # The other commands of this group exec a service, and must not wait for these imports.
    from serverlib.store.open import is_postgres, sqlite_path

    if not is_postgres(url):
        raise invalid("--to", "must be postgresql://USER:PASSWORD@HOST/DATABASE")
    settings = load_server(config)
    source = sqlite_path(settings.store_url)
    if source is None and settings.store != url:
        raise invalid("--config", "this server's store is not in SQLite")
    if not os.access(config.resolve().parent, os.W_OK):
        raise invalid("--config", f"{config} cannot be replaced, so `store` cannot be set")
    count = 0
    with explain_failures():
        if source:
            paths = (config, settings.state_dir, source)
            with ServerUser(*paths, idle_limit_s=DATABASE_IDLE_LIMIT_S) as user:
                count = user.call(_move, source, url)
        call_as_owner(writer_path(config), _set_store, config, url)
    lines = [
        f"copied {count} rows" if count else "the rows were already copied",
        f"the store is in PostgreSQL now, and {config} names it",
        f"next: intertie server federation serve --config {config}",
    ]
    print_result({"config": str(config), "rows": count}, output, lines)


def _move(source: Path, url: str) -> int:
    from serverlib.store.move import move_to_postgres

    clock = SystemClock()
    reported_ns = clock.now().boot_ns - _PROGRESS_NS

    def report(table: str, count: int) -> None:
        nonlocal reported_ns
        if clock.now().boot_ns - reported_ns >= _PROGRESS_NS:
            reported_ns = clock.now().boot_ns
            print_notice(f"copying the table {table}; {count} rows so far")

    return move_to_postgres(source, url, SystemIds(), report)


def _set_store(config: Path, url: str) -> None:
    """Replace the file with one that only its owner can read: the URL may have a password."""
    from intertie.formats.toml_edit import edit_toml
    from intertie.identity.files import write_private
    from serverlib.store.durable import sync_directory

    config = config.resolve()
    write_private(config, edit_toml(read_text(config), {"store": url}).encode())
    sync_directory(config.parent)
