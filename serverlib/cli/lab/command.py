"""The options, checks and output of `intertie server init`."""

import getpass
import os
import shutil
import socket
import sys
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.base.programs import commands_directory
from intertie.cli.clients import call_api, run
from intertie.cli.options import Format, Output, reject_options
from intertie.cli.printing import print_lines, print_notice, print_result, progress_to_stderr
from intertie.errors import IntertieError, invalid
from intertie.identity.files import make_private_directory
from intertie.identity.hosts import check_host_syntax, check_hosts
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.model.jurisdiction import Jurisdiction
from intertie.model.names import REGION
from intertie.model.units import DAY_MS
from intertie.model.validate.iso3166 import code_error
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, load_contexts
from intertie.sdk.membership import systemd
from intertie.sdk.membership.config_file import read_config, write_config
from intertie.sdk.membership.federation_setup import REPLICA
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.operator import OperatorClient
from intertie.transport.proxy import bypassed_in_environment
from serverlib.cli.lab import installers, sharing, steps, workers
from serverlib.cli.lab.host import check_ports, ensure_certificate
from serverlib.cli.lab.invitations import invite_colleague
from serverlib.cli.lab.steps import LabSettings
from serverlib.store.lock import StateDirLock

_SYSTEM_DIRECTORY = Path("/var/lib/intertie")
_SETTINGS_FILE = "lab.toml"
_MAX_WORKERS = 100

_Tokens = Annotated[
    list[str] | None,
    typer.Argument(metavar="[TOKEN]...", help="Join another lab, with the tokens from its line."),
]
_Directory = Annotated[
    Path | None,
    typer.Option("--dir", metavar="DIR", help="Default: /var/lib/intertie, or ~/intertie-lab."),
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
    directory: _Directory = None,
    output: Output = Format.TABLE,
) -> None:
    """Start a lab on this machine, and print the lines that add workers and colleagues.

    It creates a federation, a region, a project and the console, with systemd units. Repeat the
    command to get new lines, or to continue after an interruption. It keeps all keys and state.

    Example: intertie server init --host head.example.net --jurisdiction DE --invite ann

    Example: intertie server init --share-with east
    """
    systemd.require_systemd("Run it as root. Without systemd, see docs/operate/joining.md.")
    for each in archive or ():
        installers.check_archive(each)
    default = _SYSTEM_DIRECTORY if os.geteuid() == 0 else Path.home() / "intertie-lab"
    given = {"host": host.lower(), "jurisdiction": jurisdiction, "name": name}
    directory = (directory or default).absolute()
    if share_with or stop_sharing:
        others = ("--worker", "--invite", "--invite-lab", "--archive", "--replace", "--services")
        reject_options(ctx, *others, why="with --share-with or --stop-sharing")
        if not (directory / _SETTINGS_FILE).exists():
            remedy = "Run this on the head, as the user who set up the lab."
            raise invalid("--dir", f"{directory} has no lab.", remedy=remedy)
    lab = _load_or_choose(directory, tokens or [], {**given, "port_offset": port_offset})
    if invite_lab and (invite_lab == lab.name or not lab.is_first):
        raise invalid("--invite-lab", "needs a new name, and the head of the first lab.")
    # The steps call this machine's servers by its public name, which a proxy may not reach.
    os.environ["no_proxy"] = ",".join((*bypassed_in_environment(), lab.host))
    if share_with or stop_sharing:
        with progress_to_stderr(output):
            _change_sharing(lab, share_with, stop_sharing)
        print_result({"name": lab.name, "project": lab.project}, output, ())
        return
    lock = StateDirLock(directory)
    with progress_to_stderr(output):
        _start(lab, tokens or [])
        if replaced:
            workers.remove_worker(lab, replaced)
        if services:
            workers.enable_services(lab)
        node_token = _create_node_token(lab)
        _try_to_set_home(lab)
        if worker:
            steps.start_node(lab, node_token)
        url = read_config(lab.config("region")).get("console.url")
        installer = installers.publish(lab.installers, f"{url}/install", archive or ())
        lines = _print_invitations(lab, installer, node_token, invite or [], invite_lab)
    lock.release()
    print_result({"name": lab.name, "project": lab.project, **lines}, output, ())


def _create_node_token(lab: LabSettings) -> str:
    return call_api(
        OperatorClient.from_context(lab.name),
        lambda client: client.create_node_token(max_uses=_MAX_WORKERS, ttl_ms=DAY_MS),
    ).token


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


def _load_or_choose(directory: Path, tokens: list[str], given: dict[str, Any]) -> LabSettings:
    """Return the settings of the first run. That run stores them only if all checks pass."""
    purposes = [parse_join_string(token, "TOKEN").purpose for token in tokens]
    if purposes not in ([], [Purpose.REGION, Purpose.CLIENT]):
        remedy = "Use the whole line from --invite-lab. Other tokens are for `intertie join`."
        raise invalid("TOKEN", "a lab needs the tokens of a region and a manager.", remedy=remedy)
    file = directory / _SETTINGS_FILE
    if not file.exists():
        settings = asdict(_choose(directory, tokens, given))
        del settings["directory"]
        directory.mkdir(parents=True, exist_ok=True)
        write_config(file, settings)
    stored = read_config(file)
    remedy = 'Omit it, or see "Start again" in docs/start/lab.md.'
    if tokens and stored["is_first"]:
        raise invalid("TOKEN", "this lab already has its own federation.", remedy=remedy)
    for key, value in given.items():
        if value and value != stored[key]:
            option = f"--{key.replace('_', '-')}"
            raise invalid(option, f"the lab in {directory} has {stored[key]}.", remedy=remedy)
    return LabSettings(directory=directory, **stored)


