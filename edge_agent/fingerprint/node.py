"""Run all probes of a node. This blocks for some seconds."""

from pathlib import Path

from edge_agent.fingerprint.host import (
    probe_cpu,
    probe_deployment,
    probe_disk,
    probe_host,
    probe_memory,
    probe_numa,
)
from edge_agent.fingerprint.model import NodeProbes, NotFound, NvidiaInventory, Probe
from edge_agent.fingerprint.nvidia.inventory import probe_nvidia
from edge_agent.fingerprint.nvidia.session import open_nvml
from edge_agent.fingerprint.software import probe_software
from edge_agent.fingerprint.sysfs import ROOT


def probe_node(disk: Path, root: Path = ROOT) -> NodeProbes:
    """Run all probes. `disk` is a directory on the file system that tasks will use."""
    return NodeProbes(
        host=probe_host(root),
        deployment=probe_deployment(root),
        cpu=probe_cpu(root),
        memory=probe_memory(root),
        disk=probe_disk(disk),
        numa=probe_numa(root),
        software=probe_software(root),
        nvidia=probe_devices(root),
    )


def probe_devices(root: Path = ROOT) -> Probe[NvidiaInventory]:
    """Probe the NVIDIA devices in a temporary NVML session."""
    session = open_nvml()
    if isinstance(session, NotFound):
        return session
    try:
        return probe_nvidia(session, root)
    finally:
        session.close()
