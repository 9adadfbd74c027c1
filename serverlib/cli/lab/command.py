"""The options and the output of `intertie server init`."""

import shutil
import sys
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import call_api, run
from intertie.cli.options import Format, Output, reject_options
from intertie.cli.printing import print_lines, print_notice, print_result, progress_to_stderr
from intertie.errors import IntertieError, invalid
from intertie.identity.join_string import parse_join_string
from intertie.model.names import REGION
from intertie.model.units import DAY_MS
from intertie.sdk.membership import systemd
from intertie.sdk.membership.operator import OperatorClient
from serverlib.cli.lab import installers, restore, sharing, steps, workers
from serverlib.cli.lab.choice import check_given, find_lab
from serverlib.cli.lab.invitations import invite_colleague
from serverlib.cli.lab.reconcile import bypass_proxy, publish_installers, reconcile
from serverlib.cli.lab.rollout import upgrade_pin
from serverlib.cli.lab.steps import LabSettings
from serverlib.cli.server_files import LabDirectory
from serverlib.store.lock import StateDirLock

_MAX_WORKERS = 100
_NOT_WITH_SHARING = (
    *("--worker", "--invite", "--invite-lab", "--archive"),
    *("--replace", "--services", "--restore", "--host"),
)

_Tokens = Annotated[
    list[str] | None,
    typer.Argument(metavar="[TOKEN]...", help="Join another lab, with its tokens or - for stdin."),
]
_Invitations = Annotated[
    list[str] | None, typer.Option(metavar="NAME", help="Print a colleague's line. Repeatable.")
]
_Archives = Annotated[
    list[Path] | None, typer.Option(metavar="FILE", help="A bundle for another architecture.")
]
_Replace = Annotated[
    str, typer.Option("--replace", metavar="NODE", help="Declare a worker dead, and free its name.")
]
_Services = Annotated[bool, typer.Option("--services", help="Turn on services, to serve models.")]
_ShareWith = Annotated[
    str, typer.Option(metavar="LAB", help="Lend idle machines to another lab, and trust it.")
]
_StopSharing = Annotated[str, typer.Option(metavar="LAB", help="Undo --share-with.")]
_Restore = Annotated[
    str, typer.Option("--restore", metavar="BACKUP", help="A lab's backup, or its directory.")
]
_RecoveryKey = Annotated[Path | None, typer.Option(metavar="FILE", help="The recovery key.")]


def init(
    ctx: typer.Context,
    tokens: _Tokens = None,
    host: Annotated[str, typer.Option(help="DNS name or IPv4 address of this machine.")] = "",
    jurisdiction: Annotated[str, typer.Option(help="The lab's country, such as DE.")] = "",
    name: Annotated[str, typer.Option(help="The lab's name. Default: lab.")] = "",
    worker: Annotated[bool, typer.Option("--worker", help="Also run tasks here.")] = False,
    invite: _Invitations = None,
    invite_lab: Annotated[str, typer.Option(metavar="NAME", help="Print a new lab's line.")] = "",
    replaced: _Replace = "",
    services: _Services = False,
    share_with: _ShareWith = "",
    stop_sharing: _StopSharing = "",
    archive: _Archives = None,
    port_offset: Annotated[
        int, typer.Option(metavar="N", min=0, max=20_000, help="Add to all ports.")
    ] = 0,
    backup: _Restore = "",
    key: _RecoveryKey = None,
    directory: LabDirectory = None,
    output: Output = Format.TABLE,
) -> None:
    """Start a lab on this machine, and print the lines that add workers and colleagues.

    It creates a federation, a region, a project and the console, with systemd units. Repeat the
    command to get new lines, to repair the host, or to change --host. It keeps all keys and state.

    Example: intertie server init --host head.example.net --jurisdiction DE --invite ann

    Example: intertie server init --share-with east
    """
    systemd.require_systemd("Run it as root. Without systemd, see docs/operate/joining.md.")
    for each in archive or ():
        installers.check_archive(each)
    if tokens == ["-"]:
        tokens = sys.stdin.readline().split() or tokens
    given = {"host": host.lower(), "jurisdiction": jurisdiction, "name": name}
    directory = steps.find_directory(directory)
    if not backup:
        reject_options(ctx, "--key", why="without --restore")
    if share_with or stop_sharing:
        reject_options(ctx, *_NOT_WITH_SHARING, why="with --share-with or --stop-sharing")
        lab = steps.load_lab(directory)
        check_given(lab, tokens or [], {**given, "port_offset": port_offset})
        with progress_to_stderr(output):
            _change_sharing(lab, share_with, stop_sharing)
        print_result({"name": lab.name, "project": lab.project}, output, ())
        return
    with progress_to_stderr(output):
        lab = find_lab(directory, tokens or [], {**given, "port_offset": port_offset}, backup, key)
        if invite_lab and (invite_lab == lab.name or not lab.is_first):
            raise invalid("--invite-lab", "needs a new name, and the head of the first lab.")
        lock = StateDirLock(directory)
        lab = reconcile(lab, tokens or [], host.lower())
        restore.finish(lab)
        if replaced:
            workers.remove_worker(lab, replaced)
        if services:
            workers.enable_services(lab)
        lines = _add_members(lab, invite or [], invite_lab, archive or [], with_worker=worker)
    lock.release()
    print_result({"name": lab.name, "project": lab.project, **lines}, output, ())


