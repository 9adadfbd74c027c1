"""Move a lab to a new host name or address.

A file records the host with which the lab has last started. Another host in `lab.toml` or in the
region's configuration means an unfinished move, also after `intertie auth set-address`.
"""

from dataclasses import replace

from intertie.base import lookup
from intertie.cli.printing import print_lines
from intertie.identity.files import write_private
from intertie.sdk.membership.addresses import AddressChange
from intertie.sdk.membership.config_file import edit_config, read_config
from intertie.sdk.membership.endpoints import host_of
from servercli.lab.host import check_ports
from servercli.lab.identities import issue_identity
from servercli.lab.steps import SYSTEM_DIRECTORY, LabSettings
from serverlib.setup.federation_setup import REPLICA

_APPLIED_FILE = "applied-host"


def applied_host(lab: LabSettings) -> str:
    """Return the host with which the lab has last started."""
    file = lab.directory / _APPLIED_FILE
    return file.read_text() if lookup.exists(file) else lab.host


def wanted_host(lab: LabSettings) -> str:
    """Return the host that the lab's files ask for."""
    return lab.host if lab.host != applied_host(lab) else configured_host(lab)


def record_host(lab: LabSettings) -> None:
    """Record that the lab has started with its host."""
    edit_config(lab.settings_file, {"host": lab.host})
    write_private(lab.directory / _APPLIED_FILE, lab.host.encode())


def configured_host(lab: LabSettings) -> str:
    """Return the host that the region advertises."""
    if not lookup.exists(lab.config("region")):
        return lab.host
    return host_of(read_config(lab.config("region"))["enrollment.endpoints"][0])


def begin_move(lab: LabSettings, host: str) -> LabSettings:
    """Stop the servers, write `host` into all configurations, and return the moved lab."""
    check_ports(host, [0])
    old_hosts = {lab.host, applied_host(lab), configured_host(lab)} - {host}
    changes = [AddressChange(old, host) for old in old_hosts]
    for part in reversed(lab.parts):
        lab.stop(part)
    for part in ("region", "federation", "node"):
        config = lab.config(part)
        if not lookup.exists(config):
            continue
        for change in changes:
            change.in_service(config)
            direct = read_config(config).get("network.no_proxy", [])
            if change.old in direct and host not in direct:
                edit_config(config, {"network.no_proxy": [*direct, host]})
        if part == "federation":
            identity = config.with_name("identity")
            issue_identity(identity, config, f"federation/{REPLICA}", hosts=(host,))
    for change in changes:
        change.in_contexts()
    return replace(lab, host=host)


def print_move(lab: LabSettings, old_host: str) -> None:
    """Print how the other machines follow the lab to its new host."""
    command = f"intertie auth set-address {old_host} {lab.host}"
    lines = [
        f"the lab has moved to {lab.host}",
        f"tasks reach the same subnets (network.project_egress in {lab.config('region')})",
        "",
        f"Unless {old_host} still leads here, on each worker, as root:",
        f"{command} --dir {SYSTEM_DIRECTORY}/node && systemctl restart 'intertie-agent-*'",
        "And on each colleague's computer:",
        f"~/.local/bin/{command}",
    ]
    print_lines([*lines, ""])
