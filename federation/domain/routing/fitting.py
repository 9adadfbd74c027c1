"""Does a shape fit a class of nodes, and how many units of it do: counted on the summary's numbers.

Blocks of free devices are counted one by one: a total hides fragmentation (tasks.md). A gang needs
as many nodes as it has ranks, of whichever classes; that its parts find different nodes now, only
the region knows.
"""

from collections.abc import Iterable, Sequence

from intertie.capability import software
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.requires import satisfies_requirements
from intertie.model.units import format_bytes


def suits(shape: ResourceRequest, c: NodeClass) -> bool:
    """Whether the nodes are of a kind that can run the shape, whatever their size."""
    return (
        (not shape.device_models or not shape.devices or c.model in shape.device_models)
        and (not shape.device_vendors or not shape.devices or c.vendor in shape.device_vendors)
        and (not shape.architectures or c.architecture in shape.architectures)
        and software.satisfies_software(shape.software, c.software)
        and satisfies_requirements(shape.requires, c.tags)
    )


def fits(shape: ResourceRequest, c: NodeClass) -> bool:
    """Whether one node's part of a unit fits on an empty node of the class."""
    return (
        shape.cpu <= c.max_cpu
        and shape.memory <= c.max_memory
        and shape.disk <= c.max_disk
        and shape.devices <= c.max_devices
        and (not shape.devices or shape.device_memory <= c.device_memory)
        and suits(shape, c)
    )


def free_units(shape: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Units that fit into the free blocks now."""
    return float(sum(_free(shape, c) for c in classes if fits(shape, c)) // shape.nodes)


def _free(shape: ResourceRequest, c: NodeClass) -> int:
    assert shape.cpu > 0 < shape.memory, "a unit takes something"
    bounds = [c.free_cpu // shape.cpu, c.free_memory // shape.memory]
    if shape.devices:
        bounds.append(sum(n * (block // shape.devices) for block, n in c.free_blocks.items()))
    return min(bounds)


def capacity_units(shape: ResourceRequest, classes: Iterable[NodeClass]) -> float:
    """Units that would fit if nothing ran, were all nodes of a class as large as its largest."""
    assert shape.nodes > 0, "a unit has a part for each of its nodes"
    parts = sum(c.nodes * _most(shape, c) for c in classes if fits(shape, c))
    return float(parts // shape.nodes)


def _most(shape: ResourceRequest, c: NodeClass) -> int:
    """Units on an empty node: what is scarce bounds them, on nodes with devices mostly those."""
    bounds = [c.max_cpu // shape.cpu, c.max_memory // shape.memory]
    if shape.devices:
        bounds.append(c.max_devices // shape.devices)
    assert min(bounds) >= 1, "a shape that fits an empty node fits it once"
    return min(bounds)


def chosen(
    shapes: Sequence[ResourceRequest], classes: Sequence[NodeClass]
) -> tuple[int, NodeClass | None]:
    """The first variant that enough nodes could ever run, and the first class of nodes that can."""
    for index, shape in enumerate(shapes):
        able = [c for c in classes if fits(shape, c)]
        if able and sum(c.nodes for c in able) >= shape.nodes:
            return index, able[0]
    return -1, None


def counted(number: int, what: str) -> str:
    """So many of something, for people."""
    return f"{number or 'no'} {what}{'' if number == 1 else 's'}"


def show_shape(shape: ResourceRequest) -> str:
    """A shape for people."""
    text = (
        f"{shape.cpu / 1000:g} cpu, {format_bytes(shape.memory)} memory,"
        f" {format_bytes(shape.disk)} disk"
    )
    if shape.devices:
        text += f", {counted(shape.devices, 'accelerator')}"
        if shape.device_vendors:
            text += " " + "/".join(shape.device_vendors)
        if shape.device_models:
            text += " " + "/".join(shape.device_models)
        if shape.device_memory:
            text += f" of {format_bytes(shape.device_memory)}"
    if shape.architectures:
        text += ", " + "/".join(shape.architectures)
    text = ", ".join((text, *shape.software, *shape.requires))
    return f"{shape.nodes} nodes of {text}" if shape.nodes > 1 else text


def show_classes(classes: Sequence[NodeClass]) -> str:
    """What a region has, for people."""
    return "; ".join(
        f"{counted(c.nodes, f'{c.architecture} node')} up to {c.max_cpu / 1000:g} cpu,"
        f" {format_bytes(c.max_memory)} memory, {format_bytes(c.max_disk)} disk,"
        f" {counted(c.max_devices, 'accelerator')}"
        f"{' ' + c.model if c.model else ''}"
        f"{' of ' + format_bytes(c.device_memory) if c.device_memory else ''}"
        for c in classes
    )
