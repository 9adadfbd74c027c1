"""`intertie pool devices`: each accelerator of the pool, where it is and who uses it."""

from collections.abc import Iterable
from typing import Any

import msgspec
import typer

from intertie.capability.performance import device_performance
from intertie.cli.clients import fetch_all, open_pool
from intertie.cli.formatting import format_size
from intertie.cli.options import Format, Output
from intertie.cli.pools.views import natural_order
from intertie.cli.printing import Column, View
from intertie.model.pool import WHOLE, Device, Location, Performance
from intertie.model.states import Reachability
from intertie.sdk.resources import DeviceUser, Node
from intertie.values import Value


class PoolDevice(Value, frozen=True, kw_only=True):
    """One device. `state` is free, shared, allocated, owner, or why it is out of service."""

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
    return "quarantined" if node.quarantine else "free"


def _model(row: PoolDevice) -> str:
    size = row.device.partition
    return f"{row.device.model}, MIG {size / WHOLE:g}" if size else row.device.model


def _tflops(row: PoolDevice) -> str:
    figures = row.performance
    return f"{figures.tflops:.4g} {figures.source}" if figures else ""


def _link(row: PoolDevice) -> str:
    device = row.device
    if device.link_group < 0:
        return device.link
    return f"{device.link} {device.link_group} ({device.link_bandwidth} GB/s)"


def _users(row: PoolDevice) -> str:
    names = (user.task.removeprefix("projects/").replace("/tasks/", "/") for user in row.users)
    return ", ".join(names)


def _position(number: int) -> str:
    return str(number) if number >= 0 else ""


def _json(row: PoolDevice) -> dict[str, Any]:
    """Return the fields of the device, with those that have their default value."""
    return {
        "node": row.node,
        "state": row.state,
        "device": msgspec.structs.asdict(row.device),
        "location": msgspec.structs.asdict(row.location),
        "performance": row.performance and msgspec.structs.asdict(row.performance),
        "users": [{"task": user.task, "fraction": user.share / WHOLE} for user in row.users],
    }


DEVICES: View[PoolDevice] = View(
    "devices",
    (
        Column("NODE", lambda row: row.node),
        Column("INDEX", lambda row: str(row.device.index)),
        Column("MODEL", _model),
        Column("MEMORY", lambda row: format_size(row.device.memory)),
        Column("TFLOPS", _tflops, wide=True),
        Column("STATE", lambda row: row.state),
        Column("USED", lambda row: f"{sum(user.share for user in row.users) / WHOLE:g}"),
        Column("LINK", _link, wide=True),
        Column("NUMA", lambda row: _position(row.device.numa), wide=True),
        Column("RACK", lambda row: row.location.rack, wide=True),
        Column("TASKS", _users),
        Column("PCIE SWITCH", lambda row: _position(row.device.pcie_group), wide=True),
        Column("BLOCK", lambda row: row.location.block, wide=True),
        Column("FABRIC", lambda row: row.location.fabric, wide=True),
        Column("UUID", lambda row: row.device.uuid, wide=True),
    ),
    lambda row: row.device.uuid,
    _json,
)


def list_devices(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """List the accelerators of the pool and the tasks that use them. `-o wide` adds topology.

    Example: intertie pool devices -o wide
    """
    nodes = fetch_all(open_pool(ctx), lambda client: client.list_nodes())
    DEVICES.print_list(pool_devices(nodes), output)