def _choose(directory: Path, tokens: list[str], given: dict[str, Any]) -> LabSettings:
    if directory.exists() and any(directory.glob("[!.]*")):
        raise invalid("--dir", f"{directory} is not empty.", remedy="Name a new directory.")
    host = given["host"] or _ask("--host", "Name or address of this machine", socket.getfqdn())
    place = given["jurisdiction"] or _ask("--jurisdiction", "Country code, such as DE", None)
    lab = LabSettings(
        directory=directory,
        name=given["name"] or "lab",
        host=host.lower(),
        jurisdiction=place,
        port_offset=given["port_offset"],
        is_first=not tokens,
    )
    check_host_syntax(lab.host, "--host")
    check_hosts([lab.host], DEFAULT_TRUST_DOMAIN)
    if lab.host.startswith(("localhost", "127.", "0.")):
        remedy = "Use the DNS name, or an IPv4 address from `hostname -I`."
        raise invalid("--host", f"other machines cannot reach {lab.host}.", remedy=remedy)
    if problem := code_error(Jurisdiction.parse(place, "--jurisdiction")):
        raise invalid("--jurisdiction", problem)
    if tokens:
        lab = replace(lab, name=run(_invited_name(tokens[0], place)))
        if given["name"] not in ("", lab.name):
            raise invalid("--name", f"the invitation is for {lab.name}.", remedy="Omit it.")
    else:
        systemd.check_unit_is_free("federation", REPLICA, lab.config("federation"))
    if not REGION.fullmatch(lab.name):
        raise invalid("--name", "must be a letter, then 1 to 30 of a-z, 0-9 and -.")
    systemd.check_unit_is_free("regional", lab.name, lab.config("region"))
    for context in load_contexts(missing_ok=True).by_name.values():
        is_ours = Path(context.identity).is_relative_to(directory)
        if context.name in (lab.name, lab.admin_context) and not is_ours:
            raise invalid("--name", f"a context {context.name} exists.", remedy="Choose another.")
    check_ports(lab.host, (int(port.ports) for port in lab.ports()))
    return lab


def _ask(option: str, question: str, default: str | None) -> str:
    if not sys.stdin.isatty():
        raise invalid(option, "is required without a terminal.", remedy=f"{question}.")
    return str(typer.prompt(question, default, err=True)).strip()


async def _invited_name(token: str, jurisdiction: str) -> str:
    async with await JoinClient.open("", token) as joiner:
        return (await joiner.request_join(jurisdiction=jurisdiction, check=True)).region


def _start(lab: LabSettings, tokens: list[str]) -> None:
    print_notice("Starting the lab. If this is interrupted, repeat the command.")
    console = lab.console("region")
    digest = ensure_certificate(Path(console["cert_file"]), Path(console["key_file"]), lab.host)
    if lab.is_first:
        steps.start_federation(lab)
    state = lab.installers.parent
    if not state.exists():
        if not (tokens or lab.is_first):
            raise invalid("TOKEN", "the lab has not joined yet.", remedy="Repeat the whole line.")
        steps.join_federation(lab, tokens or steps.invite_lab(lab, lab.name))
        make_private_directory(state)
    lab.installers.mkdir(exist_ok=True)
    systemd.ensure_running("regional", lab.name, lab.config("region"))
    with suppress(OSError):  # It exists, or the user is not root.
        Path("/usr/local/bin/intertie").symlink_to(commands_directory() / "intertie")
    lines = [
        f"region {lab.name} and project {lab.project} are ready; back up {lab.directory}",
        f"open these TCP ports: {', '.join(sorted(port.ports for port in lab.ports()))}",
        f"`intertie ui` opens the console; the certificate of {lab.host} has the SHA-256 {digest}",
    ]
    if not lab.is_first:
        lines.append(
            "to share machines, each lab runs: intertie server init --share-with OTHER_LAB"
        )
    if os.geteuid() != 0:
        lines.append(f"to run it without a login: sudo loginctl enable-linger {getpass.getuser()}")
    print_lines(lines)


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
    worker = f"echo {node_token} | {node} join - --systemd --dir {_SYSTEM_DIRECTORY}/node"
    worker += " --try-services"
    print_lines(["", "On each worker, as root, within 24 hours:", worker])
    token_id = parse_join_string(node_token).token_id
    print_lines(["", f"To withdraw it: intertie admin token revoke {token_id} --reason leaked"])
    invited = {}
    for name in colleagues:
        if line := invite_colleague(lab, name, client):
            invited[name] = line
    head = ""
    if other_lab:
        head = f"{server} server init {' '.join(steps.invite_lab(lab, other_lab))}"
        print_lines(["", f"On the head of {other_lab}, as root, within an hour:", head])
    print_lines(["", f"To invite a colleague: {sudo}intertie server init --invite NAME"])
    return {"worker": worker, "colleagues": invited, "lab": head}
