"""Derives the resource requests of a task, one per variant."""

from collections.abc import Sequence

from intertie.model.features import used_features
from intertie.model.inputs import MOUNT, cached_bytes, items_of, rounded_mib, volume_requirements
from intertie.model.names import node_id_of
from intertie.model.pool import LEVELS, ResourceRequest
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
    OWN_LOOPBACK,
    OWN_PORTS,
    PRIVATE_GANG,
    PYTHON_BUILDS,
    SANDBOX,
    SERVICES,
    SHARED_DIRECTORIES,
)
from intertie.model.runtimes import runtime_requirement
from intertie.model.sharing import sharing_of
from intertie.model.site_network import SOURCE_TAGS, sources_of
from intertie.model.spec import Gang, Kind, TaskSpec, When
from intertie.model.variants import with_variant

BASE = -1
"""Variant index of the base spec."""
_SMALL_INPUTS_MIB = 10
_SINGLE_NODE = Gang()
_ARCHITECTURES = {"arm64": "aarch64", "amd64": "x86_64"}
"""Container tools use these names. Nodes report those of `uname -m`."""


def resource_request(spec: TaskSpec, variant: int = BASE, project: str = "") -> ResourceRequest:
    """Return the resource request of a variant, or of the base spec.

    With a `project`, the request includes the volumes, to which nodes grant access by project.
    """
    features = used_features(spec)
    when = When()
    if variant != BASE:
        when = spec.run.variants[variant].when
        spec = with_variant(spec, variant)
    resources = spec.resources.filled()
    accelerators, gang = resources.accelerators, spec.gang or _SINGLE_NODE
    return ResourceRequest(
        cpu=resources.cpu,
        memory=resources.memory,
        disk=resources.disk,
        devices=1 if accelerators.is_share else accelerators.count,
        device_memory=accelerators.memory,
        device_models=accelerators.model,
        device_vendors=_intersect(accelerators.vendor, when.vendor),
        architectures=tuple(
            _ARCHITECTURES.get(name, name)
            for name in _intersect(resources.architecture, when.architecture)
        ),
        requires=requirements(spec),
        software=when.software + volume_requirements(spec, project),
        nodes=gang.nodes,
        sharing=accelerators.isolation.value if accelerators.is_share else "",
        fraction=accelerators.fraction,
        link_bandwidth=accelerators.min_bandwidth,
        topology=gang.topology.required if gang.topology.required in LEVELS else "",
        preferred_topology=gang.topology.preferred if gang.topology.preferred in LEVELS else "",
        rdma=gang.rdma and gang.nodes > 1,
        features=features,
        only_nodes=node_ids(spec.placement.only_nodes),
        never_nodes=node_ids(spec.placement.never_nodes),
    )


def node_ids(names: Sequence[str]) -> tuple[str, ...]:
    """Return the distinct IDs of the nodes that a spec lists, in order."""
    return tuple(sorted(set(map(node_id_of, names)))) if names else ()


def requirements(spec: TaskSpec) -> tuple[str, ...]:
    """Return `requires` with what the task's other fields need from a node."""
    run = spec.run
    devices = spec.resources.accelerators
    runtime = devices.runtime and runtime_requirement(devices.runtime)
    implied = {
        f"device_tflops>={devices.min_tflops}": devices.min_tflops,
        f"device_bandwidth>={devices.min_memory_bandwidth}": devices.min_memory_bandwidth,
        runtime: runtime,
        IMAGES: run.image,
        DEVICE_IMAGES: run.image and (devices.count or devices.is_share),
        SERVICES: spec.service is not None,
        OWN_PORTS: spec.service is not None and run.network != "none",
        SANDBOX: run.network == "none" or spec.kind is Kind.WORKSPACE,
        NETWORK_NAMESPACES: run.network == "none",
        LINKS: spec.connect,
        OWN_LOOPBACK: spec.connect and run.network != "none",
        PRIVATE_GANG: spec.connect and spec.gang is not None and spec.gang.nodes > 1,
        PYTHON_BUILDS: run.python is not None,
        CONDA_BUILDS: run.python is not None and run.python.is_conda,
        BUILD_LAYERS: run.build is not None,
        INTERNET: run.network == "internet",
        GANG_NETWORK: spec.gang is not None and spec.gang.nodes > 1,
    }
    if sharing := sharing_of(spec.gang):
        implied[SHARED_DIRECTORIES] = sharing.directories
    if items := items_of(spec):
        implied[BUCKET_MOUNTS] = any(item.mode == MOUNT for _, item in items)
        space_mib = rounded_mib(cached_bytes(spec))
        implied[f"{INPUT_SPACE}>={space_mib}"] = space_mib > _SMALL_INPUTS_MIB
    sources = sources_of(run, (item for _, item in items))
    implied |= {SOURCE_TAGS[source]: True for source in sources if source in SOURCE_TAGS}
    added = (text for text, applies in implied.items() if applies and text not in spec.requires)
    return (*spec.requires, *added)


def resource_requests(spec: TaskSpec, project: str = "") -> tuple[ResourceRequest, ...]:
    """Return the alternative resource requests of a task.

    If the spec has variants, entry i belongs to `run.variants[i]` and one of them must match. A
    variant with an empty `when` acts as a fallback. Without variants, the only entry belongs to
    `BASE`.
    """
    if not spec.run.variants:
        return (resource_request(spec, BASE, project),)
    return tuple(resource_request(spec, i, project) for i in range(len(spec.run.variants)))


def max_written_bytes(spec: TaskSpec) -> int:
    """Return the most that all ranks of one run can keep as outputs, or in one snapshot."""
    return max(request.disk * request.nodes for request in resource_requests(spec))


def _intersect(one: Sequence[str], other: Sequence[str]) -> tuple[str, ...]:
    """Intersect two allow lists. An empty list allows all values."""
    if not one or not other:
        return tuple(one or other)
    allowed = set(other)
    return tuple(name for name in one if name in allowed)
