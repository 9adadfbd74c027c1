"""Check whether a resource request fits a region's node classes, and count how often it fits.

A unit is one copy of the request. Free devices are counted per node, because a total would hide
fragmentation. A gang needs one node per rank, from any classes. Only the region can check that
enough different nodes are free right now.
"""

from collections.abc import Iterable, Sequence

from intertie.capability import software
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.requires import satisfies_requirements
from intertie.model.units import format_bytes


def is_compatible(request: ResourceRequest, c: NodeClass) -> bool:
    """Return whether the node class has the right hardware, software and tags, ignoring size."""
    return (
        (not request.device_models or not request.devices or c.model in request.device_models)
        and (
            not request.device_vendors or not request.devices or c.vendor in request.device_vendors
        )
        and (not request.architectures or c.architecture in request.architectures)
        and software.satisfies_software(request.software, c.software)
        and satisfies_requirements(request.requires, c.tags)
    )


def fits(request: ResourceRequest, c: NodeClass) -> bool:
    """Return whether one rank of the request fits on an empty node of a node class."""
    return (
        request.cpu <= c.max_cpu
        and request.memory <= c.max_memory
        and request.disk <= c.max_disk
        and request.devices <= c.max_devices
        and (not request.devices or request.device_memory <= c.device_memory)
        and is_compatible(request, c)
    )


def free_units(request: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Return how many units fit into the resources that are free now."""
    return float(sum(_free(request, c) for c in classes if fits(request, c)) // request.nodes)


def _free(request: ResourceRequest, c: NodeClass) -> int:
    assert request.cpu > 0 < request.memory, "a request needs CPU and memory"
    bounds = [c.free_cpu // request.cpu, c.free_memory // request.memory]
    if request.devices:
        bounds.append(sum(n * (block // request.devices) for block, n in c.free_blocks.items()))
    return min(bounds)


def capacity_units(request: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Return how many units fit into an empty region, using the largest node of each node class."""
    assert request.nodes > 0, "a request needs at least one node"
    parts = sum(c.nodes * _ranks_per_node(request, c) for c in classes if fits(request, c))
    return float(parts // request.nodes)


def _ranks_per_node(request: ResourceRequest, c: NodeClass) -> int:
    """Return how many ranks fit on an empty node."""
    bounds = [c.max_cpu // request.cpu, c.max_memory // request.memory]
    if request.devices:
        bounds.append(c.max_devices // request.devices)
    assert min(bounds) >= 1, "the request must fit the node class"
    return min(bounds)


def choose_variant(
    requests: Sequence[ResourceRequest], classes: Sequence[NodeClass]
) -> tuple[int, NodeClass | None]:
    """Return the first variant for which enough nodes exist, and its first fitting node class.

    The result is (-1, None) if no variant fits.
    """
    for index, request in enumerate(requests):
        fitting = [c for c in classes if fits(request, c)]
        if fitting and sum(c.nodes for c in fitting) >= request.nodes:
            return index, fitting[0]
    return -1, None


def format_count(number: int, noun: str) -> str:
    """Format a count with its noun, such as "2 nodes"."""
    return f"{number or 'no'} {noun}{'' if number == 1 else 's'}"


def format_request(request: ResourceRequest) -> str:
    """Format a resource request for messages."""
    text = (
        f"{request.cpu / 1000:g} cpu, {format_bytes(request.memory)} memory,"
        f" {format_bytes(request.disk)} disk"
    )
    if request.devices:
        text += f", {format_count(request.devices, 'accelerator')}"
        if request.device_vendors:
            text += " " + "/".join(request.device_vendors)
        if request.device_models:
            text += " " + "/".join(request.device_models)
        if request.device_memory:
            text += f" of {format_bytes(request.device_memory)}"
    if request.architectures:
        text += ", " + "/".join(request.architectures)
    text = ", ".join((text, *request.software, *request.requires))
    return f"{request.nodes} nodes of {text}" if request.nodes > 1 else text


def format_classes(classes: Sequence[NodeClass]) -> str:
    """Format a region's node classes for messages."""
    return "; ".join(
        f"{format_count(c.nodes, f'{c.architecture} node')} up to {c.max_cpu / 1000:g} cpu,"
        f" {format_bytes(c.max_memory)} memory, {format_bytes(c.max_disk)} disk,"
        f" {format_count(c.max_devices, 'accelerator')}"
        f"{' ' + c.model if c.model else ''}"
        f"{' of ' + format_bytes(c.device_memory) if c.device_memory else ''}"
        for c in classes
    )
