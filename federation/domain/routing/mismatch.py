"""Explain why no node of a region fits a task, and which fields to change so that one does."""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from federation.domain.routing.fitting import fits, format_count, has_link, largest_domain
from intertie.base.values import changed
from intertie.model.features import format_features, missing_features
from intertie.model.inputs import VOLUME, VOLUME_UNAVAILABLE
from intertie.model.pool import WHOLE, NodeClass, ResourceRequest
from intertie.model.requires import (
    BUCKET_MOUNTS,
    BUILD_LAYERS,
    CONDA_BUILDS,
    DEVICE_IMAGES,
    GANG_NETWORK,
    IMAGES,
    INPUT_SPACE,
    INTERNET,
    LINKS,
    NETWORK_NAMESPACES,
    OWN_PORTS,
    PYTHON_BUILDS,
    SANDBOX,
    SERVICES,
    SHARED_DIRECTORIES,
    accepts_guests,
    parse_number,
    satisfies_requirements,
)
from intertie.model.runtimes import RUNTIME_TAGS
from intertie.model.site_network import SOURCE_TAGS
from intertie.model.tags import NUMBER_FORMATS
from intertie.model.units import (
    MIB,
    format_bytes,
    format_milli,
    format_size,
)
from intertie.rules.capability.matching import model_matches
from serverlib.rules.capability import software
from serverlib.rules.capability.matching import (
    allows_sharing,
    device_share,
    extra_host_memory,
    needs_link,
    nominal_memory,
    vendor_matches,
)
from serverlib.rules.capability.topology import required_level

_MAX_COMPARISONS = 5_000
"""Bounds the work for one remedy. A long request is compared with only the largest node classes."""
_BASIC_COMPARISONS = 10
"""Sizes, vendor and the like, which every request has."""
_DOCTOR = "its operator can run `intertie server agent doctor`."
_VOLUME_ADVICE = "check the name, or ask its operator to offer that volume to your project."
_FIGURE_FIELDS = {"device_tflops": "min_tflops", "device_bandwidth": "min_memory_bandwidth"}
_TAG_ADVICE = {
    "long_run": (
        "The closest node has been connected for less than 72 hours, or has failed recently: "
        "wait, or remove `long_run` from `requires`."
    ),
    LINKS: "The closest node cannot link tasks, because it has no sandbox: ask its operator.",
    IMAGES: f"The closest node cannot run images: remove `run.image`, or {_DOCTOR}",
    DEVICE_IMAGES: (
        "The closest node cannot give its accelerators to an image: remove `run.image`, or "
        f"{_DOCTOR}"
    ),
    BUILD_LAYERS: (
        "The closest node cannot keep the layer of `run.build`, which needs images: "
        f"use `run.setup`, or {_DOCTOR}"
    ),
    CONDA_BUILDS: f"The closest node has no micromamba for conda: use an image, or {_DOCTOR}",
    PYTHON_BUILDS: f"The closest node cannot build `run.python`: {_DOCTOR}",
    **{
        tag: f"The closest node cannot reach the source `{source}` at present: wait, or {_DOCTOR}"
        for source, tag in SOURCE_TAGS.items()
    },
    BUCKET_MOUNTS: f"The closest node cannot mount buckets: remove `mode: mount`, or {_DOCTOR}",
    SANDBOX: (
        f"The closest node has no sandbox, which a workspace or `network: none` needs: {_DOCTOR}"
    ),
    NETWORK_NAMESPACES: (
        f"The closest node has no network namespaces, which `network: none` needs: {_DOCTOR}"
    ),
    SERVICES: (
        "The closest node runs no replicas of services: its operator can install HAProxy, and set "
        "`gateway.services_listen` on the region and `services.listen` on the node."
    ),
    OWN_PORTS: (
        "The closest node gives tasks the host's network, where replicas would share their ports: "
        f"set `run.network: none`, or {_DOCTOR}"
    ),
    INTERNET: "The closest node gives tasks no internet: remove `run.network`.",
    SHARED_DIRECTORIES: (
        "The closest node cannot share a directory between ranks, which needs a sandbox and FUSE: "
        "set `gang.shared: []`, "
        f"and save to a volume if the ranks read each other's files, or {_DOCTOR}"
    ),
    GANG_NETWORK: (
        "The closest node runs no gangs, often because Docker's or another firewall does not "
        "forward its packets: its operator can allow the interfaces `itie*` and enable veth "
        "(docs/tasks/sandbox.md), or set `sandbox.gang_host_network`."
    ),
}


