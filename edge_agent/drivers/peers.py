"""Describe a gang to each of its ranks: addresses, totals and a hostfile (docs/tasks/gangs.md)."""

from pathlib import Path

from edge_agent.sandbox.nat import MixedGang
from edge_agent.sandbox.overlay import Overlay
from edge_agent.sandbox.runtime import GangNetwork
from edge_agent.workspace.directories import RunDirectories
from intertie.model.agent_session import StartRun
from intertie.model.egress import has_overlay, parse_rank_endpoint


def gang_of(command: StartRun) -> GangNetwork | None:
    """Return the gang of a rank that the region has given ports in a filtered network."""
    endpoints = tuple(parse_rank_endpoint(text) for text in command.endpoints)
    if not endpoints or not endpoints[command.rank].has_range:
        return None
    if has_overlay(endpoints):
        return Overlay(endpoints, command.rank, int(command.master.rpartition(":")[2]))
    return MixedGang(endpoints, command.rank)


def rank_addresses(command: StartRun) -> tuple[str, ...]:
    """Return the address of each rank. Empty on the host's network under an older region."""
    if command.nodes == 1:
        return ("127.0.0.1",)
    gang = gang_of(command)
    return gang.addresses if isinstance(gang, Overlay) else command.addresses


def processes_per_node(command: StartRun) -> int:
    """Return how many processes a launcher should start: one per accelerator, and at least one."""
    return max(1, len(command.devices))


def peer_variables(command: StartRun, directories: RunDirectories) -> dict[str, str]:
    """Return the variables about all ranks. `directories` are the paths that the run sees."""
    variables = {
        "INTERTIE_ACCELERATORS": str(len(command.devices) * command.nodes),
        "INTERTIE_ACCELERATORS_PER_NODE": str(len(command.devices)),
        "INTERTIE_PROCESSES": str(processes_per_node(command) * command.nodes),
    }
    addresses = rank_addresses(command)
    if addresses:
        variables["INTERTIE_NODE_ADDRESSES"] = ",".join(addresses)
    if len(addresses) > 1:
        variables["INTERTIE_HOSTFILE"] = directories.hostfile
    if command.gang_key:
        variables["INTERTIE_GANG_KEY_FILE"] = directories.gang_key
    return variables


def write_peer_files(command: StartRun, directories: RunDirectories) -> None:
    """Write the files of a gang into the run's root, which no other run's user can enter."""
    if command.nodes == 1:
        return
    slots = processes_per_node(command)
    addresses = rank_addresses(command)
    # Launchers would merge or refuse nodes that share an address, as those of `dev up` do.
    hosts = [f"rank-{rank}" if at in addresses[:rank] else at for rank, at in enumerate(addresses)]
    lines = [f"{host} slots={slots}\n" for host in hosts]
    Path(directories.hostfile).write_text("".join(lines), encoding="utf-8")
    Path(directories.gang_key).write_text(command.gang_key, encoding="utf-8")
