"""Score the places where a rank fits. Each step gives a named cost, and the lowest sum wins."""

from collections.abc import Callable, Mapping

from intertie.base.values import Value
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.resources import NodeResources, NodeType, SharedDevice

_SCARCITY_WEIGHT = 10.0
"""Chosen with bench/placement.py. Values from 4 to 25 give nearly the same results."""


class NodeCandidate(Value, frozen=True):
    """A node that fits one rank: on unused devices of a kind, or on the device `shared`."""

    node: NodeResources
    kind: NodeType
    share: int
    shared: SharedDevice | None = None


Step = Callable[[NodeCandidate, ResourceRequest, TaskMix], float]


def _fragmentation(candidate: NodeCandidate, request: ResourceRequest, mix: TaskMix) -> float:
    """Return the devices that become unusable for the typical task, or are taken from it."""
    node, cost = candidate.node, 0.0
    for kind, free in node.devices.items():
        whole, shared = len(free.whole), [device.free for device in free.shared]
        if not whole and not shared:
            continue
        cost += mix.usable(kind, node.cpu, node.memory, whole, shared)
        if kind == candidate.kind and candidate.shared is not None:
            shared[free.shared.index(candidate.shared)] -= candidate.share
        elif kind == candidate.kind:
            whole -= request.devices
            if request.sharing and not kind.partition:
                shared.append(WHOLE - candidate.share)
        cpu, memory = node.cpu - request.cpu, node.memory - request.memory
        cost -= mix.usable(kind, cpu, memory, whole, shared)
    return cost


def _free_fraction(candidate: NodeCandidate, _request: ResourceRequest, _mix: TaskMix) -> float:
    """Return the free part of the node, from 0 to 1: the mean of its CPU and its devices."""
    node, capability = candidate.node, candidate.node.hardware.capability
    devices = _free_millis(node) / (WHOLE * max(1, len(capability.devices)))
    return (node.cpu / max(1, capability.cpu) + devices) / 2


def _free_millis(node: NodeResources) -> int:
    return sum(free.millis for free in node.devices.values())


def _scarcity(candidate: NodeCandidate, request: ResourceRequest, mix: TaskMix) -> float:
    """Return a cost for taking devices that are in more demand than the average."""
    devices = request.devices * candidate.share / WHOLE
    return _SCARCITY_WEIGHT * (mix.scarcity(candidate.kind) - 0.5) * devices


def _device_distance(candidate: NodeCandidate, request: ResourceRequest, _mix: TaskMix) -> float:
    return candidate.node.devices[candidate.kind].reach.distance(request.devices)


_PACKING: Mapping[str, Mapping[str, Step]] = {
    "fgd": {"fragmentation": _fragmentation, "scarcity": _scarcity},
    "best_fit": {"free resources": _free_fraction},
    "spread": {"used resources": lambda *arguments: 1 - _free_fraction(*arguments)},
    "random": {},
}

Rank = tuple[float, int, int, int, int, str]
"""The total cost, followed by tie-breakers that prefer the fullest device and the fullest node."""


class NodeScorer:
    """Applies the steps of a policy."""

    def __init__(self, policy: PlacementPolicy, mix: TaskMix) -> None:
        self._mix = mix
        self._steps = {**_PACKING[policy.policy], "device distance": _device_distance}

    def costs(self, candidate: NodeCandidate, request: ResourceRequest) -> dict[str, float]:
        """Return the cost of each step."""
        return {name: step(candidate, request, self._mix) for name, step in self._steps.items()}

    def rank(self, candidate: NodeCandidate, request: ResourceRequest) -> Rank:
        """Return the sort key of a candidate. The lowest is the best."""
        node, kind = candidate.node, candidate.kind
        total = round(sum(self.costs(candidate, request).values()), 6)
        size = candidate.shared.free if candidate.shared else kind.partition or WHOLE
        return total, size, _free_millis(node), node.cpu, node.memory, node.id
