"""Convert probe results to the capability that a node advertises. No I/O.

A missing value becomes 0 or empty. Its reason is recorded, so that an operator can see why a node
has, for example, no CUDA.
"""

from collections.abc import Iterator, Mapping

from edge_agent.fingerprint.model import (
    Found,
    NodeProbes,
    NotFound,
    Probe,
    Software,
)
from intertie.model.features import declared_features
from intertie.model.pool import NodeCapability
from intertie.model.units import MIB


def node_capability(probes: NodeProbes) -> NodeCapability:
    """Return the capability that the agent sends to its region."""
    cpu = _value(probes.cpu)
    memory = _value(probes.memory)
    disk = _value(probes.disk)
    host, numa = _value(probes.host), _value(probes.numa)
    return NodeCapability(
        cpu=cpu.usable_millicores if cpu else 0,
        memory=memory.usable_mib * MIB if memory else 0,
        disk=disk.free_mib * MIB if disk else 0,
        architecture=host.architecture if host else "",
        software=_versions(probes.software),
        numa_nodes=len(numa) if numa else 1,
        deployment=str(_value(probes.deployment) or ""),
        kernel=host.kernel if host else "",
        hostname=host.hostname if host else "",
        probe_details=dict(_findings(probes)),
        features=declared_features(),
    )


def _value[T](probe: Probe[T]) -> T | None:
    return probe.value if isinstance(probe, Found) else None


def _versions(software: Software) -> Mapping[str, str]:
    return {
        name: probe.value for name, probe in _software_probes(software) if isinstance(probe, Found)
    }


def _software_probes(software: Software) -> Iterator[tuple[str, Probe[str]]]:
    yield "python", software.python
    yield "driver", software.nvidia_driver
    yield "cuda_toolkit", software.cuda
    yield "cann", software.cann
    yield "rocm", software.rocm
    yield "neuware", software.neuware


def _findings(probes: NodeProbes) -> Iterator[tuple[str, str]]:
    """Yield the source of each value, or the reason why it is missing."""
    named: tuple[tuple[str, Found[object] | NotFound], ...] = (
        ("host", probes.host),
        ("deployment", probes.deployment),
        ("cpu", probes.cpu),
        ("memory", probes.memory),
        ("disk", probes.disk),
        ("numa", probes.numa),
        *_software_probes(probes.software),
    )
    for name, probe in named:
        if isinstance(probe, Found):
            yield name, probe.source
        else:
            yield name, f"{probe.absence}: {probe.reason} ({probe.source})"
