"""Explain why no node of a region fits a task, and which fields to change so that one does."""

from collections.abc import Iterator, Sequence

from federation.domain.routing.fitting import counted, fits
from intertie.capability import software
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.requires import satisfies_requirements
from intertie.model.units import format_bytes, format_milli

_MIB = 1 << 20


def capability_remedy(
    shapes: Sequence[ResourceRequest], classes: Sequence[NodeClass], region: str
) -> str:
    """Describe the fewest changes after which one of the variants fits, given that none does."""
    if not classes:
        return f"{region} has no node that takes work: its operator can check `intertie node list`."
    largest_first = sorted(classes, key=lambda c: (-c.max_devices, -c.max_memory, -c.max_cpu))
    options = [
        (index, [*_kind(shape, c), *_size(shape, c), *_gang(shape, c, classes, region)])
        for index, shape in enumerate(shapes)
        for c in largest_first
        # Do not propose to drop the accelerators where there are some.
        if not shape.devices or c.max_devices or not largest_first[0].max_devices
    ]
    index, sentences = min(options, key=lambda option: len(option[1]))
    variant = f"For `run.variants[{index}]`: " if len(shapes) > 1 else ""
    return variant + " ".join(sentences)


def _kind(shape: ResourceRequest, c: NodeClass) -> Iterator[str]:
    names = [("architecture", shape.architectures, c.architecture)]
    if shape.devices and c.max_devices:
        names.append(("accelerators.vendor", shape.device_vendors, c.vendor))
        names.append(("accelerators.model", shape.device_models, c.model))
    for field, wanted, actual in names:
        if wanted and actual not in wanted:
            change = f"Add `{actual}` to" if actual else "Remove"
            yield f"{change} `{field}`: the closest node is not {' or '.join(wanted)}."
    for condition in shape.software:
        if not software.satisfies_software((condition,), c.software):
            yield f"The closest node lacks `{condition}`: add a variant without it."
    for condition in shape.requires:
        if not satisfies_requirements((condition,), c.tags):
            yield f"The closest node does not satisfy `{condition}`: change `requires`."


def _size(shape: ResourceRequest, c: NodeClass) -> Iterator[str]:
    limits = [
        (shape.cpu, c.max_cpu, f"cpu: {format_milli(c.max_cpu)}"),
        (shape.memory, c.max_memory, f"memory: {_whole_mib(c.max_memory)}"),
        (shape.disk, c.max_disk, f"disk: {_whole_mib(c.max_disk)}"),
    ]
    if shape.devices and c.max_devices:
        memory = _whole_mib(c.device_memory)
        limits.append((shape.devices, c.max_devices, f"accelerators.count: {c.max_devices}"))
        limits.append((shape.device_memory, c.device_memory, f"accelerators.memory: {memory}"))
    elif shape.devices:
        yield "No node there has accelerators: remove `accelerators`, or wait for one that has."
    yield from (f"Ask for `{text}` or less." for need, limit, text in limits if need > limit)


def _gang(
    shape: ResourceRequest, c: NodeClass, classes: Sequence[NodeClass], region: str
) -> Iterator[str]:
    able = sum(each.nodes for each in classes if fits(shape, each)) if fits(shape, c) else c.nodes
    if able < shape.nodes:
        which = "" if able == sum(each.nodes for each in classes) else " of that kind"
        yield (
            f"It needs {counted(shape.nodes, 'node')}, {region} has {able}{which}:"
            f" set `gang.nodes: {able}`, or wait for more nodes."
        )


def _whole_mib(size: int) -> str:
    return format_bytes(size // _MIB * _MIB)
