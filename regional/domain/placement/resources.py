"""The resources of one node: its hardware, what is free, and what a placed rank claims."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from intertie.base.values import Value, changed
from intertie.model.features import common_features, missing_features
from intertie.model.pool import WHOLE, Device, Location, NodeCapability, ResourceRequest
from intertie.model.requires import accepts_guests, satisfies_requirements
from intertie.rules.capability.matching import model_matches
from regional.domain.derived_tags import DEVICE_TAGS, device_tags
from regional.domain.placement.device_topology import Reach, reach_of
from regional.domain.placement.signals import NodeSignals
from regional.domain.runs.run import RegionRank
from serverlib.rules.capability.matching import (
    allows_sharing,
    device_share,
    extra_host_memory,
    needs_link,
    nominal_memory,
    vendor_matches,
)
from serverlib.rules.capability.sizing import default_per_device
from serverlib.rules.capability.software import satisfies_software

ANY_PROJECT = "*"
"""Stands for all projects whose tasks accept soft shares with other projects."""
_UNLIMITED_SLOTS = 1 << 31


class NodeType(Value, frozen=True, order=True, cache_hash=True):
    """Everything but size by which a request selects a node and one kind of its devices."""

    architecture: str
    software: tuple[tuple[str, str], ...]
    tags: tuple[tuple[str, str], ...]
    vendor: str = ""
    model: str = ""
    device_memory: int = 0
    partition: int = 0
    link_bandwidth: int = 0
    features: tuple[str, ...] = ()


@lru_cache(maxsize=1 << 16)
def share_on(request: ResourceRequest, node_type: NodeType) -> int | None:
    """Return the thousandths of each device that a request takes, or None if the type is wrong."""
    if (
        (request.architectures and node_type.architecture not in request.architectures)
        or missing_features(request.features, node_type.features)
        or not satisfies_software(request.software, dict(node_type.software))
        or not satisfies_requirements(request.requires, dict(node_type.tags))
        or not (request.native or accepts_guests(dict(node_type.tags)))
    ):
        return None
    if not request.devices:
        return 0
    if (
        not model_matches(request.device_models, node_type.model)
        or not vendor_matches(request.device_vendors, node_type.vendor)
        or not allows_sharing(request, node_type.partition, dict(node_type.tags))
        or (needs_link(request) and node_type.link_bandwidth < request.link_bandwidth)
    ):
        return None
    return device_share(request, node_type.device_memory, node_type.partition) or None


class Claim(Value, frozen=True):
    """What one placed rank holds on its node. `share` is in thousandths of each of `devices`."""

    request: ResourceRequest
    project: str
    devices: tuple[int, ...] = ()
    share: int = WHOLE

    @classmethod
    def of(cls, run: RegionRank) -> Claim:
        """Return the claim of a placed rank."""
        return cls(run.held_resources, run.project, run.held_devices, run.placement.share)


class SharedDevice(Value, frozen=True):
    """A partly used device. `tenants` are the projects that may join, or `ANY_PROJECT`."""

    device: Device
    free: int
    tenants: tuple[str, ...]


class FreeDevices(Value, frozen=True):
    """The unused and the partly used devices of one kind on a node. `millis` is their sum."""

    whole: tuple[Device, ...]
    shared: tuple[SharedDevice, ...]
    reach: Reach
    millis: int


class NodeReliability(Value, frozen=True, kw_only=True):
    """What placement needs to know about a node's health (`regional.domain.health`).

    Attributes:
        risk: 0 for a node without incidents. It grows by 2 each time the failure rate doubles.
        quarantined: The indices of the devices that get no new runs.
        doubtful: The indices of the devices with incidents, which are used last.
    """

    risk: int = 0
    quarantined: frozenset[int] = frozenset()
    doubtful: frozenset[int] = frozenset()


RELIABLE = NodeReliability()


@dataclass(frozen=True, slots=True, eq=False)
class Hardware:
    """What does not depend on a node's runs. `devices` has the schedulable ones by kind."""

    id: str
    capability: NodeCapability
    tags: Mapping[str, str]
    address: str
    location: Location
    devices: Mapping[NodeType, tuple[Device, ...]]
    reliability: NodeReliability = RELIABLE
    unified: tuple[Device, ...] = ()
    """The devices that use the host's memory."""
    saturated: tuple[str, ...] = ()
    """The readings that saturate the node. The pool replaces this object when they change."""
    signals: NodeSignals | None = None
    initial_disk: int = 0
    """The free bytes when its agent started. `capability.disk` is the latest measurement."""
    cpu_per_device: int = 0
    """What runs without devices leave for each free whole device, like `memory_per_device`."""
    memory_per_device: int = 0

    @classmethod
    def of(
        cls,
        node_id: str,
        capability: NodeCapability,
        tags: Mapping[str, str],
        address: str = "",
        location: Location | None = None,
        reliability: NodeReliability = RELIABLE,
    ) -> Hardware:
        """Describe a node. `location` overrides the one that the node declares."""
        software, tag_items = sorted(capability.software.items()), sorted(tags.items())
        host = (capability.architecture, tuple(software), tuple(tag_items))
        features = common_features(capability.features)
        kinds: dict[NodeType, tuple[Device, ...]] = {}
        is_mixed = len(set(map(device_kind, capability.devices))) > 1
        products: dict[tuple[str, str, int, int], list[Device]] = {}
        for d in capability.devices:
            if d.healthy and d.index not in reliability.quarantined:
                products.setdefault(device_kind(d), []).append(d)
        for (vendor, model, partition, _), alike in products.items():
            # Readings differ between equal devices, so a kind promises the lowest one.
            memory = min(d.memory for d in alike)
            bandwidth = min((d.link_bandwidth for d in alike if d.link_bandwidth), default=0)
            kind = NodeType(*host, vendor, model, memory, partition, bandwidth, features)
            if is_mixed:
                kind = _with_own_tags(kind, capability, alike[0])
            kinds[kind] = tuple(alike)
        devices = kinds or {NodeType(*host, features=features): ()}
        location = location or capability.location
        unified = tuple(device for device in capability.devices if device.unified_memory)
        cpu, memory = default_per_device(*per_device(capability, capability.cpu, capability.memory))
        return cls(
            node_id,
            capability,
            tags,
            address,
            location,
            devices,
            reliability,
            unified,
            cpu_per_device=cpu,
            memory_per_device=memory,
        )


