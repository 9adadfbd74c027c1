"""Network domains: which nodes are close enough to run one gang together."""

import re
from collections import Counter

from intertie.model.pool import LEVELS, WHOLE, Location, NodeCapability, ResourceRequest

_MAX_MODEL = 256
DOMAIN_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
Domain = tuple[str, str]
"""The name of a domain at some level and the name of its RDMA fabric. Either may be empty."""


def topology_error(node: NodeCapability) -> str:
    """Return how a node's description of its topology contradicts itself, or "" if it does not."""
    for level in (*LEVELS, "fabric"):
        if not re.fullmatch(f"({DOMAIN_NAME})?", getattr(node.location, level)):
            return f"location.{level} is not a valid name"
    if not all(0 <= value <= 1e5 for value in (node.network_bandwidth, node.storage_bandwidth)):
        return "a bandwidth is out of range"
    uuids = Counter(device.uuid for device in node.devices if device.uuid)
    partitioned = Counter[str]()
    for device in node.devices:
        whole = device.parent or device.uuid  # A virtual machine does not see a vGPU's parent.
        partitioned[whole] += device.partition
        if min(device.memory, device.partition, device.link_bandwidth) < 0:
            return f"device {device.index} has a negative size"
        if len(device.model) > _MAX_MODEL:
            return f"the model name of device {device.index} is longer than {_MAX_MODEL} characters"
        if uuids[device.uuid] > 1 or device.parent in uuids:
            return (
                f"device {device.index} is listed twice, or together with the device it is part of"
            )
        if partitioned[whole] > WHOLE:
            return f"the partitions of {whole[:64]} add up to more than one device"
    return ""


def required_level(request: ResourceRequest) -> str:
    """Return the level that all ranks must share, or "" if any nodes of the region will do."""
    return request.topology if request.nodes > 1 else ""


def levels_to_try(request: ResourceRequest) -> tuple[str, ...]:
    """Return the levels from the preferred one, or else the smallest, up to the required one."""
    levels = (*LEVELS, "")
    last = levels.index(required_level(request))
    first = levels.index(request.preferred_topology) if request.preferred_topology in LEVELS else 0
    return levels[min(first, last) : last + 1]


def domain_of(location: Location, request: ResourceRequest, level: str) -> Domain | None:
    """Return the domain of a node at a level, or None if the request cannot use it at that level.

    A node that does not declare a level is in no domain of that level.
    """
    name: str = getattr(location, level) if level else ""
    if (level and not name) or (request.rdma and not location.fabric):
        return None
    return name, location.fabric if request.rdma else ""


def format_domain(level: str, domain: Domain) -> str:
    """Describe a domain, such as "rack r1 on RDMA fabric ib0". A whole region gives ""."""
    name, fabric = domain
    noun = "NVLink domain" if level == "nvlink" else level
    parts = (f"{noun} {name}" if name else "", f"RDMA fabric {fabric}" if fabric else "")
    return " on ".join(part for part in parts if part)
