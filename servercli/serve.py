"""`intertie server federation|region|agent serve`.

A service is its own program. `serve` calls exec to become, for example, `python -m federation`,
so the service handles signals and sets the exit code itself.
"""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.options import Systemd
from intertie.cli.printing import print_text
from intertie.errors import invalid
from servercli.classify import classify
from servercli.connections import connections
from servercli.doctor import doctor
from servercli.generation import restore
from servercli.init import init
from servercli.migrate import migrate
from servercli.pause import pause, resume
from servercli.server_files import ServiceConfigFile

federation = typer.Typer(no_args_is_help=True, help="Create a federation, or run a replica.")
region = typer.Typer(no_args_is_help=True, help="Run a regional scheduler.")
agent = typer.Typer(no_args_is_help=True, help="Run a node agent, or inspect this machine.")
agent.command()(classify)
agent.command()(connections)
agent.command()(doctor)
federation.command()(init)
federation.command()(migrate)

Check = Annotated[bool, typer.Option("--check", help="Check the configuration and exit.")]
Settings = Annotated[
    list[str] | None,
    typer.Option("--set", metavar="KEY=VALUE", help="Override a setting. Repeatable."),
]


@federation.callback()
def federation_group() -> None:
    """Create a federation, or run a replica."""


@region.callback()
def region_group() -> None:
    """Run a regional scheduler."""


@federation.command("serve")
def serve_federation(
    config: ServiceConfigFile,
    check: Check = False,
    settings: Settings = None,
    systemd: Systemd = False,
) -> None:
    """Run a federation replica in the foreground, logging JSON to stderr, or as a systemd unit.

    Example: intertie server federation serve --config config.toml
    """
    if not systemd:
        _exec_service("federation", config, settings or [], check=check)
    elif check or settings:
        remedy = "Omit one of the options. A unit takes its settings from the file."
        raise invalid("--systemd", "cannot be combined with --check or --set.", remedy=remedy)
    else:
        _start_replica_unit(config)


@region.command("serve")
def serve_region(
    config: ServiceConfigFile, check: Check = False, settings: Settings = None
) -> None:
    """Run a regional scheduler in the foreground, logging JSON to stderr.

    Example: intertie server region serve --config config.toml --check
    """
    _exec_service("regional", config, settings or [], check=check)


@agent.command("serve")
def serve_agent(
    config: Annotated[
        Path | None, typer.Option("--config", metavar="FILE", help="Configuration file (TOML).")
    ] = None,
    pilot: Annotated[
        bool, typer.Option("--pilot", help="Run inside a job of Slurm or another scheduler.")
    ] = False,
    check: Check = False,
    settings: Settings = None,
) -> None:
    """Run a node agent in the foreground, logging JSON to stderr.

    A pilot is a short-lived agent that needs no configuration file. Providers start it for you, and
    INTERTIE_PILOT_* variables describe its job (docs/operate/existing-clusters.md).

    Example: intertie server agent serve --config config.toml
    """
    if config is None and not pilot:
        raise invalid("--config", "is required.", remedy="`intertie join` writes this file.")
    if pilot and check:
        raise invalid("--check", "does not apply to a pilot.", remedy="Omit one of the options.")
    _exec_service(
        "edge_agent.pilot" if pilot else "edge_agent", config, settings or [], check=check
    )


# The help lists commands in the order in which they are added.
federation.command()(restore)
agent.command()(pause)
agent.command()(resume)


def _start_replica_unit(file: Path) -> None:
    # The other commands of this module exec a service, and must not wait for these imports.
    from federation.config import Config as FederationConfig
    from servercli import systemd as units
    from serverlib.config import load

    units.require_systemd("Omit --systemd to run the replica in the foreground.")
    replica = load(FederationConfig, file=file).replica
    units.check_unit_is_free("federation", replica, file)
    print_text(units.install_unit("federation", replica, file))
    units.wait_until_started("federation", replica)


def _exec_service(
    module: str, config: Path | None, settings: Sequence[str], *, check: bool
) -> None:
    command = [sys.executable, "-m", module]
    if config:
        command += ["--config", str(config)]
    for setting in settings:
        command += ["--set", setting]
    if check:
        command.append("--check")
    sys.stdout.flush()
    sys.stderr.flush()
    os.execv(sys.executable, command)  # noqa: S606 - our own interpreter and module
