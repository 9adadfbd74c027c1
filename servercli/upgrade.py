"""`intertie server upgrade`: upgrade this host, or a whole lab from its head."""

import signal
import sys
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.options import Format, Output, Yes, reject_options
from intertie.cli.printing import print_notice, print_result
from intertie.errors import invalid
from servercli import installation

_Archives = Annotated[
    list[Path] | None,
    typer.Argument(metavar="[ARCHIVE]...", help="A bundle. In a lab, one for each architecture."),
]
_Digests = Annotated[
    list[str] | None,
    typer.Option("--sha256", metavar="DIGEST", help="What an archive must have. Repeatable."),
]
_Worker = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Ask the head of this worker for an upgrade.")
]


def upgrade(
    ctx: typer.Context,
    archives: _Archives = None,
    digests: _Digests = None,
    config: _Worker = None,
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Upgrade this host from a release archive, and restart its services. Tasks keep running.

    If a unit does not start with the new version, all units return to the old one. On the head of
    a lab, the command makes a backup first, and then upgrades the workers that follow the head.

    Example: intertie server upgrade intertie-0.8.0-linux-x86_64.tar.gz
    """
    installation.own_installation()
    if bool(archives) == bool(config):
        raise invalid("ARCHIVE", "or --config is required, but not both.")
    if config is not None:
        from servercli.lab.follower import follow

        reject_options(ctx, "--sha256", why="with --config")
        result = follow(config)
        # A timer runs this each minute, and its log should have only the upgrades.
        print_result({"result": result}, output, [result] if sys.stdout.isatty() else [])
        return
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as with nohup
            signal.signal(number, signal.default_int_handler)
    _upgrade_from(archives or [], digests or [], output, yes=yes)


def _upgrade_from(archives: list[Path], digests: list[str], output: Format, *, yes: bool) -> None:
    from servercli.lab import head_upgrade, steps

    labs = steps.installed_labs()
    if len(labs) == 1:
        head_upgrade.upgrade_lab(steps.load_lab(labs[0]), archives, digests, output, yes=yes)
        return
    if labs:
        print_notice("notice: this host has several labs, so upgrade their workers one by one.")
    if len(archives) > 1:
        raise invalid("ARCHIVE", "this host takes only one.", remedy="Name only the new one.")
    if digests:
        installation.check_digest(archives[0], digests)
    change = installation.install(archives[0])
    lines = change.describe()
    if change.old != change.new:
        lines.append(
            f"kept {change.old} for running tasks; you can delete it after the next reboot"
        )
    lines.append("next: restart any service that runs without systemd, or as another user")
    units = [unit.name for unit in change.units]
    fields = {"version": change.new.name, "previous": change.old.name, "units": units}
    print_result(fields, output, lines)
