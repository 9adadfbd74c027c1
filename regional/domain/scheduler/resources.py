"""Resource arithmetic: whether a request fits on a node, how often, and which node fits best.

A request for several nodes needs the stated resources on each of them. Devices are not shared.
"""

import heapq
from collections.abc import Collection, Iterable, Mapping
from itertools import islice

from intertie.capability import software
from intertie.model.pool import Device, NodeCapability, ResourceRequest
from intertie.model.requires import satisfies_requirements
from intertie.values import Value, changed


class NodeResources(Value, frozen=True):
    """An immutable snapshot of the resources that are available on one node.

    `cpu` is in thousandths of a core; `memory` and `disk` are in bytes.
    """

    id: str
    cpu: int
    memory: int
    disk: int
    devices: tuple[Device, ...]
    capability: NodeCapability
    tags: Mapping[str, str]
    address: str = ""

    @classmethod
    def of_empty_node(
        cls, node_id: str, capability: NodeCapability, tags: Mapping[str, str]
    ) -> "NodeResources":
        """Return the resources of a node that has no runs."""
        devices = tuple(device for device in capability.devices if device.healthy)
        return cls(
            node_id, capability.cpu, capability.memory, capability.disk, devices, capability, tags
        )

    def matching_devices(self, request: ResourceRequest) -> list[Device]:
        """Return the available devices that satisfy the request."""
        return [
            device
            for device in self.devices
            if device.memory >= request.device_memory
            and (not request.device_models or device.model in request.device_models)
            and (not request.device_vendors or device.vendor in request.device_vendors)
        ]

    def fits(self, request: ResourceRequest) -> bool:
        """Return whether one rank of the request fits."""
        capability = self.capability
        return (
            request.cpu <= self.cpu
            and request.memory <= self.memory
            and request.disk <= self.disk
            and (not request.architectures or capability.architecture in request.architectures)
            and (
                not request.software
                or software.satisfies_software(request.software, capability.software)
            )
            and (not request.requires or satisfies_requirements(request.requires, self.tags))
            and (not request.devices or len(self.matching_devices(request)) >= request.devices)
        )

    def max_ranks(self, request: ResourceRequest) -> int:
        """Return how many ranks of the request fit, given that at least one does."""
        return min(available // needed for available, needed in self.compare(request))

    def compare(self, request: ResourceRequest) -> list[tuple[int, int]]:
        """Return (available, needed) for each resource that the request needs."""
        pairs = [(self.cpu, request.cpu), (self.memory, request.memory), (self.disk, request.disk)]
        if request.devices:
            pairs.append((len(self.matching_devices(request)), request.devices))
        return [pair for pair in pairs if pair[1]]

    def allocate(
        self, request: ResourceRequest, ranks: int = 1
    ) -> tuple["NodeResources", tuple[int, ...]]:
        """Return what remains after placing some ranks, and the indices of their devices."""
        count = request.devices * ranks
        devices = self.matching_devices(request)[:count] if count else []
        assert len(devices) == count, "the node has too few devices (docs/safety.md, I6)"
        rest = changed(
            self,
            cpu=self.cpu - request.cpu * ranks,
            memory=self.memory - request.memory * ranks,
            disk=self.disk - request.disk * ranks,
            devices=tuple(d for d in self.devices if d not in devices) if count else self.devices,
        )
        assert min(rest.cpu, rest.memory, rest.disk) >= 0, "the node is oversubscribed"
        return rest, tuple(device.index for device in devices)


def can_place(nodes: Iterable[NodeResources], request: ResourceRequest) -> bool:
    """Return whether enough nodes can each take one rank of the request."""
    matches = (True for node in nodes if node.fits(request))
    return sum(islice(matches, request.nodes)) == request.nodes


def best_fit(
    nodes: Iterable[NodeResources], request: ResourceRequest, excluded: Collection[str]
) -> list[NodeResources]:
    """Return the fullest nodes that fit, one per rank, or an empty list if there are too few."""
    candidates = [node for node in nodes if node.id not in excluded and node.fits(request)]
    if len(candidates) < request.nodes:
        return []
    return heapq.nsmallest(request.nodes, candidates, key=_fullest_first)


def allocate_units(nodes: dict[str, NodeResources], request: ResourceRequest, limit: int) -> int:
    """Fit up to `limit` runs, subtract them from `nodes` in best-fit order, and return the count.

    A gang cannot have two ranks on one node. So k gangs fit if the nodes have space for all their
    ranks when no node counts for more than k.
    """
    candidates = sorted((node for node in nodes.values() if node.fits(request)), key=_fullest_first)
    slots = [node.max_ranks(request) for node in candidates]
    units = limit
    while (possible := sum(min(units, count) for count in slots) // request.nodes) < units:
        units = possible
    remaining = units * request.nodes
    for node, count in zip(candidates, slots, strict=True):
        if ranks := min(units, count, remaining):
            nodes[node.id], _ = node.allocate(request, ranks)
            remaining -= ranks
    assert not remaining, "every counted rank is allocated"
    return units


def _fullest_first(node: NodeResources) -> tuple[int, int, int, str]:
    return len(node.devices), node.cpu, node.memory, node.id
