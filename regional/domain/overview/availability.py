"""The one state that every list and page shows for a node, and for a device."""

from intertie.model.health import HealthState
from intertie.model.pool import Device
from intertie.model.pool_overview import Availability
from regional.domain.health.store import HealthStore
from regional.domain.pool.nodes import PoolNode


def node_availability(node: PoolNode, health: HealthStore) -> Availability:
    """Return the first state that applies. Those that stop more runs come first."""
    now_ms = health.effects.now.utc_ms
    active = [each for each in health.pool.reservations_of(node.id) if each.is_active(now_ms)]
    state = health.node_state(node.id)
    has_failed_device = any(_device_fault(node, each) for each in node.hello.capability.devices)
    states = (
        (not node.session_id, Availability.UNREACHABLE),
        (node.quarantined, Availability.QUARANTINED),
        (node.telemetry.disk_problem is not None, Availability.DISK_PROBLEM),
        (not node.is_schedulable, Availability.UNSCHEDULABLE),
        (any(each.is_maintenance for each in active), Availability.MAINTENANCE),
        (bool(node.missing_devices), Availability.MISSING_DEVICES),
        (has_failed_device, Availability.FAILED_DEVICES),
        (state is HealthState.SUSPECT, Availability.SUSPECT),
        (state is HealthState.PROBATION, Availability.PROBATION),
        (node.load.is_paused, Availability.OWNER_USE),
        (bool(active), Availability.RESERVED),
    )
    return next((each for applies, each in states if applies), Availability.READY)


def device_availability(node: PoolNode, of_node: Availability, device: Device) -> Availability:
    """Return the state of a device, given that of its node."""
    if of_node.stops_all_devices:
        return of_node
    if fault := _device_fault(node, device):
        return fault
    if node.load.is_paused or device.index in node.load.owner_devices:
        return Availability.OWNER_USE
    return Availability.READY


def _device_fault(node: PoolNode, device: Device) -> Availability | None:
    if not device.healthy:
        return Availability.UNHEALTHY
    return Availability.QUARANTINED if device.index in node.reliability.quarantined else None
