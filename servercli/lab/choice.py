"""Find the lab that `intertie server init` starts: a stored, a restored or a new one."""

import socket
import sys
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import typer

from intertie.base import lookup
from intertie.errors import invalid
from intertie.identity.hosts import check_host_syntax, check_hosts
from intertie.model.jurisdiction import Jurisdiction
from intertie.model.names import REGION
from intertie.model.validate.iso3166 import code_error
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, load_contexts
from intertie.sdk.membership.config_file import write_config
from servercli import systemd
from servercli.lab import backups, restore, steps
from servercli.lab.host import check_ports
from servercli.lab.server_backups import lab_of_servers
from servercli.lab.steps import LabSettings
from servercli.server_files import explain_failures


def find_lab(directory: Path, given: dict[str, Any], backup: str, key: Path | None) -> LabSettings:
    """Return the lab's settings. A first run stores them only if all checks pass.

    `given` has the options that correspond to settings. They are empty or 0 if they were omitted.
    """

    def check_restored(lab: LabSettings) -> None:
        check_given(lab, given)
        _check_machine(replace(lab, host=given["host"] or lab.host))

    if backup:
        with explain_failures():
            restore.restore_lab(backup, key, directory, check_restored)
    restore.move_into_place(directory)
    if not lookup.exists(directory / steps.SETTINGS_FILE):
        settings = asdict(lab_of_servers(directory) or _choose(directory, given))
        del settings["directory"]
        directory.mkdir(parents=True, exist_ok=True)
        write_config(directory / steps.SETTINGS_FILE, settings)
        backups.plan_nightly_backups(steps.load_lab(directory))
    lab = steps.load_lab(directory)
    check_given(lab, given)
    for part in lab.parts:
        systemd.check_unit_is_free(*lab.unit(part), lab.config(part))
    return lab


def check_given(lab: LabSettings, given: dict[str, Any]) -> None:
    """Raise INVALID_FIELD if the arguments contradict a lab. Only its host can change."""
    remedy = 'Omit it, or see "Start again" in docs/start/lab.md.'
    for key, value in given.items():
        stored = getattr(lab, key)
        if not value or value == stored:
            continue
        if key != "host":
            option = f"--{key.replace('_', '-')}"
            raise invalid(option, f"the lab in {lab.directory} has {stored}.", remedy=remedy)
        _check_host(value)


def _check_host(host: str) -> None:
    check_host_syntax(host, "--host")
    check_hosts([host], DEFAULT_TRUST_DOMAIN)
    if host.startswith(("localhost", "127.", "0.")):
        remedy = "Use the DNS name, or an IPv4 address from `hostname -I`."
        raise invalid("--host", f"other machines cannot reach {host}.", remedy=remedy)


def _choose(directory: Path, given: dict[str, Any]) -> LabSettings:
    if not steps.is_unused(directory):
        raise invalid("--dir", f"{directory} is not empty.", remedy="Name a new directory.")
    host = given["host"] or _ask("--host", "Name or address of this machine", socket.getfqdn())
    place = given["jurisdiction"] or _ask("--jurisdiction", "Country code, such as DE", None)
    lab = LabSettings(
        directory=directory,
        name=given["name"] or steps.DEFAULT_NAME,
        host=host.lower(),
        jurisdiction=place,
        port_offset=given["port_offset"],
    )
    _check_host(lab.host)
    if problem := code_error(Jurisdiction.parse(place, "--jurisdiction")):
        raise invalid("--jurisdiction", problem)
    if not REGION.fullmatch(lab.name):
        raise invalid("--name", "must be a letter, then 1 to 30 of a-z, 0-9 and -.")
    _check_machine(lab)
    return lab


def _check_machine(lab: LabSettings) -> None:
    """Refuse a lab whose units, contexts or ports are taken."""
    for part in lab.parts:
        systemd.check_unit_is_free(*lab.unit(part), lab.config(part))
    for context in load_contexts(missing_ok=True).by_name.values():
        is_ours = Path(context.identity).resolve().is_relative_to(lab.directory)
        if context.name in (lab.name, lab.admin_context) and not is_ours:
            raise invalid("--name", f"a context {context.name} exists.", remedy="Choose another.")
    check_ports(lab.host, (int(port.ports) for port in lab.ports() if port.protocol == "tcp"))


def _ask(option: str, question: str, default: str | None) -> str:
    if not sys.stdin.isatty():
        raise invalid(option, "is required without a terminal.", remedy=f"{question}.")
    return str(typer.prompt(question, default, err=True)).strip()
