"""The heat map of the pool, and a node's page with quarantine and release."""

import math
from collections import Counter
from dataclasses import dataclass

from starlette.responses import Response

from intertie.errors import IntertieError, Reason, error
from intertie.identity.spiffe import Role
from intertie.model.health import Health, HealthState
from intertie.model.pool_overview import Availability
from intertie.model.states import Reachability
from intertie.model.telemetry import DeviceTelemetry
from intertie.sdk.pool import PoolClient
from intertie.sdk.pool_devices import PoolDevice, natural_order, pool_devices
from intertie.sdk.resources import Node
from regional.console.pages.refresh import refresh_interval_s
from serverlib.console.actions import Form, with_actions
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit

PAGE_SIZE = 120
_DEVICE_FAULTS = {"unhealthy": Availability.UNHEALTHY, "quarantined": Availability.QUARANTINED}
_DOUBTFUL = (HealthState.SUSPECT, HealthState.PROBATION)


@dataclass(frozen=True, slots=True)
class Cell:
    """A device with its health and its load, or None where unknown.

    `fault` says why the device gets no runs. It is None for a device that is in service.
    """

    row: PoolDevice
    health: Health | None
    load: DeviceTelemetry | None
    fault: Availability | None

    @property
    def can_be_released(self) -> bool:
        """Whether the device has a quarantine or incidents of its own."""
        return self.health is not None and self.health.state is not HealthState.OK

    @property
    def is_doubtful(self) -> bool:
        """Whether the device is suspect or on probation."""
        return self.health is not None and self.health.state in _DOUBTFUL


@dataclass(frozen=True, slots=True)
class NodeTile:
    """A node with its devices."""

    node: Node
    cells: list[Cell]

    @property
    def needs_attention(self) -> bool:
        """Whether the node or one of its devices is out of service, suspect or on probation."""
        state = self.node.availability
        return bool(state and state.is_problem) or any(cell.is_doubtful for cell in self.cells)

    def matches(self, text: str) -> bool:
        """Return whether the node's ID, its rack or a device model contains the text."""
        rack = self.node.capability.location.rack if self.node.capability else ""
        names = (self.node.id, rack, *(cell.row.device.model for cell in self.cells))
        return any(text.lower() in name.lower() for name in names)


def _tile(node: Node) -> NodeTile:
    health = {each.device: each for each in node.device_health}
    is_current = node.reachability is Reachability.REACHABLE
    readings = node.telemetry.devices if node.telemetry and is_current else ()
    loads = {each.index: each for each in readings}
    cells = []
    for row in pool_devices([node]):
        fault = _DEVICE_FAULTS.get(row.state)
        if node.availability and node.availability.stops_all_devices:
            fault = node.availability
        cells.append(Cell(row, health.get(row.device.index), loads.get(row.device.index), fault))
    return NodeTile(node, cells)


async def _heat_map(visit: Visit) -> Response:
    client = PoolClient(visit.connection)
    tiles = [_tile(node) async for node in client.list_nodes()]
    tiles.sort(key=lambda tile: (not tile.needs_attention, natural_order(tile.node)))
    matching = [tile for tile in tiles if tile.matches(visit.query("search"))]
    page = visit.number("page")
    online = [
        (tile.node, capability)
        for tile in tiles
        if (capability := tile.node.capability) and tile.node.reachability is Reachability.REACHABLE
    ]
    conditions = (await client.status()).conditions
    return visit.render(
        "nodes.html",
        tiles=matching[page * PAGE_SIZE :][:PAGE_SIZE],
        page=page,
        pages=math.ceil(len(matching) / PAGE_SIZE),
        nodes=len(tiles),
        needing_attention=sum(tile.needs_attention for tile in tiles),
        devices=Counter(cell.fault or cell.row.state for tile in tiles for cell in tile.cells),
        out_of_service=sum(bool(cell.fault) for tile in tiles for cell in tile.cells),
        cpu=sum(capability.cpu for _, capability in online),
        free_cpu=sum(node.free_cpu for node, _ in online),
        problems=[c for c in conditions if not c.passed and not c.subject.startswith("nodes/")],
        refresh_s=refresh_interval_s(len(tiles)),
    )


async def _node(visit: Visit) -> Response:
    client = PoolClient(visit.connection)
    node = await client.get_node(visit.request.path_params["node"])
    runs = [run async for run in client.list_runs(live_only=True)]
    return visit.render(
        "node.html",
        node=node,
        cells=_tile(node).cells,
        runs=[run for run in runs if run.node == node.id],
        refresh_s=refresh_interval_s(len(runs)),
    )


async def _quarantine(visit: Visit, form: Form) -> None:
    client, reason = PoolClient(visit.connection), form.get("reason", "")
    device = form.get("device", "")
    node = await client.quarantine_node(visit.request.path_params["node"], reason, device)
    if "evict" not in form:
        return
    users = {user.task for user in node.device_users if str(user.index) == device}
    guests = {
        run.task
        async for run in client.list_runs(live_only=True)
        if run.node == node.id and not run.native and (not device or run.task in users)
    }
    for task in sorted(guests):
        try:
            await client.evict_run(task, reason)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:  # The run may have ended meanwhile.
                raise


async def _release(visit: Visit, form: Form) -> None:
    """Release a device, or only the `node`, or else the node and all its devices."""
    client, name = PoolClient(visit.connection), visit.request.path_params["node"]
    reason, chosen = form.get("reason", ""), form.get("device", "")
    node = await client.release_node(name, reason, "" if chosen == "node" else chosen)
    for cell in _tile(node).cells:
        if not chosen and cell.can_be_released:
            await client.release_node(name, reason, str(cell.row.device.index))
    for cell in _tile(node).cells:
        index = cell.row.device.index
        if chosen in ("", str(index)) and not cell.row.device.healthy:
            message = f"Device {index} was released, but still reports a fault."
            raise error(Reason.WRONG_STATE, message, remedy="Reset or replace it.")


SECTION = NavigationSection(
    title=translatable("Nodes"),
    path="/nodes",
    roles={Role.OPERATOR},
    pages={
        "GET /nodes": _heat_map,
        "GET /nodes/{node}": _node,
        "POST /nodes/{node}": with_actions(_node, {"quarantine": _quarantine, "release": _release}),
    },
)
