"""The options and the output of `intertie server init`."""

import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import call_api, run
from intertie.cli.options import Format, Output, Yes, reject_options
from intertie.cli.printing import print_lines, print_notice, print_result, progress_to_stderr
from intertie.errors import IntertieError
from intertie.identity.join_string import parse_join_string
from intertie.model.units import DAY_MS
from intertie.sdk.membership.config_file import read_config
from intertie.sdk.membership.operator import OperatorClient
from servercli import systemd
from servercli.lab import backups, home, installers, restore, sharing, steps, workers
from servercli.lab.choice import check_given, find_lab
from servercli.lab.invitations import invite_colleague
from servercli.lab.reconcile import bypass_proxy, publish_installers, reconcile
from servercli.lab.rollout import upgrade_pin
from servercli.lab.steps import LabSettings
from servercli.ports import describe_accounts
from servercli.server_files import LabDirectory
from serverlib.store.lock import StateDirLock

_MAX_WORKERS = 100
_SHARING = ("--invite-lab", "--share-with", "--stop-sharing")
_NOT_WITH_SHARING = (
    *("--worker", "--invite", "--archive"),
    *("--replace", "--services", "--restore", "--host"),
)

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
_InviteLab = Annotated[
    str,
    typer.Option(metavar="NAME", help="Trust a lab to borrow there, and print its line."),
]
_ShareWith = Annotated[
    str, typer.Option(metavar="NAME", help="Lend to the lab of --token, and invite it in return.")
]
_Token = Annotated[
    str, typer.Option("--token", metavar="TOKEN", help="The other lab's token, or - for stdin.")
]
_LendOnly = Annotated[
    bool, typer.Option("--lend-only", help="With --share-with: do not invite that lab in return.")
]
_StopSharing = Annotated[
    str, typer.Option(metavar="NAME", help="Stop lending and borrowing. Data goes back to its lab.")
]
_Discard = Annotated[
    bool, typer.Option("--discard", help="With --stop-sharing: give up that data, and do not wait.")
]
_Restore = Annotated[
    str, typer.Option("--restore", metavar="BACKUP", help="A lab's backup, or its directory.")
]
_RecoveryKey = Annotated[Path | None, typer.Option(metavar="FILE", help="The recovery key.")]


