"""`intertie server uninstall`: remove a service from this machine."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from importlib import import_module
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import print_notice, print_result
from intertie.errors import IntertieError, Reason, error
from intertie.identity.sudo import ServerUser, read_as_owner
from intertie.model.shutdown import DRAIN_SIGNAL
from intertie.sdk.membership import systemd
from intertie.sdk.membership.config_file import read_config
from servercli.server_files import ConfigFile, explain_failures, load_server
from serverlib.store.lock import check_unlocked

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
    from serverlib.config import load

    config = config.absolute()
    values = read_config(config)
    is_agent = "node" in values
    # The services are above this package, so their modules are found by name, like commands.
    if is_agent:
        settings = load(import_module("edge_agent.config").Config, file=config, read=read_as_owner)
        _check_owner(config, settings.state_dir, settings.identity_dir)
        confirm(f"Stop node {settings.node}, and delete {settings.state_dir} and its key?", yes=yes)
    else:
        settings = load_server(config)
        confirm(f"Stop the service of {config}, and remove its unit?", yes=yes)
    units = systemd.units_of(config)
    for unit in units:
        print_notice(f"Stopping {unit.name}.")
        systemd.stop_unit(unit)
    with ServerUser(config, settings.state_dir) as user:
        if "region" in values:
            _check_usage(user, settings, is_agent=is_agent, discard=discard_usage)
        else:
            user.call(check_unlocked, settings.state_dir)
    for unit in units:
        systemd.remove_unit(unit)
    if units and is_agent:
        systemd.remove_timer(systemd.timer_name("upgrade", values["node"]))
    elif units and "region" in values:
        systemd.remove_timer(systemd.timer_name("backup", values["region"]))
        systemd.remove_timer(systemd.timer_name("renew", values["region"]))
    lines = [f"removed {unit}" for unit in units] or ["found no systemd unit of this user for it"]
    kept: list[Path] = [settings.state_dir]
    if is_agent:
        kept = import_module("edge_agent.uninstall").remove_node(settings, config)
        lines.append(f"removed node {settings.node} from this machine")
        lines += [f"kept {path}, which has other files or is a mount point" for path in kept]
        lines.append(f"next: intertie pool node remove {settings.node} --reason uninstalled")
    else:
        lines.append(f"kept {settings.state_dir}; delete it when no bill can be disputed any more")
    fields = {"config": str(config), "units": [*map(str, units)], "kept": [*map(str, kept)]}
    print_result(fields, output, lines)


def _check_owner(*paths: Path) -> None:
    """Refuse another user's node. Its settings and links could make root delete any directory."""
    for path in filter(Path.exists, paths):
        if others := {path.lstat().st_uid, path.stat().st_uid} - {0, os.geteuid()}:
            remedy = "Run the command as that user. If root runs the agent, give the path to root."
            message = f"{path} belongs to the user with ID {min(others)}."
            raise error(Reason.PERMISSION_DENIED, message, remedy=remedy)


def _count(count_unsent: Callable[[object], Coroutine[None, None, int]], settings: object) -> int:
    return asyncio.run(count_unsent(settings))


def _check_usage(user: ServerUser, settings: object, *, is_agent: bool, discard: bool) -> None:
    """Refuse if the service runs, or, unless `discard`, if it may have unreported usage."""
    service = import_module("edge_agent.uninstall" if is_agent else "regional.uninstall")
    upstream = "region" if is_agent else "federation"
    try:
        with explain_failures():
            count = user.call(_count, service.count_unsent, settings)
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
