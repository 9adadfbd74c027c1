"""Describe the nodes of a region, and the load of others on them, for a snapshot."""

from collections.abc import Iterator, Sequence
from functools import reduce

from intertie.base.values import Value, changed
from intertie.model.lending import Lending, Quantity
from intertie.model.pool import WHOLE, Device, Location, NodeCapability, NodeClass, NodesAt
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.units import GIB
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot

_ANONYMOUS = "Work that you cannot see keeps the resources that it holds now, as anonymous tasks."


class RegionProfile(Value, frozen=True):
    """The JSON in `Summary.profile`. `guests` is what guests hold, with devices in thousandths."""

    scheduler: SchedulerSettings = SchedulerSettings()
    start_delay_ms: int = 0
    lending: Lending = Lending()
    guests: Quantity = Quantity()


def with_region(
    snapshot: TwinSnapshot, region: RegionSnapshot, classes: Sequence[NodeClass], known: Quantity
) -> TwinSnapshot:
    """Return the snapshot with one more region, whose nodes are those of `classes`.

    `known` is what the snapshot's tasks hold there, with devices in thousandths. Any further use
    becomes native tasks that run for the whole period.
    """
    used = [_used(node_class) for node_class in classes]
    total = reduce(Quantity.plus, used, Quantity())
    unknown = total.minus(known)
    specs, anonymous = list(snapshot.specs), list[Arrival]()
    usage = snapshot.recorded_usage
    for node_class, class_used in sorted(zip(classes, used, strict=True), key=lambda e: e[1].cpu):
        # Spread the unknown use over the classes, in proportion to their use. The CPUs of a
        # share that is too small for a task go to the busier classes.
        share = Quantity(
            cpu=min(class_used.cpu, class_used.cpu * unknown.cpu // max(1, total.cpu)),
            memory=class_used.memory * unknown.memory // max(1, total.memory),
            devices=round(class_used.devices * unknown.devices / max(1, total.devices) / WHOLE),
        )
        count = share.devices or min(node_class.nodes, share.cpu // 1000)
        total = total.minus(Quantity(cpu=class_used.cpu))
        if not count:
            continue
        unknown = unknown.minus(Quantity(cpu=share.cpu))
        anonymous += (
            Arrival(
                name=f"anonymous-{len(specs)}-{n}",
                project=region.name,
                spec=len(specs),
                submit_ms=-1,
                work_ms=snapshot.duration_ms,
                region=region.name,
                is_running=True,
                is_native=True,
            )
            for n in range(count)
        )
        specs.append(_anonymous_spec(share, count, node_class.model))
        held = {"device": share.devices, "cpu": share.cpu / 1000, "memory": share.memory / GIB}
        usage = {name: amount + held[name] for name, amount in usage.items()}
    notes = list(snapshot.notes)
    if anonymous and _ANONYMOUS not in notes:
        notes.append(_ANONYMOUS)
    if any(node_class.startable for node_class in classes):
        notes.append(f"The pilots that {region.name} could start count as running nodes.")
    nodes = tuple(group for node_class in classes for group in _groups(node_class))
    return changed(
        snapshot,
        regions=(*snapshot.regions, changed(region, nodes=nodes)),
        specs=tuple(specs),
        arrivals=(*anonymous, *snapshot.arrivals),
        notes=tuple(notes),
        recorded_usage=usage,
    )


def _anonymous_spec(total: Quantity, count: int, model: str) -> TaskSpec:
    """Return the spec of `count` equal tasks that together use `total`."""
    size = Resources(cpu=max(1, total.cpu // count), memory=max(1, total.memory // count), disk=1)
    if total.devices:
        size = changed(size, accelerators=Accelerators(count=1, model=(model,)))
    return TaskSpec(run=RunSpec(command=("-",)), resources=size)


def _groups(node_class: NodeClass) -> Iterator[NodeGroup]:
    """Yield the nodes of a class by location. Each is as large as the largest of them."""
    devices = tuple(
        Device(
            index=index,
            uuid="",
            vendor=node_class.vendor,
            model=node_class.model,
            memory=node_class.device_memory,
            partition=node_class.partition,
            link_bandwidth=node_class.link_bandwidth,
            link_group=index // node_class.max_linked if node_class.max_linked > 1 else -1,
        )
        for index in range(node_class.max_devices)
    )
    node = NodeCapability(
        cpu=node_class.max_cpu,
        memory=node_class.max_memory,
        disk=node_class.max_disk,
        architecture=node_class.architecture,
        devices=devices,
        software=node_class.software,
        features=node_class.features,
    )
    remaining = node_class.nodes
    for at in (*node_class.locations, NodesAt(Location(), remaining)):
        if count := min(remaining, at.nodes):
            remaining -= count
            capability = changed(node, location=at.location)
            yield NodeGroup(count=count, capability=capability, tags=node_class.tags)


def _used(node_class: NodeClass) -> Quantity:
    """Return the resources of a class that are in use, with devices in thousandths."""
    # A summary does not say what is free on saturated nodes, so they count as idle.
    nodes = max(0, node_class.nodes - node_class.saturated - node_class.startable)
    hosts = 0 if node_class.is_secondary else nodes
    size = Quantity(
        cpu=hosts * node_class.max_cpu,
        memory=hosts * node_class.max_memory,
        devices=nodes * node_class.max_devices * WHOLE,
    )
    free = sum(devices * count * WHOLE for devices, count in node_class.free_blocks.items())
    free += sum(share * count for share, count in node_class.free_shares.items())
    return size.minus(
        Quantity(cpu=node_class.free_cpu, memory=node_class.free_memory, devices=free)
    )
