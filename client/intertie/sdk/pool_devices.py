"""List the accelerators of a pool, with their states and users."""

from collections.abc import Iterable

from intertie.base.values import Value
from intertie.model.names import natural_key
from intertie.model.pool import WHOLE, Device, Location, Performance
from intertie.model.states import Reachability
from intertie.rules.capability.performance import device_performance
from intertie.sdk.resources import DeviceUser, Node


class PoolDevice(Value, frozen=True, kw_only=True):
    """One device. `state` is free, shared, allocated, owner, reserved, or a fault."""

    node: str
    device: Device
    location: Location
    state: str
    users: tuple[DeviceUser, ...]
    performance: Performance | None = None


def pool_devices(nodes: Iterable[Node]) -> list[PoolDevice]:
    """Return the devices of all nodes, in the order of nodes and indices."""
    rows = []
    for node in sorted(nodes, key=natural_order):
        if (capability := node.capability) is None:
            continue
        for device in capability.devices:
            users = tuple(user for user in node.device_users if user.index == device.index)
            rows.append(
                PoolDevice(
                    node=node.id,
                    device=device,
                    location=capability.location,
                    state=_state(node, device, sum(user.share for user in users)),
                    users=users,
                    performance=device_performance(capability, device),
                )
            )
    return rows


def _state(node: Node, device: Device, used: int) -> str:
    if node.reachability is not Reachability.REACHABLE:
        return "unreachable"
    if not device.healthy:
        return "unhealthy"
    if any(each.device == device.index and each.quarantine for each in node.device_health):
        return "quarantined"
    if used:
        return "allocated" if device.partition or used == WHOLE else "shared"
    if device.index in node.owner_devices:
        return "owner"
    if node.quarantine:
        return "quarantined"
    return "reserved" if node.is_reserved else "free"


def natural_order(node: Node) -> str:
    """Return a sort key that puts node-2 before node-10."""
    return natural_key(node.id)