def init(
    ctx: typer.Context,
    host: Annotated[str, typer.Option(help="DNS name or IPv4 address of this machine.")] = "",
    jurisdiction: Annotated[str, typer.Option(help="The lab's country, such as DE.")] = "",
    name: Annotated[str, typer.Option(help="The lab's name. Default: lab.")] = "",
    worker: Annotated[bool, typer.Option("--worker", help="Also run tasks here.")] = False,
    invite: _Invitations = None,
    replaced: _Replace = "",
    services: _Services = False,
    invite_lab: _InviteLab = "",
    share_with: _ShareWith = "",
    token: _Token = "",
    lend_only: _LendOnly = False,
    stop_sharing: _StopSharing = "",
    discard: _Discard = False,
    yes: Yes = False,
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

    Example: intertie server init --invite-lab east
    """
    systemd.require_systemd("Run it as root. Without systemd, see docs/operate/joining.md.")
    for each in archive or ():
        installers.check_archive(each)
    given = {"host": host.lower(), "jurisdiction": jurisdiction, "name": name}
    directory = steps.find_directory(directory)
    if not backup:
        reject_options(ctx, "--key", why="without --restore")
    request = _SharingRequest(invite_lab, share_with, token, lend_only, stop_sharing, discard, yes)
    if request.check(ctx):
        lab = steps.load_lab(directory, "To set one up, first run: intertie server init")
        check_given(lab, {**given, "port_offset": port_offset})
        with progress_to_stderr(output):
            result = _change_sharing(lab, request)
        print_result({"name": lab.name, "project": lab.project, **result}, output, ())
        return
    with progress_to_stderr(output):
        lab = find_lab(directory, {**given, "port_offset": port_offset}, backup, key)
        lock = StateDirLock(directory)
        lab = reconcile(lab, host.lower())
        if replaced:
            workers.remove_worker(lab, replaced)
        if services:
            workers.enable_services(lab)
        result = _add_members(lab, invite or [], archive or [], with_worker=worker)
        restore.finish(lab)
    lock.release()
    print_result({"name": lab.name, "project": lab.project, **result}, output, ())


@dataclass(frozen=True, slots=True)
class _SharingRequest:
    """The options that start or stop sharing."""

    invite_lab: str
    share_with: str
    token: str
    lend_only: bool
    stop_sharing: str
    discard: bool
    yes: bool

    def check(self, ctx: typer.Context) -> str:
        """Return the option that changes the sharing, or "". Refuse those that do not fit it."""
        if not self.share_with:
            reject_options(ctx, "--token", "--lend-only", why="without --share-with")
        if not self.stop_sharing:
            reject_options(ctx, "--discard", "--yes", why="without --stop-sharing")
        names = (self.invite_lab, self.share_with, self.stop_sharing)
        option = next((each for each, name in zip(_SHARING, names, strict=True) if name), "")
        if option:
            others = (each for each in _SHARING if each != option)
            reject_options(ctx, *others, *_NOT_WITH_SHARING, why=f"with {option}")
        return option


def _add_members(
    lab: LabSettings,
    colleagues: list[str],
    archives: list[Path],
    *,
    with_worker: bool,
) -> dict[str, object]:
    node_token = call_api(
        OperatorClient.from_context(lab.name),
        lambda client: client.create_node_token(max_uses=_MAX_WORKERS, ttl_ms=DAY_MS),
    ).token
    _try_to_set_home(lab)
    print_lines(describe_accounts(read_config(lab.config("region"))))
    if with_worker:
        steps.start_node(lab, node_token)
    print_lines([*backups.ensure_first_backup(lab), *backups.describe(lab)])
    installer = publish_installers(lab, archives)
    partners = _try_to_list_partners(lab)
    return {**_print_invitations(lab, installer, node_token, colleagues), "partners": partners}


def _try_to_set_home(lab: LabSettings) -> None:
    """A lab must be able to add workers while the federation is down."""
    try:
        run(home.set_home_once(lab))
    except IntertieError as exc:
        print_notice(
            f"warning: {lab.name} is not the home of {lab.project} yet. {exc.message} {exc.remedy}"
            "\nThen repeat: intertie server init"
        )


def _try_to_list_partners(lab: LabSettings) -> dict[str, str]:
    try:
        partners = run(_list_partners(lab))
    except IntertieError as exc:
        print_notice(f"warning: cannot list the partners. {exc.message} {exc.remedy}")
        return {}
    if not partners:
        print_lines([f"to share machines with another lab: {lab.init_command} --invite-lab NAME"])
    return partners


async def _list_partners(lab: LabSettings) -> dict[str, str]:
    async with sharing.open_sharing(lab) as labs:
        partners = sharing.describe(await labs.other_labs())
    print_lines(f"partner {name}: {state}" for name, state in partners.items())
    return partners


def _change_sharing(lab: LabSettings, request: _SharingRequest) -> dict[str, object]:
    lab.check_has_federation()
    bypass_proxy(lab.host)
    token = sys.stdin.readline().strip() if request.token == "-" else request.token  # noqa: S105 - stdin

    async def change() -> tuple[dict[str, object], bool]:
        async with sharing.open_sharing(lab) as labs:
            before = sharing.memberships(await labs.other_labs())
            line = ""
            if request.stop_sharing:
                await labs.stop(request.stop_sharing, discard=request.discard, yes=request.yes)
            elif request.invite_lab:
                line = await labs.invite(request.invite_lab)
            else:
                # Without a home, the lab's people would compete with guests.
                await home.set_home_once(lab)
                line = await labs.share_with(request.share_with, token, lend_only=request.lend_only)
            others = await labs.other_labs()
        result: dict[str, object] = {"lab": line, "partners": sharing.describe(others)}
        return result, sharing.memberships(others) != before

    result, has_changed = run(change(), lambda: "To continue, repeat the command.")
    if has_changed:  # Each backup displaces the oldest one.
        _back_up_keys(lab)
    return result


def _back_up_keys(lab: LabSettings) -> None:
    """A backup from before a membership lacks its keys, so a restore would end the membership."""
    if not backups.read_plan(lab).directory:
        return
    print_notice("Saving a backup that has this change.")
    try:
        location, _ = backups.back_up(lab)
    except IntertieError as exc:
        print_notice(f"warning: {exc.message} {exc.remedy}\nThen run: intertie server backup save")
        return
    print_lines([f"saved the backup {location}"])


def _print_invitations(
    lab: LabSettings,
    installer: installers.InstallCommands | None,
    node_token: str,
    colleagues: list[str],
) -> dict[str, object]:
    """Print the line for each new member, and return the lines by role."""
    if not installer:
        print_notice("notice: this is not a bundle, so first install Intertie on each machine.")
    sudo = "sudo " if shutil.which("sudo") else ""
    server = installer.system if installer else "intertie"
    # sudo drops the variables of proxies, mirrors and CAs. A worker inherits them from its region.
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
    print_lines(["", f"To invite a colleague: {sudo}intertie server init --invite NAME"])
    return {"worker": worker, "colleagues": invited}
