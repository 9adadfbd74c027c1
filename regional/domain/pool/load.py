"""Decide from a node's telemetry what its owner uses, and whether it is saturated.

A condition starts at its limit and ends only well below it, so that a reading near the limit does
not move tasks back and forth (docs/tasks/compute-units.md).
"""

from collections.abc import Sequence
from statistics import fmean

from intertie.base.values import Value
from intertie.model.pool import Device, ResourceRequest
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from regional.domain.placement.resources import Claim
from regional.domain.placement.signals import NodeSignals

DEVICE_LIMITS = {"memory_bandwidth": 0.85, "memory": 0.92, "power": 0.97, "temperature": 87}
HOST_LIMITS = {"cpu_pressure": 0.9, "memory_pressure": 0.25, "io_pressure": 0.9}
"""The readings at which a node is saturated. Device readings are averaged over the node."""
OWNER_MEMORY, OWNER_UTILIZATION = 1 << 30, 0.2
"""A device counts as the owner's at either limit. A display server stays below both."""
_PCIE_LIMITS = (0.7, 0.55)
_DEVICE_HEADROOM_C = (8, 12)
_COOLANT_HEADROOM_C = (5, 7)
"""Each pair has the reading at which a signal starts, and the one beyond which it ends."""


class NodeLoad(Value, frozen=True):
    """What the owner uses (device indices, millicores, bytes), and what saturates the node."""

    owner_devices: tuple[int, ...] = ()
    saturated: tuple[str, ...] = ()
    owner_cpu: int = 0
    owner_memory: int = 0
    is_paused: bool = False

    def owner_claims(self) -> tuple[Claim, ...]:
        """Return what the owner uses, as if it were a run that never ends."""
        devices = self.owner_devices
        cpu = self.owner_cpu
        memory = self.owner_memory
        request = ResourceRequest(cpu=cpu, memory=memory, disk=0, devices=len(devices))
        return (Claim(request, "", devices),) if devices or cpu or memory else ()


def assess_load(telemetry: NodeTelemetry, before: NodeLoad) -> NodeLoad:
    """Return the load of a node after a report."""
    saturated = []
    for name, limit in (DEVICE_LIMITS | HOST_LIMITS).items():
        parts = telemetry.devices if name in DEVICE_LIMITS else (telemetry,)
        readings = [value for part in parts if (value := getattr(part, name)) is not None]
        label = name.replace("_", " ")
        if readings and fmean(readings) >= limit * (0.9 if label in before.saturated else 1):
            saturated.append(label)
    owned = (device.index for device in telemetry.devices if _is_owners(device, before))
    cpu = _settle(telemetry.owner_cpu, before.owner_cpu, 500)
    memory = _settle(telemetry.owner_memory, before.owner_memory, 512 << 20)
    return NodeLoad(tuple(owned), tuple(saturated), cpu, memory, telemetry.is_paused)


def assess_signals(
    telemetry: NodeTelemetry, devices: Sequence[Device], before: NodeSignals
) -> NodeSignals:
    """Return the signals of a node after a report. An unknown reading gives no signal."""
    traffic = _uplink_traffic(telemetry, devices).items()
    coolant = telemetry.coolant_headroom
    coolant_limit = _COOLANT_HEADROOM_C[before.has_warm_coolant]
    return NodeSignals(
        congested=frozenset(
            i for i, used in traffic if used >= _PCIE_LIMITS[i in before.congested]
        ),
        hot=frozenset(device.index for device in telemetry.devices if _is_hot(device, before)),
        has_warm_coolant=coolant is not None and coolant <= coolant_limit,
        expects_load=before.expects_load,
    )


def _is_hot(device: DeviceTelemetry, before: NodeSignals) -> bool:
    headroom = device.thermal_headroom
    return headroom is not None and headroom <= _DEVICE_HEADROOM_C[device.index in before.hot]


def _uplink_traffic(telemetry: NodeTelemetry, devices: Sequence[Device]) -> dict[int, float]:
    """Return the used share of each device's path to the host. A switch has one uplink."""
    used = {device.index: device.pcie for device in telemetry.devices if device.pcie}
    uplinks: dict[object, dict[str, float]] = {}
    cards_of = {}
    for device in devices if used else ():
        card = device.parent or device.uuid  # Each partition reports the traffic of its card.
        cards = uplinks.setdefault(device.pcie_group if device.pcie_group >= 0 else card, {})
        cards[card] = max(cards.get(card, 0), used.get(device.index, 0))
        cards_of[device.index] = cards
    return {index: sum(cards.values()) for index, cards in cards_of.items()}


def contention(telemetry: NodeTelemetry) -> float:
    """Return the highest load, from 0 to 1, on a resource that runs cannot reserve."""
    loads = [getattr(telemetry, name) or 0.0 for name in HOST_LIMITS]
    if devices := telemetry.devices:
        loads.append(fmean([device.memory_bandwidth or 0 for device in devices]))
        loads.append(fmean([device.pcie or 0 for device in devices]))
    return max(loads)


def _settle(reported: int, before: int, step: int) -> int:
    """Ignore a change below `step`, unless the owner has stopped."""
    return before if reported and abs(reported - before) < step else reported


def _is_owners(device: DeviceTelemetry, before: NodeLoad) -> bool:
    use = max(device.owner_memory / OWNER_MEMORY, device.owner_utilization / OWNER_UTILIZATION)
    return device.has_owner_process or use >= (0.75 if device.index in before.owner_devices else 1)
