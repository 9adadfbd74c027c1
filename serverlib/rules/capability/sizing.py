"""Default sizes of a task with accelerators (docs/tasks/scheduling.md, "Default sizes").

They are written into the spec before its first run. Quotes, grants and limits therefore agree, and
a task that moves finds the same sizes again.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from statistics import median_low

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.inputs import copied_bytes
from intertie.model.pool import WHOLE, NodeClass, ResourceRequest
from intertie.model.spec import Kind, Resources, TaskSpec
from intertie.model.units import GIB, MIB
from intertie.model.validate.requests import resource_requests
from intertie.model.validate.resources import check_resources
from intertie.model.validate.violations import Violations
from intertie.rules.capability.matching import model_matches
from serverlib.rules.capability.matching import device_share, extra_host_memory, vendor_matches

THREADS = 4_096
"""The default of a node's `task.pids`."""
_MAX_PER_DEVICE = (8_000, 32 * GIB, 50 * GIB)
_STEPS = (1_000, 256 * MIB, GIB)
_NODE_PERCENT = 75
"""The share of a node that default sizes use, so that they still fit beside small CPU tasks."""


def max_threads(cpu: int, devices: int, each: int = THREADS) -> int:
    """Return a run's limit on processes and threads. `cpu` is in thousandths of a core."""
    return each * max(1, cpu // 1000, devices)


def default_per_device(cpu: int, memory: int) -> tuple[int, int]:
    """Return the default CPU and memory for one device, given the node's amounts per device."""
    max_cpu, max_memory, _ = _MAX_PER_DEVICE
    return min(cpu * _NODE_PERCENT // 100, max_cpu), min(memory * _NODE_PERCENT // 100, max_memory)


def has_unstated_sizes(spec: TaskSpec) -> bool:
    """Return whether the task or a variant has devices, and leaves CPU, memory or disk unset."""
    variants = (variant.resources or spec.resources for variant in spec.run.variants)
    return spec.resources.can_grow or any(each.can_grow for each in variants)


def with_sizes(spec: TaskSpec, classes_of: Callable[[int], Iterable[NodeClass]]) -> TaskSpec:
    """Set unstated sizes so that they suit every node that the task could get.

    Args:
        spec: A valid spec.
        classes_of: Returns the node classes for an index of `resource_requests`. Without any, a
            size stays unstated unless the spec itself needs more than the minimum.
    """
    if not has_unstated_sizes(spec):
        return spec
    # A workspace keeps its sizes when it starts with other devices or none, so they stay small.
    offered = [
        [] if spec.kind is Kind.WORKSPACE else list(_offered(request, classes_of(index)))
        for index, request in enumerate(resource_requests(spec))
    ]
    variants = list(spec.run.variants)
    inherited = [] if variants else offered[0]
    for index, variant in enumerate(variants):
        if variant.resources is None:
            inherited += offered[index]
        else:
            own = _sized(spec, variant.resources, offered[index])
            variants[index] = changed(variant, resources=own)
    run = changed(spec.run, variants=tuple(variants))
    sized = changed(spec, resources=_sized(spec, spec.resources, inherited), run=run)
    violations = Violations()
    check_resources(sized, violations)
    try:
        violations.raise_if_any()
    except CallerError:  # A fallback has become equal to another variant. Regions would refuse it.
        return spec
    return sized


def deciding_classes(
    request: ResourceRequest,
    classes: Mapping[str, Sequence[NodeClass]],
    feasible: Collection[str],
    named: Collection[str],
) -> list[NodeClass]:
    """Drop the classes far below the median region, so that one cannot shrink all defaults.

    Args:
        request: One variant of a task.
        classes: The classes that suit it, by region.
        feasible: The regions that could take it now. Only these count for the median.
        named: The regions that keep all their classes.
    """

    def fraction_of_max(c: NodeClass) -> float:
        pairs = zip(_per_device(request, c), _MAX_PER_DEVICE, strict=True)
        return min(size / limit for size, limit in pairs)

    smallest = [min(map(fraction_of_max, classes[name])) for name in feasible if classes.get(name)]
    threshold = median_low(smallest or [0.0]) / 4
    return [
        c
        for name, of_region in classes.items()
        for c in of_region
        if name in named or fraction_of_max(c) >= threshold
    ]


def smallest_classes(request: ResourceRequest, classes: Iterable[NodeClass]) -> list[NodeClass]:
    """Return the classes with the least CPU, memory and disk. The others change no default size."""
    offers = [(sizes, c) for c in classes for sizes in _offered(request, [c])]
    if not offers:
        return []
    columns = zip(*(sizes for sizes, _ in offers), strict=True)
    return [offers[column.index(min(column))][1] for column in columns]


def _per_device(request: ResourceRequest, c: NodeClass) -> list[int]:
    memory = c.memory_per_device
    if extra := extra_host_memory(request, c.unified_memory):
        memory = min(memory, (c.max_memory - extra) // request.devices)
    sizes = (c.cpu_per_device, memory, c.disk_per_device)
    pairs = zip(sizes, _MAX_PER_DEVICE, strict=True)
    return [min(size * _NODE_PERCENT // 100, limit) for size, limit in pairs]


def _offered(request: ResourceRequest, classes: Iterable[NodeClass]) -> Iterator[list[int]]:
    """Yield the CPU, memory and disk that go with the request's devices in each suitable class."""
    for c in classes:
        millis = request.devices * device_share(request, c.device_memory, c.partition)
        per_device = _per_device(request, c)
        if (
            0 < millis <= c.max_devices * WHOLE
            and any(per_device)
            and model_matches(request.device_models, c.model)
            and vendor_matches(request.device_vendors, c.vendor)
        ):
            yield [
                size * millis // WHOLE // step * step
                for size, step in zip(per_device, _STEPS, strict=True)
            ]


def _sized(spec: TaskSpec, resources: Resources, offered: Sequence[list[int]]) -> Resources:
    if not resources.can_grow:
        return resources
    base = Resources().filled()
    min_memory = max(base.memory, resources.shm)
    min_disk = max(base.disk, copied_bytes(spec) * 9 // 8)  # With some space for results.
    if not offered:
        needs_more = min_memory > base.memory or min_disk > base.disk
        return resources.filled(0, min_memory, min_disk) if needs_more else resources
    cpu, memory, disk = (min(sizes) for sizes in zip(*offered, strict=True))
    memory = min(memory, spec.tolerance.max_memory or memory)
    return resources.filled(max(cpu, base.cpu), max(memory, min_memory), max(disk, min_disk))
