"""What `plan` says about the sizes, drivers and network that go with a task's accelerators."""

from collections.abc import Iterable, Mapping, Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.fitting import fits
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.runtimes import CUDA
from intertie.model.spec import TaskSpec
from intertie.model.task import Verdict
from intertie.model.texts import abbreviated
from intertie.model.units import format_bytes, format_milli
from intertie.model.validate.requests import resource_requests
from intertie.model.variants import variant_name, with_variant
from serverlib.rules.capability.sizing import max_threads


def describe_sizes(spec: TaskSpec) -> tuple[str, ...]:
    """Return a sentence for each variant that has accelerators."""
    lines = []
    for index, request in enumerate(resource_requests(spec)):
        if request.devices:
            name = variant_name(spec, index)
            shm = with_variant(spec, index).resources.shm or request.memory
            lines.append(
                f"On each node, {f'variant {name}' if name else 'it'} gets "
                f"{format_milli(request.cpu)} cpu, {format_bytes(request.memory)} memory "
                f"(/dev/shm up to {format_bytes(shm)}) and {format_bytes(request.disk)} disk. The "
                f"default thread limit is {max_threads(request.cpu, request.devices)}."
            )
    return tuple(lines)


def describe_drivers(
    spec: TaskSpec, verdicts: Iterable[Verdict], members: Mapping[str, FleetMember]
) -> tuple[str, ...]:
    """Name the runtimes of the suitable nodes, if only a node can check the task's software."""
    requests = resource_requests(spec)
    variants = [with_variant(spec, index) for index in range(len(requests))]
    regions: dict[str, set[str]] = {}
    for v in verdicts:
        index = max(v.variant, 0)
        if v.feasible and v.region in members and _has_unknown_runtime(variants[index]):
            for c in members[v.region].classes:
                runtime = c.tags.get("device_runtime", "") + c.tags.get("cuda_major", "")
                if runtime and requests[index].devices and fits(requests[index], c):
                    regions.setdefault(runtime, set()).add(v.region)
    found = [f"{each} (in {abbreviated(sorted(regions[each]))})" for each in sorted(regions)]
    text = (
        f"The drivers support up to {abbreviated(found)}. This plan has not checked the image or "
        "packages; the node does before the command starts. After a mismatch the task moves or "
        "fails. Set `accelerators.runtime` for an exact plan."
    )
    return (text,) if found else ()


def _has_unknown_runtime(spec: TaskSpec) -> bool:
    has_software = bool(spec.run.image or spec.run.setup) or spec.run.python is not None
    return has_software and spec.resources.accelerators.runtime in ("", CUDA)


def tcp_warnings(
    requests: Sequence[ResourceRequest],
    verdicts: Iterable[Verdict],
    members: Mapping[str, FleetMember],
) -> tuple[str, ...]:
    """Warn if a gang would use TCP between nodes that have a faster network."""
    regions: dict[str, set[str]] = {}
    for v in verdicts:
        request = requests[max(v.variant, 0)]
        if v.feasible and request.nodes > 1 and not request.rdma and v.region in members:
            for c in members[v.region].classes:
                if fits(request, c) and (advice := _rdma_advice(request, c)):
                    regions.setdefault(advice, set()).add(v.region)
    return tuple(
        f"in {abbreviated(sorted(names))}: the gang would use TCP, although its nodes have {advice}"
        for advice, names in regions.items()
    )


def _rdma_advice(request: ResourceRequest, c: NodeClass) -> str:
    has_infiniband = c.tags.get("infiniband") == "true"
    if any(at.location.fabric for at in c.locations):
        # On the host's network, a gang gets the RDMA devices without asking.
        if c.tags.get("gang_network") == "filtered" and (has_infiniband or request.devices):
            return f"{'InfiniBand' if has_infiniband else 'RDMA'}; set `gang.rdma: true`"
    elif has_infiniband:
        return "InfiniBand; before `gang.rdma` works, their operator must enable it (agent doctor)"
    return ""