def _add_members(
    lab: LabSettings,
    colleagues: list[str],
    other_lab: str,
    archives: list[Path],
    *,
    with_worker: bool,
) -> dict[str, object]:
    node_token = call_api(
        OperatorClient.from_context(lab.name),
        lambda client: client.create_node_token(max_uses=_MAX_WORKERS, ttl_ms=DAY_MS),
    ).token
    _try_to_set_home(lab)
    if with_worker:
        steps.start_node(lab, node_token)
    installer = publish_installers(lab, archives)
    return _print_invitations(lab, installer, node_token, colleagues, other_lab)


def _try_to_set_home(lab: LabSettings) -> None:
    """A lab must be able to add workers while the federation is down, or not upgraded yet."""
    try:
        run(sharing.set_home_once(lab))
    except IntertieError as exc:
        print_notice(
            f"warning: {lab.name} is not the home of {lab.project} yet. {exc.message} {exc.remedy}"
            "\nThen repeat: intertie server init"
        )


def _change_sharing(lab: LabSettings, start: str, stop: str) -> None:
    bypass_proxy(lab.host)
    if start and stop:
        raise invalid("--stop-sharing", "cannot be combined with --share-with.")
    if (start or stop) == lab.name or not REGION.fullmatch(start or stop):
        option = "--share-with" if start else "--stop-sharing"
        raise invalid(option, "must name another lab.", remedy="See: intertie region list")
    if stop:
        run(sharing.stop_sharing(lab, stop))
        return
    run(sharing.set_home_once(lab))  # Without a home, the lab's people would compete with guests.
    run(sharing.start_sharing(lab, start))


def _print_invitations(
    lab: LabSettings,
    installer: installers.InstallCommands | None,
    node_token: str,
    colleagues: list[str],
    other_lab: str,
) -> dict[str, object]:
    """Print the line for each new member, and return the lines by role."""
    if not installer:
        print_notice("notice: this is not a bundle, so first install Intertie on each machine.")
    sudo = "sudo " if shutil.which("sudo") else ""
    server = installer.system if installer else "intertie"
    # sudo drops the variables of proxies, mirrors and CAs. A worker inherits these settings from
    # its region, but a head copies them from its shell, so a head's line has no sudo.
    node = f"{sudo}{server}" if installer else server
    client = installer.user if installer else "intertie"
    # The pipe hides a token from `ps`.
    worker = f"echo {node_token} | {node} join - --systemd --dir {steps.SYSTEM_DIRECTORY}/node"
    worker += " --try-services"
    title = "On each worker, as root, within 24 hours:"
    if installer:
        worker += f" --follow-upgrades {upgrade_pin(lab)}"
        title = f"{title[:-1]}. It lets this head install upgrades there, as root:"
    print_lines(["", title, worker])
    token_id = parse_join_string(node_token).token_id
    print_lines(["", f"To withdraw it: intertie admin token revoke {token_id} --reason leaked"])
    invited = {}
    for name in colleagues:
        if line := invite_colleague(lab, name, client):
            invited[name] = line
    head = ""
    if other_lab:
        head = f"echo {' '.join(steps.invite_lab(lab, other_lab))} | {server} server init -"
        print_lines(["", f"On the head of {other_lab}, as root, within an hour:", head])
    print_lines(["", f"To invite a colleague: {sudo}intertie server init --invite NAME"])
    return {"worker": worker, "colleagues": invited, "lab": head}
