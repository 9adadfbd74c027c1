"""Describe a gang to each of its ranks: addresses, totals and a hostfile (docs/tasks/gangs.md)."""

import shlex
from pathlib import Path

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.sandbox.nat import MixedGang
from edge_agent.sandbox.overlay import Overlay
from edge_agent.sandbox.runtime import GangNetwork
from intertie.base.values import changed
from intertie.model.launchers import launch_options
from intertie.model.spec import RunSpec
from serverlib.model.agent_session import StartRun
from serverlib.model.egress import has_overlay, parse_rank_endpoint


def gang_of(command: StartRun) -> GangNetwork | None:
    """Return the gang of a rank that the region has given ports in a filtered network."""
    endpoints = tuple(parse_rank_endpoint(text) for text in command.endpoints)
    if not endpoints or not endpoints[command.rank].has_range:
        return None
    if has_overlay(endpoints):
        return Overlay(endpoints, command.rank, int(command.master.rpartition(":")[2]))
    return MixedGang(endpoints, command.rank)


def rank_addresses(command: StartRun) -> tuple[str, ...]:
    """Return the address of each rank."""
    if command.nodes == 1:
        return ("127.0.0.1",)
    gang = gang_of(command)
    return gang.addresses if isinstance(gang, Overlay) else command.addresses


def rank_aliases(command: StartRun) -> dict[int, str]:
    """Return a name for each rank that repeats an earlier rank's address, as with `dev up`.

    Launchers merge or refuse nodes with the same address.
    """
    addresses = rank_addresses(command)
    return {rank: f"rank-{rank}" for rank, at in enumerate(addresses) if at in addresses[:rank]}


def processes_per_node(command: StartRun) -> int:
    """Return how many processes a launcher should start: one per accelerator, and at least one."""
    return max(1, len(command.devices))


def with_launcher(command: StartRun, bin_directory: str) -> RunSpec:
    """Return what the rank runs, with `intertie-launch` before a launcher that needs it."""
    run = command.execution
    options = launch_options(run, command.nodes)
    if options is None:
        return run
    program = f"{bin_directory}/intertie-launch"  # The task may have replaced PATH.
    if not run.shell:
        return changed(run, command=(program, *options, *run.command))
    script = " ".join([shlex.quote(program), *options, run.command[0].lstrip()])
    return changed(run, command=(script, *run.command[1:]))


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
    aliases = rank_aliases(command)
    hosts = [aliases.get(rank, address) for rank, address in enumerate(rank_addresses(command))]
    lines = [f"{host} slots={slots}\n" for host in hosts]
    Path(directories.hostfile).write_text("".join(lines), encoding="utf-8")
    Path(directories.gang_key).write_text(command.gang_key, encoding="utf-8")