def capability_remedy(
    requests: Sequence[ResourceRequest], classes: Sequence[NodeClass], region: str
) -> str:
    """Describe the fewest changes after which one of the variants fits, given that none does."""
    if not classes:
        return (
            f"{region} has no schedulable node: its operator can check `intertie pool node list`."
        )
    largest_first = sorted(classes, key=lambda c: (-c.max_devices, -c.max_memory, -c.max_cpu))
    # A node whose volume is down is closer than one that never had it.
    if volume := next((each for each in requests[0].software if each.startswith(VOLUME)), ""):
        largest_first.sort(key=lambda c: software.installed_version(volume, c.software) is None)
    # Among equally close nodes the first wins, and for a minimum figure that must be the fastest.
    for tag in _FIGURE_FIELDS:
        if any(each.startswith(tag) for request in requests for each in request.requires):
            largest_first.sort(key=lambda c: -(parse_number(c.tags.get(tag, "")) or 0))
            break
    options = []
    nodes = sum(c.nodes for c in classes)
    max_classes = max(1, _MAX_COMPARISONS // sum(map(_comparisons, requests)))
    for index, request in enumerate(requests):
        suitable = [c for c in largest_first if fits(request, c)]
        # Do not propose to drop the accelerators where there are some.
        keeps_devices = request.devices and largest_first[0].max_devices
        others = (c for c in largest_first if c.max_devices or not keeps_devices)
        # If a rank fits, only the gang must change. That advice is the same for all classes.
        for c in suitable[:1] or islice(others, max_classes):
            gang_advice = _gang_advice(request, c, suitable, nodes, region)
            advice = _sharing_advice(request, classes) if suitable else _node_advice(request, c)
            options.append((index, [*advice, *gang_advice]))
    index, sentences = min(options, key=lambda option: len(option[1]))
    variant = f"For `run.variants[{index}]`: " if len(set(requests)) > 1 else ""
    return variant + " ".join(sentences)


def _sharing_advice(request: ResourceRequest, classes: Sequence[NodeClass]) -> list[str]:
    """Explain a node that only a gang's directories exclude."""
    others = tuple(r for r in request.requires if r != SHARED_DIRECTORIES)
    if others != request.requires:
        unshared = changed(request, requires=others)
        for c in classes:
            if fits(unshared, c) and not fits(request, c):
                return _node_advice(request, c)
    return []


def _node_advice(request: ResourceRequest, node: NodeClass) -> list[str]:
    return [
        *_hardware_advice(request, node),
        *_size_advice(request, node),
        *_device_advice(request, node),
    ]


def _comparisons(request: ResourceRequest) -> int:
    lists = (request.software, request.requires, request.device_models, request.device_vendors)
    return _BASIC_COMPARISONS + sum(map(len, lists)) + len(request.features)


def _hardware_advice(request: ResourceRequest, c: NodeClass) -> Iterator[str]:
    names: list[tuple[str, Sequence[str], str, Callable[[Sequence[str], str], bool]]]
    names = [("architecture", request.architectures, c.architecture, _is_listed)]
    if request.devices and c.max_devices:
        names.append(("accelerators.vendor", request.device_vendors, c.vendor, vendor_matches))
        names.append(("accelerators.model", request.device_models, c.model, model_matches))
    for field, accepted, actual, matches in names:
        if not matches(accepted, actual):
            change = f"Add `{actual.partition(' (')[0]}` to" if actual else "Remove"
            yield f"{change} `{field}`: the closest node is not {' or '.join(accepted)}."
    for condition in request.software:
        if software.installed_version(condition, c.software) == VOLUME_UNAVAILABLE:
            yield (
                f"`{condition}` is unavailable on the closest node at present: wait, or its "
                "operator can check `intertie status --pool`."
            )
        elif not software.satisfies_software((condition,), c.software):
            remedy = _VOLUME_ADVICE if condition.startswith(VOLUME) else "add a variant without it."
            yield f"The closest node lacks `{condition}`: {remedy}"
    for condition in request.requires:
        if not satisfies_requirements((condition,), c.tags):
            yield _TAG_ADVICE.get(condition) or _requirement_advice(condition, c)
    if missing := missing_features(request.features, c.features):
        yield (
            f"The agent of the closest node lacks {format_features(missing)}: leave that out, or "
            "ask its operator to upgrade."
        )
    if not accepts_guests(c.tags):
        yield f"The closest node takes no guests. It is paused, or cannot isolate them: {_DOCTOR}"


def _requirement_advice(condition: str, c: NodeClass) -> str:
    tag = condition.partition(">=")[0]
    if tag == INPUT_SPACE:
        space = format_size(int(min(parse_number(c.tags.get(tag, "")) or 0, 1 << 40)) * MIB)
        return (
            f"A copy of the inputs does not fit, because the closest node holds at most {space}: "
            "read them from a bucket with `mode: mount`."
        )
    if tag in _FIGURE_FIELDS and c.max_devices:
        have = f"`{tag}` {c.tags[tag]}" if tag in c.tags else f"no known `{tag}`"
        return f"The closest device has {have}: lower `{_FIGURE_FIELDS[tag]}`."
    if tag.startswith(RUNTIME_TAGS) and c.max_devices:
        runtime = c.tags.get("device_runtime", "") + c.tags.get("cuda_major", "")
        return (
            f"The closest device, {c.model}, supports {runtime or 'no known runtime'}: use "
            "software that its driver can run, and change `accelerators.runtime`."
        )
    if tag == "compute_capability" and tag in c.tags:
        return f"The closest device has `{tag}` {c.tags[tag]}: change `requires`."
    if tag in NUMBER_FORMATS and c.max_devices:
        verb = "lacks" if tag in c.tags else "is not known to have"
        return f"The closest device, {c.model}, {verb} {tag}: change `requires`."
    return f"The closest node does not satisfy `{condition}`: change `requires`."


def _is_listed(accepted: Sequence[str], actual: str) -> bool:
    return not accepted or actual in accepted


def _device_advice(request: ResourceRequest, c: NodeClass) -> Iterator[str]:
    memory = nominal_memory(c.device_memory)
    if not request.devices or not c.max_devices or request.device_memory > memory:
        return
    if request.sharing and not (c.partition or (memory and allows_sharing(request, 0, c.tags))):
        yield (
            f"The closest device, {c.model}, cannot be shared, because it admits only one run or "
            "does not report each run's memory: ask for `accelerators.count: 1` instead."
        )
        return
    if needs_link(request) and not has_link(request, c):
        have = f"{c.max_linked} devices at {c.link_bandwidth} GB/s" if c.max_linked else "none"
        field = "accelerators.min_bandwidth" if request.link_bandwidth else "gang.topology.required"
        yield f"NVLink or the like connects {have} on the closest node: change `{field}`."
    if device_share(request, c.device_memory, c.partition):
        return
    if c.partition:
        size = format_milli(c.partition)
        yield f"The devices are split into partitions: ask for `fraction: {size}` or less."
    elif request.sharing == "hw":
        yield "The closest node has no hardware partitions: remove `accelerators.isolation`."
    else:
        have = _whole_mib(memory * request.fraction // WHOLE)
        yield f"That fraction of a device has {have}: raise `fraction`, or lower `memory`."


def _size_advice(request: ResourceRequest, c: NodeClass) -> Iterator[str]:
    limits = [
        (request.cpu, c.max_cpu, f"cpu: {format_milli(c.max_cpu)}"),
        (request.memory, c.max_memory, f"memory: {_whole_mib(c.max_memory)}"),
        (request.disk, c.max_disk, f"disk: {_whole_mib(c.max_disk)}"),
    ]
    if request.devices and c.max_devices:
        memory = nominal_memory(c.device_memory)
        limits.append((request.devices, c.max_devices, f"accelerators.count: {c.max_devices}"))
        limits.append((request.device_memory, memory, f"accelerators.memory: {_whole_mib(memory)}"))
    elif request.devices:
        yield "No node there has accelerators: remove `accelerators`, or wait for such a node."
    yield from (f"Ask for `{text}` or less." for need, limit, text in limits if need > limit)
    extra = extra_host_memory(request, c.unified_memory)
    if extra and request.memory + extra > c.max_memory:
        yield (
            f"The closest device, {c.model}, has unified memory: lower `memory` and each device's "
            f"`accelerators.memory` to {_whole_mib(c.max_memory)} in total."
        )


def _gang_advice(
    request: ResourceRequest, c: NodeClass, suitable: Sequence[NodeClass], nodes: int, region: str
) -> Iterator[str]:
    """`suitable` are the classes that fit one rank, and `nodes` counts all nodes of the region."""
    level = required_level(request)
    fitting, domain = largest_domain(request, suitable, level) if suitable else (c.nodes, "")
    field = "gang.topology.required" if level else "gang.rdma"
    if fitting < request.nodes and domain:
        yield (
            f"It needs {request.nodes} nodes in one domain, and the largest in {region} is {domain}"
            f" with {fitting}: set `gang.nodes: {fitting}`, or change `{field}`."
        )
    elif not fitting:
        what = " and ".join(filter(None, (level, "RDMA fabric" * request.rdma)))
        yield f"No suitable node of {region} declares its {what}: remove `{field}`."
    elif fitting < request.nodes:
        which = "" if fitting == nodes else " of that kind"
        yield (
            f"It needs {format_count(request.nodes, 'node')}, {region} has {fitting}{which}:"
            f" set `gang.nodes: {fitting}`, or wait for more nodes."
        )
        if request.devices and len({each.vendor for each in suitable}) > 1:
            yield "A gang cannot mix vendors or device models."


def _whole_mib(size: int) -> str:
    return format_bytes(size // MIB * MIB)
