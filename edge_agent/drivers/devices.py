"""Derive the CPU affinity, memory limit and number formats of a run from its devices."""

import os
from collections.abc import Mapping

from edge_agent.fingerprint.host import probe_numa
from edge_agent.fingerprint.model import Found
from edge_agent.fingerprint.sysfs import ROOT
from intertie.model.pool import WHOLE, Device
from serverlib.model.agent_session import StartRun
from serverlib.rules.capability.formats import number_formats


def numa_cpus() -> dict[int, frozenset[int]]:
    """Return the CPUs of each NUMA node that this process may use."""
    nodes, allowed = probe_numa(ROOT), os.sched_getaffinity(0)
    found = nodes.value if isinstance(nodes, Found) else ()
    return {node.node: frozenset(allowed.intersection(node.cpus)) for node in found}


def nearby_cpus(
    command: StartRun, devices: Mapping[int, Device], cpus: Mapping[int, frozenset[int]]
) -> tuple[int, ...]:
    """Return the CPUs of the NUMA nodes of a run's devices, or () if the run may use all CPUs.

    A run is bound only if it needs no more than its devices' proportion of those CPUs. The bound
    runs of a NUMA node therefore never need more CPUs than it has.
    """
    own = [devices[index] for index in command.devices if index in devices]
    nodes = {device.numa for device in own}
    if not nodes or not nodes <= cpus.keys():
        return ()
    nearby = sorted(cpu for node in nodes for cpu in cpus[node])
    held = len(own) * (command.device_share or WHOLE)
    total = sum(device.partition or WHOLE for device in devices.values() if device.numa in nodes)
    return tuple(nearby) if command.cpu * total <= 1000 * len(nearby) * held else ()


def soft_share(command: StartRun, devices: Mapping[int, Device]) -> tuple[Device, int] | None:
    """Return the device of a run and the bytes that it may use, unless hardware enforces that."""
    device = devices.get(command.devices[0]) if command.device_share else None
    if device is None or device.partition:
        return None
    return device, device.memory * command.device_share // WHOLE


def share_variables(command: StartRun, devices: Mapping[int, Device]) -> dict[str, str]:
    """Return the variables that describe a run's soft share to its program."""
    share = soft_share(command, devices)
    if share is None:
        return {}
    return {
        "INTERTIE_DEVICE_FRACTION": f"{command.device_share / WHOLE:g}",
        "INTERTIE_DEVICE_MEMORY": str(share[1]),
        # By default, JAX and TensorFlow allocate most of the whole device when they start.
        "XLA_PYTHON_CLIENT_PREALLOCATE": "false",
        "TF_FORCE_GPU_ALLOW_GROWTH": "true",
    }


def format_variables(command: StartRun, devices: Mapping[int, Device]) -> dict[str, str]:
    """Return the variables that name the number formats of a run's devices.

    All devices of a run are of one model. FP32 is the safe answer for a CPU or an unknown device.
    """
    device = devices.get(command.devices[0]) if command.devices else None
    known = number_formats(device.vendor, device.model, device.architecture) if device else ()
    formats = (*known, "fp32")
    return {"INTERTIE_PRECISION": formats[0], "INTERTIE_FORMATS": ",".join(formats)}