def per_device(node: NodeCapability, cpu: int, memory: int) -> tuple[int, int]:
    """Divide amounts of CPU and memory among a node's whole devices."""
    if any(device.unified_memory for device in node.devices):
        memory //= 8  # A default size must leave most of it to the devices.
    millis = max(WHOLE, sum(device.partition or WHOLE for device in node.devices))
    return cpu * WHOLE // millis, memory * WHOLE // millis


def device_kind(device: Device) -> tuple[str, str, int, int]:
    """Return what the devices of one rank must have in common."""
    return device.vendor, device.model, device.partition, nominal_memory(device.memory)


def _with_own_tags(kind: NodeType, node: NodeCapability, device: Device) -> NodeType:
    """Replace the tags that describe the node's first device."""
    tags = {name: value for name, value in kind.tags if name not in DEVICE_TAGS}
    tags |= device_tags(node, device)
    return changed(kind, tags=tuple(sorted(tags.items())))


class NodeResources:
    """An immutable snapshot of what is free on one node.

    Attributes:
        cpu: Thousandths of a core. `memory` and `disk` are in bytes. All three are negative if the
            node came back smaller than its runs.
        slots: How many more runs it can hold. Each run has one until its files are uploaded.
        devices: The free devices by kind. A node without devices has one empty entry.
        kept_cpu: The CPU that runs without devices leave for the free devices, like `kept_memory`.
    """

    __slots__ = (
        "claims",
        "cpu",
        "devices",
        "disk",
        "hardware",
        "has_oversized_run",
        "id",
        "kept_cpu",
        "kept_memory",
        "memory",
        "slots",
    )

    def __init__(self, hardware: Hardware, claims: Iterable[Claim] = ()) -> None:
        self.id = hardware.id
        self.hardware = hardware
        self.claims = tuple(claims)
        capability = hardware.capability
        self.cpu = capability.cpu
        self.memory = capability.memory
        self.disk = capability.disk
        self.slots = capability.slots or _UNLIMITED_SLOTS
        users: dict[int, list[Claim]] = {}
        is_known = True
        for claim in self.claims:
            self.cpu -= claim.request.cpu
            if hardware.unified and claim.devices:
                self.memory -= self._host_memory(claim.request, claim.devices[0], claim.share)
            else:
                self.memory -= claim.request.memory
            self.disk -= claim.request.disk
            self.slots -= bool(claim.project)  # The owner's use outside Intertie needs none.
            # A rank without device indices may be using any device.
            is_known = is_known and len(claim.devices) == claim.request.devices
            for index in claim.devices:
                users.setdefault(index, []).append(claim)
        self.devices = {
            kind: _free_devices(devices if is_known else (), users)
            for kind, devices in hardware.devices.items()
        }
        free_millis = sum(free.millis for free in self.devices.values())
        self.kept_cpu = hardware.cpu_per_device * free_millis // WHOLE
        self.kept_memory = hardware.memory_per_device * free_millis // WHOLE
        self.has_oversized_run = False
        if free_millis:
            self._lend_to_oversized_runs()

    def _lend_to_oversized_runs(self) -> None:
        """Count a run without devices that is larger than the unkept part against the kept part.

        Otherwise it would also take the place of the small runs, which no device needs.
        """
        capability = self.hardware.capability
        unkept_cpu = capability.cpu - self.kept_cpu
        unkept_memory = capability.memory - self.kept_memory
        for claim in self.claims:
            request = claim.request
            is_oversized = request.cpu > unkept_cpu or request.memory > unkept_memory
            if is_oversized and claim.project and not request.devices:
                self.has_oversized_run = True
                self.kept_cpu = max(0, self.kept_cpu - request.cpu)
                self.kept_memory = max(0, self.kept_memory - request.memory)

    def ranks_beside_free_devices(self, request: ResourceRequest) -> int:
        """Return how many ranks without devices fit into the CPU and memory that are not kept."""
        by_cpu = (self.cpu - self.kept_cpu) // max(1, request.cpu)
        by_memory = (self.memory - self.kept_memory) // max(1, request.memory)
        return max(0, min(by_cpu, by_memory))

    def is_crowded_by_cpu_runs(self) -> bool:
        """Return whether its runs without devices hold more than they could on the empty node."""
        runs = (claim for claim in self.claims if claim.project and not claim.request.devices)
        alone = NodeResources(self.hardware, runs)
        is_short = alone.cpu < alone.kept_cpu or alone.memory < alone.kept_memory
        return is_short or alone.has_oversized_run

    def _host_memory(self, request: ResourceRequest, device: int, share: int) -> int:
        """Return the bytes of the host that a rank holds with `share` of devices like `device`."""
        size = next((each.memory for each in self.hardware.unified if each.index == device), 0)
        if extra := extra_host_memory(request, size):
            return request.memory + extra
        # Without a stated size, the rank may fill its devices, and its own memory is part of that.
        held = request.devices * size * share // WHOLE
        owner = sum(claim.request.memory for claim in self.claims if not claim.project)
        return max(request.memory, min(held, self.hardware.capability.memory - owner))

    def plus(self, *claims: Claim) -> NodeResources:
        """Return the node after more ranks were placed on it."""
        return NodeResources(self.hardware, (*self.claims, *claims))

    def minus(self, *leaving: Claim) -> NodeResources:
        """Return the node after some ranks have left it."""
        claims = list(self.claims)
        for claim in leaving:
            # The pool drops the device indices of a rank if it does not trust them.
            claims.remove(claim if claim in claims else changed(claim, devices=()))
        return NodeResources(self.hardware, claims)

    def max_ranks(self, request: ResourceRequest, kind: NodeType, tenants: Sequence[str]) -> int:
        """Return how many ranks of a request fit, using devices of one kind."""
        share, free = share_on(request, kind), self.devices[kind]
        if share is None or not request.allows_node(self.id):
            return 0
        memory = request.memory
        if self.hardware.unified and (devices := self.hardware.devices[kind]):
            memory = self._host_memory(request, devices[0].index, share)
        sizes = ((self.cpu, request.cpu), (self.memory, memory), (self.disk, request.disk))
        bounds = [self.slots, *(available // needed for available, needed in sizes if needed)]
        if request.sharing and not kind.partition:
            open_to_us = (d for d in free.shared if any(t in tenants for t in d.tenants))
            on_shared = sum(d.free // share for d in open_to_us)
            bounds.append(len(free.whole) * (WHOLE // share) + on_shared)
        elif needs_link(request):
            bounds.append(sum(size // request.devices for size in free.reach.islands))
        elif request.devices:
            bounds.append(len(free.whole) // request.devices)
        return max(0, min(bounds))


def _free_devices(devices: Sequence[Device], users: Mapping[int, list[Claim]]) -> FreeDevices:
    whole, shared = [], []
    for device in devices:
        claims = users.get(device.index)
        if claims is None:
            whole.append(device)
        elif not device.partition and (free := WHOLE - sum(c.share for c in claims)) > 0:
            projects = {claim.project for claim in claims}
            tenants = [*projects] if len(projects) == 1 else []
            if all(claim.request.sharing == "soft" for claim in claims):
                tenants.append(ANY_PROJECT)
            shared.append(SharedDevice(device, free, tuple(tenants)))
    millis = sum(d.partition or WHOLE for d in whole) + sum(d.free for d in shared)
    return FreeDevices(tuple(whole), tuple(shared), reach_of(whole), millis)
