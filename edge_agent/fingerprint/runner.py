"""Fingerprint the node, and apply the configured capacity limits."""

from pathlib import Path

from edge_agent.domain.settings import AgentSettings
from edge_agent.fingerprint import node_capability, probe_node
from intertie.base.values import changed
from intertie.model.pool import NodeCapability
from serverlib.rules.capability.simulated import with_simulated_host


def probe(directory: Path) -> NodeCapability:
    """Return the node's capability, without devices. The disk probe uses `directory`. Blocks."""
    return node_capability(probe_node(directory))


def apply_limits(
    detected: NodeCapability, *, cpu: int, memory: int, disk: int, own_users: bool
) -> NodeCapability:
    """Cap the detected resources, for example so that two agents can share a machine.

    `cpu` is in thousandths of a core, `memory` and `disk` are in bytes, and 0 means no limit.
    `own_users` states whether each run gets its own user ID.
    """
    bounds = {"cpu": cpu, "memory": memory, "disk": disk}
    given = {name: bound for name, bound in bounds.items() if bound}
    return changed(
        detected,
        cpu=min(detected.cpu, cpu) if cpu else detected.cpu,
        memory=min(detected.memory, memory) if memory else detected.memory,
        disk=min(detected.disk, disk) if disk else detected.disk,
        isolation="user" if own_users else "none",
        probe_details={
            **detected.probe_details,
            **dict.fromkeys(given, "bounded by the configuration"),
        },
    )


def apply_declarations(node: NodeCapability, settings: AgentSettings) -> NodeCapability:
    """Add what the operator declares: the node's location and its bandwidths."""
    if settings.fake_gpus:
        node = with_simulated_host(node)
    return changed(
        node,
        location=settings.location,
        network_bandwidth=settings.network_bandwidth,
        storage_bandwidth=settings.storage_bandwidth,
    )
