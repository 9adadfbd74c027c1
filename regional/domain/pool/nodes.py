"""The nodes of a region: their capacity, their allocated resources and their sessions.

Allocations are not stored. They follow from the placed runs and are rebuilt at startup. The
scheduler's indexes and the summary are updated only for the nodes that have changed.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.lending import Quantity
from intertie.model.pool import WHOLE, Device, Location, NodeClass, ResourceRequest
from intertie.model.reservations import NodeReservation
from intertie.model.states import Reachability
from intertie.model.telemetry import NodeTelemetry
from intertie.model.token import Token
from intertie.model.units import HOUR_MS
from intertie.model.validate.limits import MAX_BYTES
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.derived_tags import LONG_RUN_HOURS
from regional.domain.effects import Alarm, EffectBuffer, ToNode
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.placer import Placer
from regional.domain.placement.resources import (
    RELIABLE,
    Claim,
    Hardware,
    NodeReliability,
    NodeResources,
)
from regional.domain.placement.signals import NO_SIGNALS, NodeSignals
from regional.domain.pool.backoff import NodeBackoffs
from regional.domain.pool.classes import NodeClasses
from regional.domain.pool.load import NodeLoad, assess_load, assess_signals
from regional.domain.pool.locality import Locality
from regional.domain.pool.racks import Racks
from regional.domain.reservation_texts import format_reservation
from regional.domain.rows import METERED, PILOT, SHARD
from regional.domain.runs.run import RegionRank
from regional.domain.terms.lending_rules import rank_quantity
from serverlib.model.agent_session import AgentHello, FromRegionToAgent
from serverlib.model.egress import RankEndpoint, parse_rank_endpoint
from serverlib.model.pilots import PilotRecord
from serverlib.rules.capability.simulated import is_simulated
from serverlib.runtime.effects import Erase, Write

OWNER_USE = "its owner is using the hardware outside Intertie"
SIMULATION_REFUSED = (
    "gets no tasks, because its devices are simulated: remove its `fake_gpus`, or ask the "
    "federation's administrator to set `allow_simulated_devices`"
)

_MAX_DESCRIBED = 10
"""The reservations that the text of one node names."""


class NodeRecord(Value, frozen=True, kw_only=True):
    """The stored row of a node. `until_ms` is `NodeAllocation.metered_until_ms`."""

    node: str
    until_ms: int
    connected_ms: int = 0
    cards: tuple[str, ...] = ()


@dataclass(slots=True)
class NodeAllocation:
    """The runs that are placed on one node, connected or not, and the resources that they use."""

    is_known: bool = False
    """Whether the node has a stored `NodeRecord`."""
    connected_ms: int = 0
    """How long the node has been connected in total, up to what the tag `long_run` needs."""
    cards: tuple[str, ...] = ()
    """The UUIDs of the physical devices that the node should have."""
    metered_until_ms: int = 0
    """The end of the last interval of any run that has left the node.

    A run that is placed later is metered from this time on, so that the same resources are never
    billed twice (docs/internals/guarantees.md, I8). One value per node is enough: its runs share
    one clock.
    """
    runs: dict[str, RegionRank] = field(default_factory=dict)
    unfenced: dict[str, RegionRank] = field(default_factory=dict)
    """Abandoned placements that may still be alive, by placement ID. They use resources too."""

    @property
    def is_in_use(self) -> bool:
        """Whether any resources are allocated."""
        return bool(self.runs or self.unfenced)

    def put(self, run: RegionRank) -> RegionRank | None:
        """Add or update a rank. Return its previous state, or None if it is new on this node."""
        assert run.is_live, "an ended run has no allocation"
        before = self.runs.get(run.key)
        if before is None:
            self._check_devices(run)
        else:
            assert before.resources == run.resources, "a placement keeps its resources"
            assert before.placement.devices == run.placement.devices, "and its devices"
        self.runs[run.key] = run
        return before

    def remove(self, key: str) -> RegionRank | None:
        """Remove and return a rank, if it is on this node."""
        return self.runs.pop(key, None)

    def add_unfenced(self, run: RegionRank) -> None:
        """Keep the resources of an abandoned placement allocated."""
        assert run.node, "a queued run has no allocation"
        if run.placement_id not in self.unfenced:
            self._check_devices(run)
        self.unfenced[run.placement_id] = run

    def remove_unfenced(self, placement: str) -> None:
        """Free the resources of an abandoned placement that is confirmed dead."""
        del self.unfenced[placement]

    def occupants(self) -> list[RegionRank]:
        """Return all placements that use resources."""
        return [*self.runs.values(), *self.unfenced.values()]

    def unkillable(self) -> list[RegionRank]:
        """Return the unfenced placements whose kill has failed. They may stay until a reboot."""
        return [run for run in self.unfenced.values() if run.placement.unkillable]

    def _check_devices(self, run: RegionRank) -> None:
        for index in run.held_devices:
            used = sum(r.placement.share for r in self.occupants() if index in r.held_devices)
            assert used + run.placement.share <= WHOLE, f"a device of {run.node} is oversubscribed"


@dataclass(slots=True)
class PoolNode:
    """A node that has connected since the scheduler started. `_ns` fields use the boot clock."""

    hello: AgentHello
    session_id: int
    """0 while the node is disconnected."""
    lease_granted_ns: int
    allocation: NodeAllocation
    last_seen_ns: int = 0
    last_seen_ms: int = 0
    counted_ns: int | None = None
    """Up to when this session is counted in `NodeAllocation.connected_ms`."""
    unknown: bool = False
    """Whether it has been unreachable for longer than `Timing.unknown_after_ms`."""
    tags: Mapping[str, str] = field(default_factory=dict)
    pending_ends: set[str] = field(default_factory=set)
    """Placements whose end the node must report, because it came back after being declared dead."""
    quarantined: bool = False
    is_leaving: bool = False
    """Whether it has announced its end: it is a leaving pilot, or a host that shuts down."""
    is_simulation_refused: bool = False
    """Whether it has simulated devices, which the federation does not allow."""
    reliability: NodeReliability = RELIABLE
    unknown_runs: set[tuple[str, Token]] = field(default_factory=set)
    """Task and token of the live runs that it reported, and that a restored store does not have."""
    orphans: set[tuple[str, Token]] = field(default_factory=set)
    """Task and token of such runs that are still alive although the restore did not adopt them."""
    will_resend: bool = False
    """Whether this session began before a resync. The next one repeats the samples it held back."""
    hardware: Hardware = field(init=False)
    """Set by `NodePool.put_node`."""
    topology_error: str = ""
    """Why the rack and the block that the node declares are ignored."""
    telemetry: NodeTelemetry = field(default_factory=NodeTelemetry)
    """The node's latest load. It is not stored, because the node reports it again."""
    load: NodeLoad = field(default_factory=NodeLoad)
    signals: NodeSignals = NO_SIGNALS

    @property
    def id(self) -> str:
        """The node's ID."""
        return self.hello.node

    @property
    def is_schedulable(self) -> bool:
        """Whether new runs may be placed on the node."""
        if not self.session_id or self.is_leaving or self.is_simulation_refused:
            return False
        if self.telemetry.disk_problem is not None:
            return False
        return not (self.pending_ends or self.quarantined or self.unknown_runs or self.orphans)

    @property
    def reachability(self) -> Reachability:
        """The node's reachability as shown to operators."""
        if self.session_id:
            return Reachability.REACHABLE
        return Reachability.UNKNOWN if self.unknown else Reachability.UNREACHABLE

    @property
    def cards(self) -> tuple[str, ...]:
        """The UUIDs of its physical devices. Partitioning a device does not change them."""
        return tuple(sorted({each.parent or each.uuid for each in self.hello.capability.devices}))

    @property
    def missing_devices(self) -> list[str]:
        """The UUIDs of the devices that the node once had, and that nothing has replaced."""
        return sorted(set(self.allocation.cards).difference(self.cards))

    def has_devices_of(self, run: RegionRank) -> bool:
        """Return whether the device indices of a placement still mean the same devices."""
        if not run.placement.device_uuids:
            return True
        uuids = {device.index: device.uuid for device in self.hello.capability.devices}
        return tuple(map(uuids.get, run.placement.devices)) == run.placement.device_uuids

    def free_devices(self) -> list[Device]:
        """Return the healthy devices that no run uses."""
        return [device for free in self.available().devices.values() for device in free.whole]

    def available(self) -> NodeResources:
        """Return a snapshot of the unallocated resources."""
        return self._resources_beside(self.allocation.occupants())

    def capacity(self) -> NodeResources:
        """Return what waiting can free: all but the owner's use and the unkillable placements."""
        return self._resources_beside(self.allocation.unkillable())

    def _resources_beside(self, runs: Iterable[RegionRank]) -> NodeResources:
        claims = (
            Claim.of(run) if self.has_devices_of(run) else changed(Claim.of(run), devices=())
            for run in runs
        )
        return NodeResources(self.hardware, (*claims, *self.load.owner_claims()))


