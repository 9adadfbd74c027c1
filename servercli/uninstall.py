"""`intertie server uninstall`: remove a service from this machine."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import print_notice, print_result
from intertie.errors import IntertieError, Reason, error
from intertie.identity.sudo import ServerUser, read_as_owner
from intertie.sdk.membership.config_file import read_config
from servercli import systemd
from servercli.server_files import ConfigFile, explain_failures, load_server
from serverlib.model.shutdown import DRAIN_SIGNAL
from serverlib.store.lock import check_unlocked

_QUESTION = "Stop the service of {}, and remove its unit?"
_KEPT = "kept {}; delete it when no bill can be disputed any more"

type _CountUnsent[S] = Callable[[S], Coroutine[None, None, int]]

Discard = Annotated[
    bool, typer.Option("--discard-usage", help="Continue although some usage is not reported.")
]


def uninstall(
    config: ConfigFile,
    discard_usage: Discard = False,
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Stop a service and remove its systemd unit. For an agent, also delete its state and identity.

    A region or a federation keeps its directory, which has the evidence for its bills.

    Example: intertie server uninstall --config n1/config.toml
    """
    config = config.absolute()
    values = read_config(config)
    if "node" in values:
        _uninstall_agent(config, output, discard=discard_usage, yes=yes)
    elif "region" in values:
        _uninstall_region(config, output, discard=discard_usage, yes=yes)
    else:
        _uninstall_federation(config, output, yes=yes)


def _uninstall_agent(config: Path, output: Format, *, discard: bool, yes: bool) -> None:
    from edge_agent.config import Config
    from edge_agent.uninstall import count_unsent, remove_node
    from serverlib.config import load

    settings = load(Config, file=config, read=read_as_owner)
    _check_owner(config, settings.state_dir, settings.identity_dir)
    confirm(f"Stop node {settings.node}, and delete {settings.state_dir} and its key?", yes=yes)
    units = _stop_units(config)
    with ServerUser(config, settings.state_dir) as user:
        _check_usage(user, count_unsent, settings, is_agent=True, discard=discard)
    _remove_units(units, systemd.timer_name("upgrade", settings.node))
    kept = remove_node(settings, config)
    lines = [
        f"removed node {settings.node} from this machine",
        *(f"kept {path}, which has other files or is a mount point" for path in kept),
        f"next: intertie pool node remove {settings.node} --reason uninstalled",
    ]
    _report(config, units, kept, lines, output)


def _uninstall_region(config: Path, output: Format, *, discard: bool, yes: bool) -> None:
    from regional.config import Config
    from regional.uninstall import count_unsent
    from serverlib.config import load

    settings = load(Config, file=config, read=read_as_owner)
    confirm(_QUESTION.format(config), yes=yes)
    units = _stop_units(config)
    with ServerUser(config, settings.state_dir) as user:
        _check_usage(user, count_unsent, settings, is_agent=False, discard=discard)
    backup_timer = systemd.timer_name("backup", settings.region)
    renewal_timer = systemd.timer_name("renew", settings.region)
    _remove_units(units, backup_timer, renewal_timer)
    _report(config, units, [settings.state_dir], [_KEPT.format(settings.state_dir)], output)


def _uninstall_federation(config: Path, output: Format, *, yes: bool) -> None:
    settings = load_server(config)
    confirm(_QUESTION.format(config), yes=yes)
    units = _stop_units(config)
    with ServerUser(config, settings.state_dir) as user:
        user.call(check_unlocked, settings.state_dir)
    _remove_units(units)
    _report(config, units, [settings.state_dir], [_KEPT.format(settings.state_dir)], output)


def _stop_units(config: Path) -> list[Path]:
    """Stop the systemd units that use a configuration, and return their files."""
    units = systemd.units_of(config)
    for unit in units:
        print_notice(f"Stopping {unit.name}.")
        systemd.stop_unit(unit)
    return units


def _remove_units(units: list[Path], *timers: str) -> None:
    """Remove the units of a service and, if it had any, its timers."""
    for unit in units:
        systemd.remove_unit(unit)
    if units:
        for timer in timers:
            systemd.remove_timer(timer)


def _report(
    config: Path, units: list[Path], kept: list[Path], details: list[str], output: Format
) -> None:
    lines = [f"removed {unit}" for unit in units] or ["found no systemd unit of this user for it"]
    fields = {"config": str(config), "units": [*map(str, units)], "kept": [*map(str, kept)]}
    print_result(fields, output, [*lines, *details])


def _check_owner(*paths: Path) -> None:
    """Refuse another user's node. Its settings and links could make root delete any directory."""
    for path in filter(lookup.exists, paths):
        if others := {path.lstat().st_uid, path.stat().st_uid} - {0, os.geteuid()}:
            remedy = "Run the command as that user. If root runs the agent, give the path to root."
            message = f"{path} belongs to the user with ID {min(others)}."
            raise error(Reason.PERMISSION_DENIED, message, remedy=remedy)


def _count[S](count_unsent: _CountUnsent[S], settings: S) -> int:
    return asyncio.run(count_unsent(settings))


def _check_usage[S](
    user: ServerUser,
    count_unsent: _CountUnsent[S],
    settings: S,
    *,
    is_agent: bool,
    discard: bool,
) -> None:
    """Refuse to uninstall a running service, or one that may have unreported usage.

    `discard` accepts the loss of that usage.
    """
    upstream = "region" if is_agent else "federation"
    try:
        with explain_failures():
            count = user.call(_count, count_unsent, settings)
        if not count:
            return
        problem = f"The {upstream} has not acknowledged {count} of the runs and usage records here."
    except IntertieError as exc:
        if exc.reason is Reason.STATE_DIR_IN_USE:
            name = DRAIN_SIGNAL.removeprefix("SIG") if is_agent else "TERM"
            remedy = f"Stop it with kill -{name} {exc.metadata.get('pid')}, and repeat the command."
            raise error(exc.reason, "The service is still running.", remedy=remedy) from None
        problem = f"The usage records cannot be read: {exc.message}"
    if not discard:
        remedy = (
            f"The service is stopped, and nothing was removed. Start it, let it reach its "
            f"{upstream}, and repeat the command. To give up that usage, add --discard-usage."
        )
        raise error(Reason.WRONG_STATE, problem, remedy=remedy)
    print_notice(f"warning: {problem} They will not be billed.")
