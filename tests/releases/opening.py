"""The ways in which the working tree opens a state."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from devcluster.postgres import postgres_programs
from tests.releases.archive import CONTEXTS, LAB, SAVED, StateRecord, unpack
from tests.releases.install import add_host, install_release, install_working_tree, real_time_s
from tests.support.sites.host import Host
from tests.support.sites.network import Bed
from tests.support.sites.runbook import wait_until_prints

_PAUSE_S = 60
"""The time between the power cut and the start."""
_SERVERS = {"federation": 7443, "region": 7171}


@dataclass(frozen=True)
class OpenState:
    """The hosts of a state. `files` has the unpacked archive."""

    record: StateRecord
    files: Path
    head: Host
    east: Host
    offset_s: int

    def copy_lab(self, host: Host) -> None:
        """Give a host its directory and its contexts, as if it had kept its disk."""
        host.run(f"""
            cp -a {self.files}/{host.name}/intertie {LAB}
            install -D -m 600 {SAVED}/contexts.toml {CONTEXTS}""")


def boot(bed: Bed, version: str, *, has_real_date: bool = False) -> OpenState:
    """Boot the hosts of a state, with its date and its saved files, but without its labs."""
    files = bed.directory / "state"
    files.mkdir()
    record = unpack(version, files)
    offset_s = 0 if has_real_date else record.ended_s + _PAUSE_S - real_time_s()
    site = bed.add_site("campus")
    head = add_host(site, "head", offset_s=offset_s)
    east = add_host(site, "east", offset_s=offset_s)
    for host in (head, east):
        host.run(f"cp -a {files}/{host.name}/saved {SAVED}")
        install_working_tree(host)
    return OpenState(record, files, head, east, offset_s)


def _servers_of(host: Host) -> list[str]:
    return [part for part in _SERVERS if host.path(f"{LAB}/{part}").exists()]


def _start_agent(host: Host) -> None:
    """Start an agent as a unit, because systemd deletes cgroups that it has not delegated."""
    command = f"/usr/local/bin/intertie server agent serve --config {LAB}/node/config.toml"
    host.run(f"systemd-run --unit=intertie-agent --property=Delegate=yes {command}")


def _serve(*hosts: Host) -> None:
    """Start the servers and the agent of each host."""
    listeners = []
    for host in hosts:
        for part in _servers_of(host):
            process = host.start(f"intertie server {part} serve --config {LAB}/{part}/config.toml")
            listeners.append((process, _SERVERS[part]))
        _start_agent(host)
    for process, port in listeners:
        process.wait_for_ports(port)


def in_place(state: OpenState) -> None:
    """Start the programs on the directories, as their units do after an upgrade."""
    state.copy_lab(state.head)
    state.copy_lab(state.east)
    _serve(state.head, state.east)


def _confirm_restore(head: Host) -> None:
    wait_until_prints(head, "intertie admin confirm-restore --yes", "the region has resumed")


def from_lab_backup(state: OpenState) -> None:
    """Restore the head's lab on an empty host, and replace its worker. The east has its disk."""
    head = state.head
    state.copy_lab(state.east)
    _serve(state.east)
    head.run(f"intertie server init --restore {SAVED}/backups --key {SAVED}/recovery.key")
    _confirm_restore(head)
    wait_until_prints(head, "intertie server init --replace head --worker", "joined region")
    head.configure(f"{LAB}/node/config.toml", {"fake_gpus": "H100:1"})
    head.run("systemctl restart intertie-agent-head")


def replace_spare(state: OpenState) -> None:
    """Replace the second worker of a state of 0.6, whose disk is not in the archive."""
    state.head.run("intertie pool node remove spare --reason 'it was reinstalled' --yes")
    token = state.head.run("intertie admin token create --role node -o name").strip()
    spare = add_host(state.head.site, "spare", offset_s=state.offset_s)
    install_working_tree(spare)
    spare.run(f"intertie join {token} --dir {LAB}/node")
    _start_agent(spare)


def _start_postgres(host: Host) -> dict[str, str]:
    """Start PostgreSQL on a host, and return the URL of an empty database for each server."""
    programs = postgres_programs()
    as_postgres = "env -u LD_PRELOAD setpriv --reuid=postgres --regid=postgres --clear-groups"
    host.run(f"""
        install -d -o postgres /var/lib/database
        cd /; {as_postgres} {programs}/initdb --no-sync -U intertie /var/lib/database
        {as_postgres} {programs}/pg_ctl start -D /var/lib/database -l /var/lib/database/log \\
            -o '-c fsync=off -c unix_socket_directories='""")
    for part in _SERVERS:
        host.run(f"{programs}/createdb -h 127.0.0.1 -U intertie {part}")
    return {part: f"postgresql://intertie@127.0.0.1/{part}" for part in _SERVERS}


def _restore_servers(state: OpenState, stores: dict[str, str]) -> None:
    """Replace the head's servers with their backups, and put back their blobs."""
    state.copy_lab(state.head)
    state.copy_lab(state.east)
    for part, store in stores.items():
        state.head.run(f"""
            mv {LAB}/{part} /var/lib/lost-{part}
            intertie server backup restore {SAVED}/{part}.tar --dir {LAB}/{part} --store {store}
            cp -aT /var/lib/lost-{part}/state/blobs {LAB}/{part}/state/blobs""")
    state.head.run("intertie auth context use lab")  # A restore selects the administrator.
    _serve(state.head, state.east)
    _confirm_restore(state.head)


def from_server_backups(state: OpenState) -> None:
    _restore_servers(state, dict.fromkeys(_SERVERS, "sqlite"))


def from_backups_to_postgres(state: OpenState) -> None:
    _restore_servers(state, _start_postgres(state.head))


def on_postgres_of_release(state: OpenState) -> None:
    """Let the release itself move the head's federation to PostgreSQL, and start on that."""
    head = state.head
    state.copy_lab(head)
    state.copy_lab(state.east)
    url = _start_postgres(head)["federation"]
    install_release(head, state.record.version)
    head.run(f"intertie server federation migrate --config {LAB}/federation/config.toml --to {url}")
    install_working_tree(head)
    _serve(head, state.east)


Opening = Callable[[OpenState], None]