@dataclass(eq=False)
class NodePool:
    """The nodes of the region and their allocations."""

    effects: EffectBuffer
    on_capacity_change: Callable[[], None]
    """Any component calls this when queued runs may have become schedulable."""
    policy: PlacementPolicy = field(default_factory=PlacementPolicy)

    def __post_init__(self) -> None:
        self.started_ns = self.effects.now.boot_ns
        """When the scheduler started. Nodes that have not connected count as last seen then."""
        self.nodes: dict[str, PoolNode] = {}
        self.allocations: dict[str, NodeAllocation] = {}
        self.unreachable: set[str] = set()
        """Nodes that have disconnected, or that have runs and have not connected yet."""
        self.pilots: dict[str, PilotRecord] = {}
        """The pilots that have connected and have not ended."""
        self.reservations: tuple[NodeReservation, ...] = ()
        """The operator's reservations, ordered by start. Some may have ended."""
        self.placed_runs = 0
        self.size = Quantity()
        """The summed capacity of all nodes in the pool, whether free or allocated."""
        self.startable = Quantity()
        """The summed capacity of the pilots that the region's providers could add."""
        self.guest_usage: dict[str, Quantity] = {}
        """The resources of placed runs that borrow, by project. Devices are in thousandths."""
        self.rendezvous = Counter[str]()
        """How many placed ranks use each rendezvous address."""
        self.endpoints = Counter[RankEndpoint]()
        """How many placed ranks have each endpoint."""
        self._racks = Racks()
        self._refuses_simulation = False
        self.mix = TaskMix()
        self.locality = Locality()
        self.backoffs = NodeBackoffs()
        self._capacity = Placer(self.policy, self.mix)
        self._available = Placer(self.policy, self.mix, self._capacity)
        self._classes = NodeClasses()
        self._counted: dict[str, NodeResources] = {}
        self._changed: dict[str, None] = {}
        self._with_unkillable: set[str] = set()

    def load(self, row: NodeRecord) -> None:
        """Load a stored row."""
        allocation = self.allocation(row.node)
        allocation.metered_until_ms, allocation.is_known = row.until_ms, True
        allocation.connected_ms = row.connected_ms
        allocation.cards = row.cards

    def put_node(self, node_id: str, node: PoolNode | None) -> None:
        """Add or replace a node that has connected, or remove it if `node` is None."""
        old = self.nodes.get(node_id)
        if node is None:
            self.nodes.pop(node_id, None)
        else:
            self.nodes[node_id] = node
        self.size = self.size.minus(_size_of(old)).plus(_size_of(node))
        before, after = (n.hello.capability.location if n else Location() for n in (old, node))
        for affected in dict.fromkeys((*self._racks.update(node_id, before, after), node_id)):
            if affected in self.nodes:
                self._describe(self.nodes[affected])
            self.mark_changed(affected)
        if node is not None and node.topology_error:
            self.effects.emit(Alarm(kind="topology", message=node.topology_error, node=node_id))

    def save_pilot(self, record: PilotRecord) -> None:
        """Store the record of a pilot."""
        self.pilots[record.node] = record
        self.effects.emit(Write(SHARD, PILOT, record.node, record))

    def purge(self, node_id: str) -> None:
        """Drop a pilot that has ended. Its ID is never used again."""
        assert not self.allocation(node_id).is_in_use, "its runs have ended"
        self.put_node(node_id, None)
        self.locality.update(node_id, {})
        self.unreachable.discard(node_id)
        del self.pilots[node_id], self.allocations[node_id]
        self.effects.emit(Erase(SHARD, METERED, node_id))

    def refresh_node(self, node: PoolNode) -> None:
        """Apply a change of a node's tags, reliability or quarantine."""
        self._describe(node)
        self.mark_changed(node.id)

    def set_simulation_policy(self, *, refused: bool) -> None:
        """Apply the federation's decision about nodes that have simulated devices."""
        if refused != self._refuses_simulation:
            self._refuses_simulation = refused
            for node in self.nodes.values():
                self.refresh_node(node)
            self.on_capacity_change()

    def _describe(self, node: PoolNode) -> None:
        hello, location = node.hello, node.hello.capability.location
        has_simulated = any(map(is_simulated, hello.capability.devices))
        node.is_simulation_refused = has_simulated and self._refuses_simulation
        node.topology_error = self._racks.conflict(location)
        if node.topology_error:
            location = changed(location, rack="", block="")
        disk = hello.capability.disk
        if node.telemetry.disk_capacity is not None:
            disk = node.telemetry.disk_capacity
        capability = changed(hello.capability, disk=min(disk, MAX_BYTES))
        tags = {**node.tags, "guests": "false"} if node.load.is_paused else node.tags
        hardware = Hardware.of(node.id, capability, tags, hello.address, location, node.reliability)
        signals = None if node.signals == NO_SIGNALS else node.signals
        node.hardware = replace(
            hardware,
            saturated=node.load.saturated,
            signals=signals,
            initial_disk=min(hello.capability.disk, MAX_BYTES),
        )

    def update_load(self, node: PoolNode, telemetry: NodeTelemetry) -> None:
        """Keep a node's report. Scheduling is affected only if a limit was crossed."""
        old_disk = (node.telemetry.disk_capacity, node.telemetry.disk_problem)
        node.telemetry, before = telemetry, node.load
        node.load = assess_load(telemetry, before)
        devices = node.hello.capability.devices
        self.set_signals(node, assess_signals(telemetry, devices, node.signals))
        if node.load != before or old_disk != (telemetry.disk_capacity, telemetry.disk_problem):
            self._describe(node)
            self.mark_changed(node.id)
            self.on_capacity_change()

    def set_signals(self, node: PoolNode, signals: NodeSignals) -> None:
        """Use a node's signals for later placements. They do not change what fits."""
        if signals != node.signals:
            node.signals = signals
            self.refresh_node(node)

    def is_blocked_by_owner(self, request: ResourceRequest) -> bool:
        """Return whether a request that `capacity` cannot hold would fit if the owner left."""
        if any(node.load.is_paused for node in self.nodes.values()):
            request = changed(request, native=True)  # A pause stops only guests.
        capacity = self.capacity()
        with capacity.what_if():
            for node in [node for node in capacity.nodes.values() if node.claims]:
                # The owner's claims have no project. All others are of unkillable placements.
                unkillable = (claim for claim in node.claims if claim.project)
                capacity.put(node.id, NodeResources(node.hardware, unkillable))
            return capacity.fits(request)

    def is_blocked_by_unkillable(self, request: ResourceRequest) -> bool:
        """Return whether a request fits only once the unkillable placements have ended."""
        capacity = self.capacity()
        if not self._with_unkillable or capacity.fits(request):
            return False
        with capacity.what_if():
            for node_id in self._with_unkillable:
                capacity.put(node_id, NodeResources(capacity.nodes[node_id].hardware, ()))
            return capacity.fits(request)

    def reservations_of(self, node_id: str) -> list[NodeReservation]:
        """Return a node's current and future reservations."""
        now_ms = self.effects.now.utc_ms
        return [r for r in self.reservations if node_id in r.nodes and not r.has_ended(now_ms)]

    def describe_reservations(self, node_id: str) -> tuple[str, bool]:
        """Describe a node's current and future reservations, and return whether one has begun."""
        now_ms, found = self.effects.now.utc_ms, self.reservations_of(node_id)
        texts = [format_reservation(each, each.nodes, now_ms) for each in found[:_MAX_DESCRIBED]]
        if len(found) > len(texts):
            texts.append(f"and {len(found) - len(texts)} more")
        return "; ".join(texts), any(each.is_active(now_ms) for each in found)

    def connected(self, node_id: str) -> PoolNode | None:
        """Return a node if it has a session."""
        node = self.nodes.get(node_id)
        return node if node is not None and node.session_id else None

    def count_connected(self) -> int:
        """Return the number of nodes that have a session."""
        return len(self.nodes) - sum(node_id in self.nodes for node_id in self.unreachable)

    def missing_nodes(self) -> list[str]:
        """Return the nodes that have runs but have not connected since the scheduler started."""
        in_use = (node_id for node_id, allocation in self.allocations.items() if allocation.runs)
        return sorted(node_id for node_id in in_use if node_id not in self.nodes)

    def last_seen_ns(self, node_id: str) -> int:
        """Return when the last message from a node arrived (boot_ns)."""
        node = self.nodes.get(node_id)
        return node.last_seen_ns if node is not None else self.started_ns

    def mark_changed(self, node_id: str) -> None:
        """Note that a node's allocation, its hardware or `is_schedulable` may have changed."""
        self._changed[node_id] = None

    def available(self) -> Placer:
        """Return the free resources of the schedulable nodes. Call this again after a change."""
        self._refresh()
        return self._available

    def capacity(self) -> Placer:
        """Return the schedulable nodes as if their runs had ended (`PoolNode.capacity`)."""
        self._refresh()
        return self._capacity

    def classes(self, declared: Iterable[str] = ()) -> tuple[NodeClass, ...]:
        """Group the schedulable nodes for the summary. `declared` names the operator's own tags."""
        self._refresh()
        return self._classes.summary(declared)

    def _refresh(self) -> None:
        for node_id in self._changed:
            node, old = self.nodes.get(node_id), self._counted.pop(node_id, None)
            new = node.available() if node is not None and node.is_schedulable else None
            self._available.put(node_id, new)
            if old is not None:
                self._classes.count(old, -1)
                self.mix.count_node(old, -1)
            if new is not None:
                self._classes.count(new, 1)
                self.mix.count_node(new, 1)
                self._counted[node_id] = new
            if node is None or new is None:
                self._capacity.put(node_id, None)
                self._with_unkillable.discard(node_id)
            else:
                has_new_hardware = old is None or new.hardware is not old.hardware
                self._refresh_capacity(node, has_new_hardware=has_new_hardware)
        self._changed.clear()

    def _refresh_capacity(self, node: PoolNode, *, has_new_hardware: bool) -> None:
        had_unkillable = node.id in self._with_unkillable
        has_unkillable = bool(node.allocation.unkillable())
        if has_new_hardware or had_unkillable or has_unkillable:
            self._capacity.put(node.id, node.capacity())
        if has_unkillable:
            self._with_unkillable.add(node.id)
        else:
            self._with_unkillable.discard(node.id)

    def allocation(self, node_id: str) -> NodeAllocation:
        """Return the allocation of a node, creating an empty one if necessary."""
        allocation = self.allocations.get(node_id)
        if allocation is None:
            allocation = self.allocations[node_id] = NodeAllocation()
        return allocation

    def runs_on(self, node_id: str) -> list[RegionRank]:
        """Return a snapshot of the live ranks on a node."""
        return list(self.allocation(node_id).runs.values())

    def register(self, node_id: str) -> None:
        """Store that a node exists, so that a restored region waits for it."""
        allocation = self.allocation(node_id)
        if not allocation.is_known:
            allocation.is_known = True
            self._save_record(node_id, allocation)

    def expect_devices(self, node: PoolNode) -> None:
        """Store a node's current devices as those that it should have."""
        if node.allocation.cards != node.cards:
            node.allocation.cards = node.cards
            self._save_record(node.id, node.allocation)

    def count_connected_time(self, node: PoolNode) -> bool:
        """Add the time since the last call. Store it and return True after each full hour."""
        allocation, before_ms = node.allocation, node.allocation.connected_ms
        # A pilot ends at its time limit, however reliable it has been.
        if before_ms >= LONG_RUN_HOURS * HOUR_MS or node.id in self.pilots:
            return False
        if node.counted_ns is not None:
            allocation.connected_ms += (node.last_seen_ns - node.counted_ns) // NS_PER_MS
        node.counted_ns = node.last_seen_ns
        if allocation.connected_ms // HOUR_MS == before_ms // HOUR_MS:
            return False
        self._save_record(node.id, allocation)
        return True

    def allocate(self, run: RegionRank) -> None:
        """Add or update a placed rank. Only `RunStore` calls this."""
        before = self.allocation(run.node).put(run)
        if before is None:
            self._count(run, 1)
            pilot = self.pilots.get(run.node)
            if pilot is not None and not (pilot.is_sandboxed or pilot.project):
                self.save_pilot(changed(pilot, project=run.project))
        elif before.holds_only_disk != run.holds_only_disk or run.placement.is_end_deferred:
            self._count(before, -1)
            self._count(run, 1)
            self.mark_metered(run.node, run.billing.metered_until_ms)
        elif before.borrows != run.borrows:
            self._count(before, -1)
            self._count(run, 1)

    def release(self, run: RegionRank) -> None:
        """Free the resources of a rank. Only `RunStore` calls this."""
        allocation = self.allocation(run.node)
        removed = allocation.remove(run.key)
        if removed is None:
            return
        self._count(removed, -1)
        self.mark_metered(run.node, removed.billing.metered_until_ms)

    def mark_metered(self, node_id: str, until_ms: int) -> None:
        """Record that a node's usage is metered up to `until_ms` (Unix time).

        The usage records of new runs on this node never start before that time.
        """
        allocation = self.allocation(node_id)
        if until_ms > allocation.metered_until_ms:
            allocation.metered_until_ms = until_ms
            self._save_record(node_id, allocation)

    def _count(self, run: RegionRank, sign: int) -> None:
        self.placed_runs += sign
        self.mark_changed(run.node)
        if address := run.placement.rendezvous:
            self.rendezvous[address] += sign
            if not self.rendezvous[address]:
                del self.rendezvous[address]
        if run.placement.endpoint:
            endpoint = parse_rank_endpoint(run.placement.endpoint)
            self.endpoints[endpoint] += sign
            if not self.endpoints[endpoint]:
                del self.endpoints[endpoint]
        if run.borrows:
            used = self.guest_usage.pop(run.project, Quantity())
            if (used := used.plus(rank_quantity(run.counted_resources, sign))) != Quantity():
                self.guest_usage[run.project] = used

    def send(self, node_id: str, message: FromRegionToAgent) -> None:
        """Send a message, or drop it if the node is disconnected. Reconnecting repairs the loss."""
        node = self.connected(node_id)
        if node is not None:
            self.effects.emit(ToNode(node=node_id, session_id=node.session_id, message=message))

    def _save_record(self, node_id: str, allocation: NodeAllocation) -> None:
        record = NodeRecord(
            node=node_id,
            until_ms=allocation.metered_until_ms,
            connected_ms=allocation.connected_ms,
            cards=allocation.cards,
        )
        self.effects.emit(Write(SHARD, METERED, node_id, record))


def _size_of(node: PoolNode | None) -> Quantity:
    if node is None:
        return Quantity()
    capability = node.hello.capability
    devices = {device.parent or device.index for device in capability.devices if device.healthy}
    return Quantity(cpu=capability.cpu, memory=capability.memory, devices=len(devices))


def node_not_found_error(node_id: str) -> IntertieError:
    """Return the error for a request that names an unknown node."""
    message = f"There is no node {node_id[:63]}."
    return error(Reason.NOT_FOUND, message, remedy="List the nodes: intertie pool node list.")
