"""Make this host match a lab's directory: users, units, timers, identities and contexts.

Each step skips what is done, so it also continues an interrupted setup, move or restore.
"""

import getpass
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from intertie.base import lookup
from intertie.base.programs import commands_directory
from intertie.base.removal import delete_tree
from intertie.cli.printing import print_lines, print_notice
from intertie.identity.files import make_private_directory
from intertie.identity.sudo import call_as_owner
from intertie.sdk.membership.config_file import edit_config, read_config
from intertie.transport.proxy import bypassed_in_environment
from servercli import systemd
from servercli.lab import address, backups, identities, installers, steps
from servercli.lab.confinement import confine, provide_installers
from servercli.lab.host import ensure_certificate
from servercli.lab.steps import LabSettings
from servercli.ports import describe_access
from serverlib.config import INSTALLERS_DIRECTORY


def bypass_proxy(host: str) -> None:
    """The steps call this machine's servers by its public name, which a proxy may not reach."""
    os.environ["no_proxy"] = ",".join((*bypassed_in_environment(), host))


def reconcile(lab: LabSettings, host: str = "") -> LabSettings:
    """Start all that the lab's directory describes, and return the lab. Hold its lock.

    Args:
        lab: The stored settings.
        host: A new name or address of the head.
    """
    lab.check_has_federation()
    print_notice("Starting the lab. If this is interrupted, repeat the command.")
    old_host = address.applied_host(lab)
    host = host or address.wanted_host(lab)
    bypass_proxy(host)
    is_moving = {old_host, lab.host, address.configured_host(lab)} != {host}
    if is_moving:
        lab = address.begin_move(lab, host)
    fingerprint = _ensure_certificates(lab)
    steps.ensure_federation(lab)
    identities.ensure_administrator(lab)
    _start(lab, "federation")
    if not lab.has_joined:
        steps.join_federation(lab)
        make_private_directory(lab.state("region"))
    elif is_moving:
        steps.join_again(lab)
    identities.ensure_owner(lab)
    _link_installers(lab)
    _start(lab, "region")
    if lookup.exists(lab.config("node")):
        start = systemd.install_unit if is_moving else systemd.ensure_running
        start("agent", read_config(lab.config("node"))["node"], lab.config("node"))
    with suppress(OSError):  # It exists, or the user is not root.
        Path("/usr/local/bin/intertie").symlink_to(commands_directory() / "intertie")
    backups.ensure_timer(lab)
    if is_moving:
        address.print_move(lab, old_host)
    address.record_host(lab)
    _print_summary(lab, fingerprint)
    return lab


def publish_installers(
    lab: LabSettings, archives: Sequence[Path]
) -> installers.InstallCommands | None:
    """Serve the running version and `archives`. Return the result of `installers.publish`."""
    url = read_config(lab.config("region")).get("console.url")
    installer = installers.publish(lab.installers, f"{url}/install", archives)
    provide_installers(lab)
    return installer


def _ensure_certificates(lab: LabSettings) -> str:
    """Return the fingerprint of the region's console."""
    fingerprint = ""
    for part in lab.parts:
        settings = read_config(lab.config(part)) if lookup.exists(lab.config(part)) else {}
        cert_file, key_file = (
            Path(settings.get(f"console.{key}", lab.console(part)[key]))
            for key in ("cert_file", "key_file")
        )
        fingerprint = ensure_certificate(cert_file, key_file, lab.host)
    return fingerprint


def _default_settings(lab: LabSettings, part: str) -> dict[str, object]:
    """Return what a lab adds to a server's configuration, unless its owner has set it."""
    if part == "federation":
        return {"blob.home_projects": [lab.project]}
    # Workers return by themselves for as long as the region's CA lasts. People get 90 days.
    return {"enrollment.max_offline": "1825d"}


def _start(lab: LabSettings, part: str) -> None:
    config = lab.config(part)
    current = read_config(config)
    defaults = _default_settings(lab, part)
    if missing := {key: value for key, value in defaults.items() if key not in current}:
        lab.stop(part)  # First, so that an interrupted command cannot miss the restart.
        edit_config(config, missing)
    confine(lab, part)
    systemd.ensure_running(*lab.unit(part), config)


def _link_installers(lab: LabSettings) -> None:
    """The region serves the installers from its state, but must not be able to change them."""
    lab.installers.mkdir(exist_ok=True)
    state = lab.state("region")
    call_as_owner(state, _replace_with_link, state / INSTALLERS_DIRECTORY, lab.installers)


def _replace_with_link(link: Path, target: Path) -> None:
    if not (lookup.is_symlink(link) and link.readlink() == target):
        delete_tree(link)
        link.symlink_to(target)


def _print_summary(lab: LabSettings, fingerprint: str) -> None:
    certificate = f"the certificate of {lab.host} has the SHA-256 {fingerprint}"
    tcp = sorted(port.ports for port in lab.ports() if port.protocol == "tcp")
    udp = [port.ports for port in lab.ports() if port.protocol == "udp"]
    region = lab.config("region")
    lines = [
        f"region {lab.name} and project {lab.project} are ready in {lab.directory}",
        f"open these TCP ports: {', '.join(tcp)}",
        *(f"open this UDP port: {port}" for port in udp),
        *describe_access(read_config(region), region.parent),
        f"`intertie ui` opens the console; {certificate}",
    ]
    if os.geteuid() != 0:
        lines.append(f"to run it without a login: sudo loginctl enable-linger {getpass.getuser()}")
    print_lines(lines)
