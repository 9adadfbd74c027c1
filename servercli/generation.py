"""`intertie server federation restore`: start a new generation of a restored store."""

import sys
from typing import Annotated

import typer

from intertie.cli.printing import print_lines
from intertie.identity.sudo import DATABASE_IDLE_LIMIT_S, ServerUser, read_as_owner
from servercli.server_files import ServiceConfigFile


def restore(
    config: ServiceConfigFile,
    reason: Annotated[str, typer.Option("--reason", help="What was restored, for the audit log.")],
) -> None:
    """After you restore the database with other tools, tell the federation that it was restored.

    Stop all replicas first. Tasks acknowledged after the backup are lost, and their runs are
    stopped when their regions reconnect. `intertie server backup restore` does not need this step.

    Example: intertie server federation restore --config config.toml --reason "disk failure"
    """
    from federation.adapters.restore.new_generation import run_restore
    from federation.config import Config
    from intertie.formats.restore_checklist import restore_notice
    from serverlib.config import load

    settings = load(Config, file=config, read=read_as_owner)
    with ServerUser(config, settings.state_dir, idle_limit_s=DATABASE_IDLE_LIMIT_S) as user:
        number = user.call(run_restore, settings, reason)
    sys.stderr.writelines(f"{line}\n" for line in restore_notice(federation=True, region=False))
    print_lines([f"The store is at generation {number} now. Start the federation."])
