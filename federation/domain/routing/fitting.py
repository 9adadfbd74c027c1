"""Check whether a resource request fits a region's node classes, and count how often it fits.

A unit is one copy of the request. Free devices are counted per node, because a total would hide
fragmentation. A gang needs one node per rank, with one device model and in the network domain that
it requires. Only the region can check that enough different nodes are free right now.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from intertie.model.features import missing_features
from intertie.model.pool import WHOLE, Location, NodeClass, ResourceRequest
from intertie.model.requires import accepts_guests, satisfies_requirements
from intertie.model.units import format_bytes
from intertie.rules.capability.matching import model_matches
from serverlib.rules.capability import software
from serverlib.rules.capability.matching import (
    allows_sharing,
    device_share,
    extra_host_memory,
    needs_link,
    vendor_matches,
)
from serverlib.rules.capability.topology import Domain, domain_of, format_domain, required_level


def is_compatible(request: ResourceRequest, c: NodeClass) -> bool:
    """Return whether the node class has the right hardware, software and tags, ignoring size."""
    return (
        (
            model_matches(request.device_models, c.model)
            and vendor_matches(request.device_vendors, c.vendor)
            and (bool(request.sharing) or c.partition in (0, WHOLE))
            and allows_sharing(request, c.partition, c.tags)
            if request.devices
            else not c.is_secondary
        )
        and (not request.architectures or c.architecture in request.architectures)
        and software.satisfies_software(request.software, c.software)
        and satisfies_requirements(request.requires, c.tags)
        and accepts_guests(c.tags)
        and not (request.features and missing_features(request.features, c.features))
    )


def missing_on_all(request: ResourceRequest, classes: Iterable[NodeClass]) -> tuple[str, ...]:
    """Return the features of a request that none of the node classes has."""
    return missing_features(request.features, {name for c in classes for name in c.features})


def fits(request: ResourceRequest, c: NodeClass) -> bool:
    """Return whether one rank of the request fits on an empty node of a node class."""
    return (
        request.cpu <= c.max_cpu
        and _host_memory(request, c) <= c.max_memory
        and request.disk <= c.max_disk
        and request.devices <= c.max_devices
        and (not request.devices or device_share(request, c.device_memory, c.partition) > 0)
        and (not needs_link(request) or has_link(request, c))
        and is_compatible(request, c)
    )


def _host_memory(request: ResourceRequest, c: NodeClass) -> int:
    return request.memory + extra_host_memory(request, c.unified_memory)


def has_link(request: ResourceRequest, c: NodeClass) -> bool:
    """Return whether a node of the class has enough devices on a fast enough interconnect."""
    return request.devices <= c.max_linked and request.link_bandwidth <= c.link_bandwidth


def largest_domain(
    request: ResourceRequest, classes: Iterable[NodeClass], level: str
) -> tuple[int, str]:
    """Return the most fitting nodes with one device model in one domain, and the domain's name.

    `level` is a field of `Location`, or "" for the whole region.
    """
    sizes = Counter[tuple[Domain, str]]()
    for c in classes:
        if not fits(request, c):
            continue
        places = [(at.location, at.nodes) for at in c.locations] if level or request.rdma else []
        for location, nodes in places or [(Location(), c.nodes)]:
            if (domain := domain_of(location, request, level)) is not None:
                sizes[domain, c.model if request.devices else ""] += nodes
    if not sizes:
        return 0, ""
    (domain, _), size = min(sizes.items(), key=lambda item: (-item[1], item[0]))
    return size, format_domain(level, domain)


def misses_preference(request: ResourceRequest, classes: Iterable[NodeClass]) -> bool:
    """Return whether a gang prefers a level at which no domain is large enough for it."""
    level = request.preferred_topology
    is_asked = bool(level) and request.nodes > 1
    return is_asked and largest_domain(request, classes, level)[0] < request.nodes


def is_simple(request: ResourceRequest) -> bool:
    """Return whether counting nodes and whole devices decides if a request fits."""
    is_tied = request.nodes > 1 and bool(request.devices or request.topology or request.rdma)
    return not (request.sharing or is_tied or needs_link(request))


def free_units(request: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Return how many units fit into the resources that are free now."""
    return float(sum(_free(request, c) for c in classes if fits(request, c)) // request.nodes)


def _free(request: ResourceRequest, c: NodeClass) -> int:
    assert request.cpu > 0 < request.memory, "a request needs CPU and memory"
    bounds = [c.free_cpu // request.cpu, c.free_memory // _host_memory(request, c)]
    if request.disk:
        bounds.append(c.free_disk // request.disk)
    if request.devices:
        whole = sum(n * (block // request.devices) for block, n in c.free_blocks.items())
        share = device_share(request, c.device_memory, c.partition)
        shared = sum(n * (free // share) for free, n in c.free_shares.items())
        bounds.append(whole * _ranks_per_device(request, c) + shared)
    return min(bounds)


def _ranks_per_device(request: ResourceRequest, c: NodeClass) -> int:
    return 1 if c.partition else WHOLE // device_share(request, c.device_memory)


def capacity_units(request: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Return how many units fit into an empty region, using the largest node of each node class."""
    assert request.nodes > 0, "a request needs at least one node"
    parts = sum(c.nodes * _ranks_per_node(request, c) for c in classes if fits(request, c))
    return float(parts // request.nodes)


def _ranks_per_node(request: ResourceRequest, c: NodeClass) -> int:
    """Return how many ranks fit on an empty node."""
    bounds = [c.max_cpu // request.cpu, c.max_memory // _host_memory(request, c)]
    if request.devices:
        bounds.append(c.max_devices // request.devices * _ranks_per_device(request, c))
    assert min(bounds) >= 1, "the request must fit the node class"
    return min(bounds)


def first_fit(request: ResourceRequest, classes: Sequence[NodeClass]) -> NodeClass | None:
    """Return the first node class that fits a request, or None if too few nodes do."""
    if request.nodes == 1 and is_simple(request):
        return next((c for c in classes if c.nodes and fits(request, c)), None)
    fitting = [c for c in classes if fits(request, c)]
    if is_simple(request):
        nodes = sum(c.nodes for c in fitting)
    else:
        nodes, _ = largest_domain(request, fitting, required_level(request))
    return fitting[0] if nodes >= request.nodes else None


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
        share = f"{request.fraction / WHOLE:g}" if request.fraction else "a share"
        count = format_count(request.devices, "accelerator")
        text += f", {share} of {count}" if request.sharing else f", {count}"
        if request.device_vendors:
            text += " " + "/".join(request.device_vendors)
        if request.device_models:
            text += " " + "/".join(request.device_models)
        if request.device_memory:
            text += f" of {format_bytes(request.device_memory)}"
        if request.sharing == "hw":
            text += " as a hardware partition"
        if needs_link(request):
            text += (
                f" linked at {request.link_bandwidth} GB/s" if request.link_bandwidth else " linked"
            )
    if request.architectures:
        text += ", " + "/".join(request.architectures)
    text = ", ".join((text, *request.software, *request.requires, *request.features))
    if level := required_level(request):
        text += f", in one {level} domain" if level == "nvlink" else f", in one {level}"
    if request.rdma:
        text += ", with RDMA"
    return f"{request.nodes} nodes of {text}" if request.nodes > 1 else text


def format_classes(classes: Sequence[NodeClass]) -> str:
    """Format a region's node classes for messages. Classes that read the same are merged."""
    nodes: Counter[tuple[str, str]] = Counter()
    for c in classes:
        size = (
            f"{c.max_cpu / 1000:g} cpu,"
            f" {format_bytes(c.max_memory)} memory, {format_bytes(c.max_disk)} disk,"
            f" {format_count(c.max_devices, 'partition' if c.partition else 'accelerator')}"
            f"{' ' + c.model if c.model else ''}"
            f"{' of ' + format_bytes(c.device_memory) if c.device_memory else ''}"
        )
        nodes[c.architecture, size] += c.nodes
    return "; ".join(
        f"{format_count(count, f'{architecture} node')} up to {size}"
        for (architecture, size), count in nodes.items()
    )


def format_domains(request: ResourceRequest, classes: Sequence[NodeClass]) -> str:
    """Name the largest domain of each level that a gang asks for, as a suffix for messages."""
    if request.nodes == 1 or not any(fits(request, c) for c in classes):
        return ""
    levels = [level for level in (request.preferred_topology, request.topology) if level]
    text = ""
    for level in dict.fromkeys(levels or [""] * request.rdma):
        size, name = largest_domain(request, classes, level)
        if size:
            text += f"; the largest domain is {name} with {format_count(size, 'node')}"
        else:
            text += f"; no node has {_domain_noun(level, request)}"
    return text


def _domain_noun(level: str, request: ResourceRequest) -> str:
    nouns = (f"a declared {level}" if level else "", "an RDMA fabric" if request.rdma else "")
    return " and ".join(noun for noun in nouns if noun)
